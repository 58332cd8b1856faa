package rollout

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/audit"
	"github.com/fanout-io/fanout/pkg/catalog"
)

const (
	digestOld = "sha256:1111111111111111111111111111111111111111111111111111111111111111"
	digestNew = "sha256:2222222222222222222222222222222222222222222222222222222222222222"
)

var web = catalog.Ref{Repository: "prod/web", Tag: "stable"}

// fakeFabric is headquarters with its catalog, and groups with one site each. A site has the name of its
// group, and does what the test sets.
type fakeFabric struct {
	t       *testing.T
	changed chan struct{}
	health  chan struct{}
	answer  func(*http.Request) (*http.Response, error)

	mu        sync.Mutex
	machine   *catalog.Machine
	sites     map[string]*treev1.SiteHealth
	pending   map[string]*treev1.PendingRef
	freezes   map[string]*catalogv1.Freeze
	others    map[string]bool // groups whose catalog has another history
	proposals int
	lost      error         // error of all proposals
	ahead     time.Duration // how far the proposer's clock is ahead
	level     uint32        // feature level of the group
	except    func(ctx context.Context, group, by string, x *catalogv1.FreezeException) error
	stop      func()
}

// fakes creates a catalog in which every group shows the old digest, and runs a controller until the test
// ends.
func fakes(t *testing.T, groups ...string) *fakeFabric {
	f := &fakeFabric{
		t: t, changed: make(chan struct{}, 1), health: make(chan struct{}, 1), machine: catalog.New(),
		sites: map[string]*treev1.SiteHealth{}, pending: map[string]*treev1.PendingRef{}, freezes: map[string]*catalogv1.Freeze{},
	}
	f.must(&catalogv1.Change{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e1"}}})
	f.must(&catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
		Revision: 1, Repository: web.Repository, Tag: web.Tag,
		Target: &catalogv1.Descriptor{Digest: digestOld, MediaType: "m", Size: 1},
	}}})
	for _, g := range groups {
		f.sites[g] = &treev1.SiteHealth{Site: g, Group: g, State: "synced", RegistryType: "oci", Revision: 1}
	}
	f.elect()
	return f
}

// elect starts a new term of leadership, and ends the one before.
func (f *fakeFabric) elect() {
	if f.stop != nil {
		f.stop()
	}
	ctx, cancel := context.WithCancel(f.t.Context())
	c := (&Controller{
		Group: "hq", Catalog: f.catalog, Health: f.view, Propose: f.propose, loadLocation: time.LoadLocation,
		Client: &http.Client{Transport: f}, MeasureClient: &http.Client{Transport: f}, Logger: slog.New(slog.DiscardHandler),
	}).init()
	c.exceptions.ask = f.except
	done := make(chan struct{})
	go func() {
		defer close(done)
		c.Run(ctx, f.changed, f.health, func(*catalog.Snapshot) {})
	}()
	f.stop = func() { cancel(); <-done }
}

func (f *fakeFabric) RoundTrip(req *http.Request) (*http.Response, error) {
	f.mu.Lock()
	answer := f.answer
	f.mu.Unlock()
	return answer(req)
}

func (f *fakeFabric) catalog() *catalog.Snapshot {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.machine.Snapshot()
}

func (f *fakeFabric) view(...catalog.Ref) FabricView {
	f.mu.Lock()
	defer f.mu.Unlock()
	v := FabricView{Groups: []*treev1.GroupHealth{{Group: "hq", Freeze: f.freezes["hq"]}}}
	everything := audit.WholeCatalog()
	pending := map[string]*treev1.PendingRef{}
	for g, h := range f.sites {
		v.Groups = append(v.Groups, &treev1.GroupHealth{Group: g, Demand: everything, Freeze: f.freezes[g]})
		v.Sites = append(v.Sites, h)
		pending[g] = f.pending[g]
	}
	others := maps.Clone(f.others)
	v.HasOtherHistory = func(g *treev1.GroupHealth) bool { return others[g.GetGroup()] }
	v.Pending = func(site string, _ catalog.Ref) *treev1.PendingRef { return pending[site] }
	return v
}

func (f *fakeFabric) apply(actor string, c *catalogv1.Change) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	err := f.machine.Apply(&catalogv1.Command{Time: timestamppb.New(time.Now().Add(f.ahead)), Actor: actor,
		Level: f.level, Changes: []*catalogv1.Change{c}})[0].Err
	select {
	case f.changed <- struct{}{}:
	default:
	}
	return err
}

func (f *fakeFabric) propose(_ context.Context, c *catalogv1.Change) error {
	f.mu.Lock()
	f.proposals++
	lost := f.lost
	f.mu.Unlock()
	if lost != nil {
		return lost
	}
	if err := f.apply("fanout", c); !errors.Is(err, catalog.ErrUnchanged) {
		return err
	}
	return nil
}

