package rollout

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// frozenGroups answers for groups that are asked for exceptions from their freezes.
type frozenGroups struct {
	f  *fakeFabric
	mu sync.Mutex
	// refusal of all requests; nil: they are granted.
	refusal error
	asked   []string // "GROUP by NAME: REASON"
}

func (g *frozenGroups) ask(_ context.Context, group, by string, x *catalogv1.FreezeException) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.asked = append(g.asked, group+" by "+by+": "+x.GetReason())
	if g.refusal != nil {
		return g.refusal
	}
	if r := x.GetReturns(); len(r) != 1 || r[0].GetDigest() != digestNew || r[0].GetBefore() != digestOld || r[0].GetGroups() != nil {
		g.f.t.Errorf("%s is asked for %v", group, r)
	}
	g.f.mu.Lock()
	defer g.f.mu.Unlock()
	f := proto.CloneOf(g.f.freezes[group])
	f.Exceptions = append(f.Exceptions, x)
	g.f.freezes[group] = f
	return nil
}

func (g *frozenGroups) refuse(err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.refusal = err
}

// requests returns who was asked since the last call, each once.
func (g *frozenGroups) requests() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	slices.Sort(g.asked)
	out := strings.Join(slices.Compact(g.asked), ", ")
	g.asked = nil
	return out
}

// freeze freezes a group for a day.
func (f *fakeFabric) freeze(group string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.freezes[group] = &catalogv1.Freeze{Group: group, Since: timestamppb.Now(), Until: timestamppb.New(time.Now().Add(24 * time.Hour)),
		Reason: "stocktaking"}
}

// keeps makes a site show the release, and hold back what came after it.
func (f *fakeFabric) keeps(site string) {
	snap := f.catalog()
	f.siteAt(snap, site, "synced", &treev1.PendingRef{Site: site, State: "held", Digest: digestNew, Revision: snap.Position().GetRevision()})
}

func (f *fakeFabric) rollBack(past, reason string) {
	f.t.Helper()
	f.must(&catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{SteerRollout: &catalogv1.SteerRollout{
		Id: "r1", Verb: catalog.SteerRollback, Past: past, Reason: reason}}})
}

// phase returns the phase and the reason of a group.
func (f *fakeFabric) phase(group string) string {
	for _, g := range f.catalog().Rollout("r1").GetGroups() {
		if g.GetGroup() == group {
			return strings.TrimSuffix(g.GetPhase()+" "+g.GetReason(), " ")
		}
	}
	return ""
}

// released returns a fabric that shows a release in a province and in the city below it.
func released(t *testing.T) (*fakeFabric, *frozenGroups) {
	t.Helper()
	f := fakes(t, "hq/gd", "hq/gd/sz")
	groups := &frozenGroups{f: f}
	f.except = groups.ask
	f.elect()
	f.raise()
	f.start(&catalogv1.Wave{Name: "all", Groups: []string{"hq/gd", "hq/gd/sz"}})
	f.await(catalog.RolloutSucceeded, time.Minute, "hq/gd", "hq/gd/sz")
	return f, groups
}

// TestPastFreezes: a rollback takes back a frozen province and the city below it, if a person says so. The province is
// asked for an exception, and the rollback waits for both.
func TestPastFreezes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, groups := released(t)
		defer func() { f.stop() }()
		f.freeze("hq/gd")
		f.rollBack(catalog.PastFreezes, "it leaks")
		f.keeps("hq/gd")
		f.keeps("hq/gd/sz")
		time.Sleep(3 * time.Second)
		if got := groups.requests(); got != "hq/gd by anna: it leaks" {
			t.Errorf("asked: %s", got)
		}
		if r := f.catalog().Rollout("r1"); r.GetPhase() != catalog.RolloutRollingBack {
			t.Errorf("it does not wait for the frozen groups:\n%s", rolloutText(r))
		}
		r := f.await(catalog.RolloutRolledBack, time.Minute, "hq/gd", "hq/gd/sz")
		for _, g := range r.GetGroups() {
			if g.GetPhase() != catalog.GroupRolledBack {
				t.Errorf("%s: %s %s", g.GetGroup(), g.GetPhase(), g.GetReason())
			}
		}
		f.freeze("hq/gd") // again, for another reason
		time.Sleep(time.Minute)
		if got := groups.requests(); got != "" {
			t.Errorf("asked after the rollback: %s", got)
		}
	})
}

