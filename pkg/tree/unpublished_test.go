package tree_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// TestUnpublished_IsReportedBelow: all groups learn which pushes in their scope headquarters has not
// published, which of its registries cannot be read, and when that is over.
func TestUnpublished_IsReportedBelow(t *testing.T) { inWorld(t, testUnpublishedIsReportedBelow) }

func testUnpublishedIsReportedBelow(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"hq-a", "hq-b", "hq-c"})
	gd := f.group("hq/gd", []string{"gd-a"}, "hq-a", "hq-b", "hq-c")
	sz := f.group("hq/gd/sz", []string{"sz-a", "sz-b", "sz-c"}, "gd-a")
	for _, s := range sz {
		s.cfg.Settings.Subscribe = &catalogv1.Subscription{Repositories: []string{"app/**"}}
	}
	f.start("hq-a", "hq-b", "hq-c", "gd-a", "sz-a", "sz-b", "sz-c")
	said := func(s *site) string {
		var out []string
		u := s.node.Roster().Unpublished
		for _, p := range u.GetRefs() {
			out = append(out, fmt.Sprintf("%s:%s at %s %s", p.GetRepository(), p.GetTag(), p.GetSite(),
				p.GetState()))
		}
		for _, r := range u.GetUnread() {
			out = append(out, r.GetSite()+" unread")
		}
		slices.Sort(out)
		return fmt.Sprint(strings.Join(out, ", "), "; ", u.GetTotal())
	}
	all := func(what string, want map[string]string) {
		t.Helper()
		for _, s := range slices.Concat(hq, gd, sz) {
			until(t, s.cfg.Site+" knows: "+what, func() bool { return said(s) == want[s.cfg.Group] })
		}
	}
	since := timestamppb.New(time.Now().Add(-time.Minute))
	pending := func(state string) *treev1.PendingRef {
		return &treev1.PendingRef{State: state, Digest: "sha256:1", Reason: strings.Repeat("x", 2000),
			Since: since, Attempts: 3, Trouble: &treev1.Trouble{Cause: "content-invalid"}}
	}
	ok := &treev1.SiteHealth{State: "synced", RegistryOk: true}
	for _, s := range hq[1:] {
		s.node.Report(ok, nil)
	}
	hq[0].node.Report(&treev1.SiteHealth{State: "degraded", RegistryOk: true, RegistryFailingSince: since},
		map[string]*treev1.PendingRef{
			"app/web:1": pending("unpublished"), "db/main:1": pending("unpublished"),
			"app/old:1": pending("drifted"), "app/late:1": pending("failed"), "app/wave:1": pending("held"),
		})
	whole := "app/old:1 at hq-a drifted, app/web:1 at hq-a unpublished, db/main:1 at hq-a unpublished, hq-a " +
		"unread; 2"
	all("what is not published", map[string]string{
		"hq": whole, "hq/gd": whole, "hq/gd/sz": "app/old:1 at hq-a drifted, app/web:1 at hq-a unpublished, " +
			"hq-a unread; 1"})
	if p := sz[1].node.Roster().Unpublished.GetRefs()[0]; len(p.GetReason()) > 400 || p.GetAttempts() != 0 ||
		p.GetTrouble().GetCause() == "" || !p.GetSince().AsTime().Equal(since.AsTime()) {
		t.Errorf("it is reported as %v", p)
	}
	hq[0].node.Report(&treev1.SiteHealth{State: "synced", RegistryOk: true, Compared: since}, nil)
	polled := "hq-a unread; 0"
	all("a registry sends no notifications", map[string]string{
		"hq": polled, "hq/gd": polled, "hq/gd/sz": polled})
	hq[0].node.Report(ok, nil)
	none := map[string]string{"hq": "; 0", "hq/gd": "; 0", "hq/gd/sz": "; 0"}
	all("all is published", none)
	root(t, gd) // it stays attached all the time
	hq[1].kill()
	gone := "hq-b unread; 0"
	all = func(what string, want map[string]string) {
		t.Helper()
		for _, s := range slices.Concat(hq[:1], gd, sz) {
			until(t, s.cfg.Site+" knows: "+what, func() bool { return said(s) == want[s.cfg.Group] })
		}
	}
	all("a registry of headquarters can't be asked",
		map[string]string{"hq": gone, "hq/gd": gone, "hq/gd/sz": gone})
}