func (f *fakeFabric) must(c *catalogv1.Change) {
	f.t.Helper()
	if err := f.apply("anna", c); err != nil {
		f.t.Fatal(err)
	}
}

func (f *fakeFabric) start(waves ...*catalogv1.Wave) {
	f.t.Helper()
	for _, w := range waves {
		if w.MaxConcurrent == 0 {
			w.MaxConcurrent = 10
		}
		if w.OnFailure == "" {
			w.OnFailure = catalog.OnFailurePause
		}
		if w.OnOffline == "" {
			w.OnOffline = catalog.OnOfflineWait
		}
	}
	f.must(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: &catalogv1.Rollout{
		Id: "r1", Plan: &catalogv1.Plan{Timezone: "UTC", Waves: waves, AllGroups: true}, Items: []*catalogv1.RolloutItem{{
			Repository: web.Repository, Tag: web.Tag, SourceRepository: web.Repository,
			Target: &catalogv1.Descriptor{Digest: digestNew, MediaType: "m", Size: 1},
		}},
	}}}})
}

func (f *fakeFabric) steer(verb, group string) {
	f.t.Helper()
	f.must(&catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{SteerRollout: &catalogv1.SteerRollout{Id: "r1", Verb: verb, Group: group}}})
}

// site sets the health of a site that has received the whole catalog.
func (f *fakeFabric) site(site, state string, p *treev1.PendingRef) {
	f.siteAt(f.catalog(), site, state, p)
}

// siteAt sets the health of a site that has received the catalog up to a snapshot.
func (f *fakeFabric) siteAt(snap *catalog.Snapshot, site, state string, p *treev1.PendingRef) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.sites[site] = &treev1.SiteHealth{Site: site, Group: site, State: state, RegistryType: "oci",
		Revision: snap.Position().GetRevision()}
	if state == "unreachable" {
		f.sites[site].Revision = 1
	}
	f.pending[site] = p
	select {
	case f.health <- struct{}{}:
	default:
	}
}

// follow makes sites obey the catalog: they show or hold the release.
func (f *fakeFabric) follow(sites ...string) {
	for _, s := range sites {
		snap := f.catalog() // the controller may release the group meanwhile
		rec, _ := snap.Get(web)
		var p *treev1.PendingRef
		if by := catalog.ShownBy(rec, s); by != digestNew && len(rec.GetReleases()) > 0 {
			p = &treev1.PendingRef{Site: s, State: "held", Digest: by, Revision: rec.GetRevision()}
		}
		f.siteAt(snap, s, "synced", p)
	}
}

// await waits until the rollout is in a phase, or fails after a limit. The given sites follow the catalog
// every second.
func (f *fakeFabric) await(phase string, limit time.Duration, sites ...string) *catalogv1.Rollout {
	f.t.Helper()
	for begin := time.Now(); ; time.Sleep(time.Second) {
		// Otherwise a phase that began since the last look would be over at once.
		if r := f.catalog().Rollout("r1"); r.GetPhase() == phase && time.Since(begin) > 0 {
			return r
		}
		f.follow(sites...)
		synctest.Wait()
		r := f.catalog().Rollout("r1")
		if r.GetPhase() == phase {
			return r
		}
		if time.Since(begin) > limit {
			f.t.Fatalf("after %v the rollout is %s (%s), not %s\n%s", limit, r.GetPhase(), r.GetReason(), phase, rolloutText(r))
		}
	}
}

func (f *fakeFabric) proposed() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.proposals
}

func rolloutText(r *catalogv1.Rollout) string {
	var b strings.Builder
	for _, s := range r.GetSteps() {
		fmt.Fprintln(&b, s.GetAt().AsTime().Format(time.TimeOnly), s.GetActor(), s.GetText())
	}
	for _, g := range r.GetGroups() {
		fmt.Fprintln(&b, g.GetGroup(), g.GetPhase(), g.GetReason())
	}
	return b.String()
}

func (f *fakeFabric) shownAt(group string) string {
	rec, _ := f.catalog().Get(web)
	return catalog.ShownBy(rec, group)
}

func approval() *catalogv1.Gate {
	return &catalogv1.Gate{Kind: &catalogv1.Gate_Approval{Approval: &catalogv1.Approval{}}}
}

func checkGate(interval, timeout time.Duration) *catalogv1.Gate {
	return &catalogv1.Gate{Kind: &catalogv1.Gate_Check{Check: &catalogv1.Check{
		Url: "http://metrics.internal/ok", Interval: durationpb.New(interval), Timeout: durationpb.New(timeout),
	}}}
}

func answers(status int, body string) func(*http.Request) (*http.Response, error) {
	return func(req *http.Request) (*http.Response, error) {
		return &http.Response{StatusCode: status, Body: io.NopCloser(strings.NewReader(body)), Request: req}, nil
	}
}