// TestPastFreezes_Later: a person decides after the end of the rollback that frozen groups go back, too. The province can't
// be asked at first, its freeze is replaced, and something newer is published meanwhile.
func TestPastFreezes_Later(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, groups := released(t)
		defer func() { f.stop() }()
		f.freeze("hq/gd")
		f.keeps("hq/gd")
		f.rollBack("", "it leaks")
		f.await(catalog.RolloutRolledBack, time.Minute, "hq/gd/sz")
		time.Sleep(time.Minute)
		if got := groups.requests(); got != "" || !strings.HasPrefix(f.phase("hq/gd"), "offline frozen: in hq/gd") {
			t.Errorf("asked without an order: %q; %s", got, f.phase("hq/gd"))
		}

		groups.refuse(status.Error(codes.Unavailable, "hq/gd is not connected now"))
		f.rollBack(catalog.PastFreezes, "at once")
		rec, _ := f.catalog().Get(web)
		f.must(&catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
			Revision: f.catalog().Position().GetRevision() + 1, Expect: rec.GetRevision(), Repository: web.Repository, Tag: web.Tag,
			Target: &catalogv1.Descriptor{Digest: "sha256:" + strings.Repeat("3", 64), MediaType: "m", Size: 1},
		}}})
		f.keeps("hq/gd")
		time.Sleep(time.Minute)
		if got := groups.requests(); got != "hq/gd by anna: at once" {
			t.Errorf("asked: %s", got)
		}
		groups.refuse(nil)
		time.Sleep(2 * exceptionRetryDelay)
		f.freeze("hq/gd") // thawed and frozen again, and the site has not changed its tag yet
		groups.requests()
		time.Sleep(2 * exceptionRetryDelay)
		if got := groups.requests(); got != "hq/gd by anna: at once" {
			t.Errorf("asked after another freeze: %s", got)
		}
		if got := f.phase("hq/gd"); !strings.HasPrefix(got, "offline frozen: in hq/gd") {
			t.Errorf("before the image is gone: %s", got)
		}
		snap := f.catalog()
		f.siteAt(snap, "hq/gd", "synced", &treev1.PendingRef{Site: "hq/gd", State: "held", Digest: digestOld, Revision: snap.Position().GetRevision()})
		time.Sleep(2 * time.Second)
		if got := f.phase("hq/gd"); got != catalog.GroupRolledBack {
			t.Errorf("it shows the image from before the rollout, and what was published since waits for the thaw: %s", got)
		}
		f.follow("hq/gd")
		f.freeze("hq/gd")
		time.Sleep(time.Minute)
		if got := groups.requests(); got != "" {
			t.Errorf("asked when the image is gone: %s", got)
		}
	})
}

// TestPastFreezes_Refused: a group that can't make exceptions is not waited for, and the rollout says why.
func TestPastFreezes_Refused(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, groups := released(t)
		defer func() { f.stop() }()
		groups.refuse(status.Error(codes.FailedPrecondition, "the agents of hq/gd are too old for that"))
		f.freeze("hq/gd")
		f.rollBack(catalog.PastFreezes, "it leaks")
		f.keeps("hq/gd")
		f.await(catalog.RolloutRolledBack, time.Minute, "hq/gd/sz")
		if got := f.phase("hq/gd"); !strings.HasPrefix(got, "offline frozen: in hq/gd") || !strings.Contains(got, "; the agents of hq/gd are too old") {
			t.Errorf("the province: %s", got)
		}
		groups.refuse(nil)
		time.Sleep(2 * exceptionRefusalDelay)
		f.follow("hq/gd")
		time.Sleep(10 * time.Second)
		if got := f.phase("hq/gd"); got != catalog.GroupRolledBack {
			t.Errorf("after the upgrade: %s", got)
		}
	})
}
