package rollout

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/audit"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// shadow puts a site into shadow mode. Unless it is unreachable, it has received every record.
func (f *fakeFabric) shadow(site, state string, p *treev1.PendingRef) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.sites[site] = &treev1.SiteHealth{Site: site, Group: site, State: state, RegistryType: "oci", Revision: 1000, Shadow: &treev1.Shadow{}}
	if state == "unreachable" {
		f.sites[site].Revision = 1
	}
	f.pending[site] = p
}

// differs is what a site in shadow mode reports of a tag that it would change.
func differs() *treev1.PendingRef {
	return &treev1.PendingRef{State: "accepted", Digest: digestOld, Trouble: causes.Shadow(sentence.Quote("would deliver it"), "it is missing there")}
}

// TestShadow_Skipped: a group that gets no tags, since its site is in shadow mode, does not count as one that has the
// release, also if it is offline or frozen. Nobody waits for it, neither then nor when the release is rolled back.
func TestShadow_Skipped(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := fakes(t, "hq/gd", "hq/hn", "hq/sc", "hq/yn")
		defer func() { f.stop() }()
		f.shadow("hq/gd", "synced", differs())
		f.shadow("hq/sc", "unreachable", nil)
		f.shadow("hq/yn", "synced", nil) // Harbor's replication has brought the image
		f.start(&catalogv1.Wave{Name: "w", Groups: []string{"hq/gd", "hq/hn", "hq/sc", "hq/yn"}, MaxConcurrent: 1})
		want := func(r *catalogv1.Rollout, phases ...string) {
			t.Helper()
			for i, g := range r.GetGroups() {
				if g.GetPhase() != phases[i] || (g.GetPhase() == catalog.GroupSkipped) != (g.GetReason() == inShadowMode.Text) {
					t.Errorf("%s is %s: %q, want %s", g.GetGroup(), g.GetPhase(), g.GetReason(), phases[i])
				}
			}
		}
		want(f.await(catalog.RolloutSucceeded, time.Minute, "hq/hn"),
			catalog.GroupSkipped, catalog.GroupSucceeded, catalog.GroupSkipped, catalog.GroupSucceeded)
		if f.shownAt("hq/gd") != digestNew {
			t.Error("what the site has is not compared with the release")
		}
		f.shadow("hq/yn", "synced", differs())
		f.steer(catalog.SteerRollback, "")
		want(f.await(catalog.RolloutRolledBack, time.Minute, "hq/hn"),
			catalog.GroupSkipped, catalog.GroupRolledBack, catalog.GroupSkipped, catalog.GroupSkipped)
	})
}

// TestShadow_Canary: a canary in shadow mode tests nothing. The rollout waits for a person, and asks once in the chat.
func TestShadow_Canary(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := fakes(t, "hq/gd", "hq/hn")
		defer func() { f.stop() }()
		f.raise()
		f.shadow("hq/gd", "synced", differs())
		f.start(&catalogv1.Wave{Name: "canary", Groups: []string{"hq/gd"}, OnOffline: catalog.OnOfflineSkip, NeedsCanary: true},
			&catalogv1.Wave{Name: "all", Groups: []string{"hq/hn"}})
		f.follow("hq/hn")
		time.Sleep(10 * time.Minute)
		if f.shownAt("hq/hn") == digestNew {
			t.Fatal("the second wave has the release")
		}
		chat := func() (text string) { // what a new root sends
			newStepFinder(func(s Step) { text += messageOf(s, nil, time.Now()).String() }).Update(f.catalog())
			return text
		}
		if got := chat(); strings.Count(got, "hq/gd is in shadow mode") != 1 || !strings.Contains(got, "rollout skip r1 hq/gd") {
			t.Errorf("the chat gets %q", got)
		}
		f.steer(catalog.SteerSkip, "hq/gd")
		f.await(catalog.RolloutSucceeded, time.Minute, "hq/hn")
		if got := chat(); strings.Contains(got, "rollout skip") {
			t.Errorf("the chat still gets %q", got)
		}
	})
}

// TestShadow_State: a group counts by the sites and the repositories whose tags fanout changes.
func TestShadow_State(t *testing.T) {
	t.Parallel()
	c := newSignedCatalog(t)
	c.push("stage/web", "2.0", digestNew)
	c.must(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: &catalogv1.Rollout{
		Id: "r1", Items: []*catalogv1.RolloutItem{{Repository: web.Repository, Tag: web.Tag, Target: describe(digestNew)},
			{Repository: "prod/api", Tag: web.Tag, Target: describe(digestNew)}},
		Plan: &catalogv1.Plan{Waves: []*catalogv1.Wave{{Name: "w", Groups: []string{"hq/sz"}, MaxConcurrent: 9,
			OnFailure: catalog.OnFailurePause, OnOffline: catalog.OnOfflineWait}}},
	}}}})
	snap := c.machine.Snapshot()
	r := snap.Rollout("r1")
	g := &catalogv1.RolloutGroup{Group: "hq/sz", Phase: catalog.GroupRunning, Attempts: 1}
	site := func(name string, shadow bool) *treev1.SiteHealth {
		h := &treev1.SiteHealth{Site: name, Group: "hq/sz", State: "synced", RegistryType: "oci", Revision: snap.Position().GetRevision()}
		if shadow {
			h.Shadow = &treev1.Shadow{}
		}
		return h
	}
	never := func(*treev1.SiteHealth, *catalogv1.Record) string { return "waits for the signed receipt" }
	takeover := []catalog.Takeover{{Rule: "to-sz", Sites: []string{"sz-a"}, Repository: "prod/web"}}
	delivering := &treev1.PendingRef{State: "delivering", Reason: "2 MB left"}
	for _, tt := range []struct {
		name          string
		sites         []*treev1.SiteHealth
		pending       map[string]*treev1.PendingRef // by site and repository
		takeovers     []catalog.Takeover
		receipt       func(*treev1.SiteHealth, *catalogv1.Record) string
		state, reason string
	}{
		{"another site has it", []*treev1.SiteHealth{site("sz-a", true), site("sz-b", false)},
			map[string]*treev1.PendingRef{"sz-a prod/web": differs()}, nil, nil, catalog.ObservedDelivered, ""},
		{"another site lacks it", []*treev1.SiteHealth{site("sz-a", true), site("sz-b", false)},
			map[string]*treev1.PendingRef{"sz-b prod/web": delivering}, nil, nil, catalog.ObservedPending, "prod/web:stable: 2 MB left"},
		{"compares its tag", []*treev1.SiteHealth{site("sz-a", true)},
			map[string]*treev1.PendingRef{"sz-a prod/web": {State: "waiting"}}, nil, nil, catalog.ObservedPending, "prod/web:stable: waiting"},
		{"signs nothing", []*treev1.SiteHealth{site("sz-a", true)}, nil, nil, never, catalog.ObservedPending, inShadowMode.Text},
		{"one repository is taken over", []*treev1.SiteHealth{site("sz-a", true)},
			map[string]*treev1.PendingRef{"sz-a prod/api": differs()}, takeover, nil, catalog.ObservedDelivered, ""},
		{"does not know the takeover", []*treev1.SiteHealth{site("sz-a", true)},
			map[string]*treev1.PendingRef{"sz-a prod/web": differs()}, takeover, nil, catalog.ObservedPending,
			"does not know yet that fanout took over prod/web"},
	} {
		o := NewObserver("hq", time.Now(), snap, FabricView{
			Groups: []*treev1.GroupHealth{{Group: "hq"}, {Group: "hq/sz", Demand: audit.WholeCatalog()}}, Sites: tt.sites, MissingReceipt: tt.receipt,
			Pending: func(site string, ref catalog.Ref) *treev1.PendingRef { return tt.pending[site+" "+ref.Repository] },
		}, &failureCounter{earlier: map[failureKey]uint32{}})
		o.takeovers = tt.takeovers
		if got := o.observeGroup(r, g); got.GetState() != tt.state || got.GetReason() != tt.reason ||
			(got.GetObstacle() == catalogv1.Obstacle_OBSTACLE_SHADOW) != (tt.reason == inShadowMode.Text) {
			t.Errorf("%s: %s %q, want %s %q", tt.name, got.GetState(), got.GetReason(), tt.state, tt.reason)
		}
	}
}
