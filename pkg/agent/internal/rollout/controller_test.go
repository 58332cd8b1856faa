package rollout

import (
	"errors"
	"net"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestRollouts_ThreeWaves: three waves with a soak time, a check and an approval. No group is released
// before its wave.
func TestRollouts_ThreeWaves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := []string{"hq/gd", "hq/hn", "hq/gd/sz"}
		f := fakes(t, all...)
		defer func() { f.stop() }()
		f.answer = answers(200, "fine\nreally")
		f.start(
			&catalogv1.Wave{Name: "canary", Groups: []string{"hq/gd/sz"}, Soak: durationpb.New(10 * time.Minute)},
			&catalogv1.Wave{Name: "gd", Groups: []string{"hq/gd"},
				After: []*catalogv1.Gate{checkGate(30*time.Second, 10*time.Minute)}},
			&catalogv1.Wave{Name: "rest", Groups: []string{"hq/hn"}, Before: []*catalogv1.Gate{approval()}},
		)
		f.await(catalog.RolloutSoaking, time.Minute, all...)
		if f.shownAt("hq/gd/sz") != digestNew || f.shownAt("hq/gd") != digestOld || f.shownAt("hq/hn") != digestOld {
			t.Fatal("want a release of the first wave only")
		}
		begin := time.Now()
		r := f.await(catalog.RolloutAwaitingApproval, 15*time.Minute, all...)
		if took := time.Since(begin); took < 10*time.Minute || took > 10*time.Minute+10*time.Second {
			t.Errorf("the soak of 10m took %v", took)
		}
		if g := r.GetWaves()[1].GetGates()[0]; g.GetResult() != catalog.GatePassed ||
			g.GetDetail() != "status 200" || g.GetAttempts() != 1 {
			t.Errorf("the check: %v", g)
		}
		if f.shownAt("hq/gd") != digestNew || f.shownAt("hq/hn") != digestOld {
			t.Fatal("want a release of the first two waves only")
		}
		n := f.proposed()
		time.Sleep(time.Hour)
		if more := f.proposed() - n; more > 1 {
			t.Errorf("%d proposals in an hour in which nothing happened", more)
		}
		f.steer(catalog.SteerApprove, "")
		f.await(catalog.RolloutSucceeded, time.Minute, all...)
	})
}

// TestRollouts_NewRootSoaksOn: a new root continues with the stored soak time. The time without a root does
// not count.
func TestRollouts_NewRootSoaksOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := fakes(t, "hq/gd")
		defer func() { f.stop() }()
		f.start(&catalogv1.Wave{Name: "w", Groups: []string{"hq/gd"}, Soak: durationpb.New(10 * time.Minute)})
		f.await(catalog.RolloutSoaking, time.Minute, "hq/gd")
		time.Sleep(5 * time.Minute)
		f.stop()
		time.Sleep(time.Hour)
		f.elect()
		begin := time.Now()
		f.await(catalog.RolloutSucceeded, 10*time.Minute, "hq/gd")
		if took := time.Since(begin); took < 5*time.Minute-5*time.Second || took > 5*time.Minute+10*time.Second {
			t.Errorf("the remaining 5m of the soak took %v", took)
		}
	})
}

// TestRollouts_Pause: a paused rollout releases nothing, and its soak time stops.
func TestRollouts_Pause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := fakes(t, "hq/gd", "hq/hn")
		defer func() { f.stop() }()
		f.start(&catalogv1.Wave{Name: "a", Groups: []string{"hq/gd"}, Soak: durationpb.New(time.Minute)},
			&catalogv1.Wave{Name: "b", Groups: []string{"hq/hn"}})
		f.await(catalog.RolloutSoaking, time.Minute, "hq/gd", "hq/hn")
		f.steer(catalog.SteerPause, "")
		time.Sleep(time.Hour)
		if f.shownAt("hq/hn") != digestOld {
			t.Fatal("released while paused")
		}
		f.steer(catalog.SteerResume, "")
		begin := time.Now()
		f.await(catalog.RolloutSucceeded, 2*time.Minute, "hq/gd", "hq/hn")
		if took := time.Since(begin); took < 50*time.Second {
			t.Errorf("the soak ended %v after the rollout was resumed", took)
		}
	})
}

// TestRollouts_Checks: a failed, a missing and a late response count as attempts. The gate fails at its
// timeout.
func TestRollouts_Checks(t *testing.T) {
	for _, c := range []struct {
		name     string
		answer   func(*http.Request) (*http.Response, error)
		detail   string
		attempts uint32
	}{
		{"no", answers(503, "error budget is spent"), "status 503", 4},
		{"unreachable", func(*http.Request) (*http.Response, error) {
			return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
		}, "connection refused", 4},
		{"hangs", func(req *http.Request) (*http.Response, error) {
			<-req.Context().Done()
			return nil, req.Context().Err()
		}, "no answer within 10s", 4},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := fakes(t, "hq/gd")
				defer func() { f.stop() }()
				f.answer = c.answer
				f.start(&catalogv1.Wave{Name: "w", Groups: []string{"hq/gd"},
					After: []*catalogv1.Gate{checkGate(30*time.Second, 2*time.Minute)}})
				f.await(catalog.RolloutRunning, time.Minute, "hq/gd")
				begin := time.Now()
				r := f.await(catalog.RolloutPaused, 3*time.Minute, "hq/gd")
				if took := time.Since(begin); took < 115*time.Second || took > 130*time.Second {
					t.Errorf("a gate with a timeout of 2m failed after %v", took)
				}
				if g := r.GetWaves()[0].GetGates()[0]; g.GetResult() != catalog.GateFailed ||
					!strings.Contains(g.GetDetail(), c.detail) || g.GetAttempts() < c.attempts ||
					g.GetAttempts() > c.attempts+1 {
					t.Errorf("%v", g)
				}
				f.mu.Lock()
				f.answer = answers(204, "")
				f.mu.Unlock()
				f.steer(catalog.SteerResume, "")
				f.await(catalog.RolloutSucceeded, 10*time.Second, "hq/gd")
			})
		})
	}
}

// TestRollouts_Failures: a group fails after a number of failures of its registry. A retry resets the
// number.
func TestRollouts_Failures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := fakes(t, "hq/gd")
		defer func() { f.stop() }()
		f.start(&catalogv1.Wave{Name: "w", Groups: []string{"hq/gd"}})
		fails := func(attempts uint32) {
			f.site("hq/gd", "degraded", &treev1.PendingRef{State: "failed", Attempts: attempts, Reason: "500 of the registry"})
			time.Sleep(10 * time.Second)
		}
		fails(states.FailedAttempts - 1)
		if r := f.catalog().Rollout("r1"); r.GetPhase() != catalog.RolloutStaging {
			t.Fatalf("after %d attempts: %s", states.FailedAttempts-1, r.GetPhase())
		}
		fails(states.FailedAttempts)
		if r := f.catalog().Rollout("r1"); r.GetPhase() != catalog.RolloutPaused ||
			!strings.Contains(r.GetGroups()[0].GetReason(), "500 of the registry") {
			t.Fatalf("after %d attempts: %s", states.FailedAttempts, rolloutText(r))
		}
		f.steer(catalog.SteerRetry, "hq/gd")
		f.steer(catalog.SteerResume, "")
		fails(states.FailedAttempts + 1)
		if r := f.catalog().Rollout("r1"); r.GetPhase() != catalog.RolloutStaging {
			t.Fatalf("right after a retry: %s", rolloutText(r))
		}
		fails(2*states.FailedAttempts + 1)
		if r := f.catalog().Rollout("r1"); r.GetPhase() != catalog.RolloutPaused {
			t.Fatalf("as many attempts after the retry: %s", rolloutText(r))
		}
	})
}

// TestRollouts_OfflineAndFrozen: unreachable and frozen groups are skipped. They get the release when they
// are back, or when the freeze ends.
func TestRollouts_OfflineAndFrozen(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := fakes(t, "hq/gd", "hq/hn")
		defer func() { f.stop() }()
		f.site("hq/gd", "unreachable", nil)
		f.freezes["hq/hn"] = &catalogv1.Freeze{Group: "hq/hn", Since: timestamppb.Now(),
			Until: timestamppb.New(time.Now().Add(time.Hour)), Reason: "festival"}
		f.start(&catalogv1.Wave{Name: "w", Groups: []string{"hq/gd", "hq/hn"}, OnOffline: catalog.OnOfflineSkip})
		r := f.await(catalog.RolloutSucceeded, time.Minute, "hq/hn")
		for i, want := range []string{"offline: hq/gd is unreachable", "frozen: in hq/hn until 2000-01-01T01:00:00Z (festival)"} {
			if g := r.GetGroups()[i]; g.GetPhase() != catalog.GroupOffline || g.GetReason() != want {
				t.Errorf("%s: %s %q", g.GetGroup(), g.GetPhase(), g.GetReason())
			}
		}
		f.follow("hq/gd", "hq/hn")
		time.Sleep(5 * time.Second)
		for _, g := range f.catalog().Rollout("r1").GetGroups() {
			if g.GetPhase() != catalog.GroupSucceeded {
				t.Errorf("%s is back: %s %q", g.GetGroup(), g.GetPhase(), g.GetReason())
			}
		}
		n := f.proposed()
		time.Sleep(time.Hour)
		if more := f.proposed() - n; more > 0 {
			t.Errorf("%d proposals after the rollout had ended", more)
		}
		f.stop() // a controller would wake up in each second of these days
		time.Sleep(catalog.SettleAfter - 2*time.Hour)
		f.elect()
		time.Sleep(2 * time.Hour)
		if !f.catalog().Rollout("r1").GetSettled() {
			t.Error("the rollout was not marked as settled")
		}
	})
}

// TestRollouts_PushedOver: a user pushes another image over a release at headquarters. The group fails at
// once with the reason, and not at its deadline. When the release is pushed again, the group succeeds.
func TestRollouts_PushedOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := fakes(t, "hq/gd", "hq/hn")
		defer func() { f.stop() }()
		f.start(&catalogv1.Wave{Name: "w", Groups: []string{"hq/gd", "hq/hn"}, Deadline: durationpb.New(6 * time.Hour)})
		other := "sha256:" + strings.Repeat("7", 64)
		pushed := func() {
			rec, _ := f.catalog().Get(web)
			f.site("hq/gd", "synced", &treev1.PendingRef{Site: "hq/gd", State: "held", Digest: other,
				Revision: rec.GetRevision(), Pushed: true, Reason: "pushed here"})
		}
		pushed()
		f.follow("hq/hn")
		time.Sleep(2 * time.Second)
		if g := f.catalog().Rollout("r1").GetGroups()[0]; g.GetPhase() != catalog.GroupRunning {
			t.Fatalf("before it was released: %s %q", g.GetPhase(), g.GetReason())
		}
		pushed() // again, with the revision of the release
		begin := time.Now()
		r := f.await(catalog.RolloutPaused, time.Minute, "hq/hn")
		if g := r.GetGroups()[0]; g.GetPhase() != catalog.GroupFailed ||
			!strings.Contains(g.GetReason(), "was changed there meanwhile, and shows sha256:777777777777: push the release there again") || time.Since(begin) > 10*time.Second {
			t.Errorf("after %v: %s %q", time.Since(begin), g.GetPhase(), g.GetReason())
		}
		f.follow("hq/gd")
		time.Sleep(2 * time.Second)
		if g := f.catalog().Rollout("r1").GetGroups()[0]; g.GetPhase() != catalog.GroupSucceeded {
			t.Errorf("after the release was pushed again: %s %q", g.GetPhase(), g.GetReason())
		}
		f.steer(catalog.SteerResume, "")
		f.await(catalog.RolloutSucceeded, time.Minute, "hq/gd", "hq/hn")
	})
}

// TestRollouts_Window: a wave waits for its window. If the window closes, the rest of its groups wait for
// the next one.
func TestRollouts_Window(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := fakes(t, "hq/gd", "hq/hn")
		defer func() { f.stop() }()
		// The fake clock starts at midnight on 1 January 2000.
		f.start(&catalogv1.Wave{Name: "w", Groups: []string{"hq/gd", "hq/hn"}, MaxConcurrent: 1,
			Window: &catalogv1.Window{Allow: []string{"10 * * * * / 5m"}}})
		f.await(catalog.RolloutAwaitingWindow, time.Minute, "hq/gd", "hq/hn")
		f.await(catalog.RolloutRunning, time.Hour, "hq/gd", "hq/hn")
		if at := time.Now().UTC(); at.Hour() != 0 || at.Minute() != 10 {
			t.Errorf("it opened at %v", at)
		}
		// The first group is busy until the window has closed.
		f.site("hq/gd", "syncing", &treev1.PendingRef{State: "delivering"})
		for range 10 * 60 {
			f.follow("hq/hn")
			time.Sleep(time.Second)
		}
		f.follow("hq/gd", "hq/hn")
		time.Sleep(time.Minute)
		if f.shownAt("hq/gd") != digestNew || f.shownAt("hq/hn") != digestOld {
			t.Fatal("released when the window was closed")
		}
		f.await(catalog.RolloutSucceeded, time.Hour, "hq/gd", "hq/hn")
		if at := time.Now().UTC(); at.Hour() != 1 || at.Minute() != 10 {
			t.Errorf("the rest was released at %v", at)
		}
	})
}

// TestRollouts_Rollback: a rollback begins with the last wave. A group that does not finish fails at its
// deadline, but may still succeed later.
func TestRollouts_Rollback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := fakes(t, "hq/gd", "hq/hn")
		defer func() { f.stop() }()
		f.start(
			&catalogv1.Wave{Name: "a", Groups: []string{"hq/gd"}, Deadline: durationpb.New(time.Hour)},
			&catalogv1.Wave{Name: "b", Groups: []string{"hq/hn"}, Deadline: durationpb.New(time.Hour)},
		)
		f.await(catalog.RolloutSucceeded, time.Minute, "hq/gd", "hq/hn")
		f.steer(catalog.SteerRollback, "")
		f.site("hq/hn", "syncing", &treev1.PendingRef{State: "delivering"})
		begin := time.Now()
		r := f.await(catalog.RolloutRolledBack, 2*time.Hour, "hq/gd")
		if took := time.Since(begin); took < time.Hour || took > time.Hour+time.Minute {
			t.Errorf("the deadline of an hour took %v", took)
		}
		if a, b := r.GetGroups()[0], r.GetGroups()[1]; a.GetPhase() != catalog.GroupRolledBack || b.GetPhase() != catalog.GroupFailed {
			t.Errorf("%s", rolloutText(r))
		}
		f.follow("hq/hn")
		time.Sleep(5 * time.Second)
		if g := f.catalog().Rollout("r1").GetGroups()[1]; g.GetPhase() != catalog.GroupRolledBack {
			t.Errorf("a late success: %s", g.GetPhase())
		}
	})
}

// TestRollouts_LostProposals: a lost observation is proposed again, and no time counts twice.
func TestRollouts_LostProposals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := fakes(t, "hq/gd")
		defer func() { f.stop() }()
		f.start(&catalogv1.Wave{Name: "w", Groups: []string{"hq/gd"}, Soak: durationpb.New(10 * time.Minute)})
		f.await(catalog.RolloutSoaking, time.Minute, "hq/gd")
		begin := time.Now()
		f.mu.Lock()
		f.lost = errors.New("no majority")
		f.mu.Unlock()
		time.Sleep(5 * time.Minute)
		f.mu.Lock()
		f.lost = nil
		f.mu.Unlock()
		f.await(catalog.RolloutSucceeded, 10*time.Minute, "hq/gd")
		if took := time.Since(begin); took < 10*time.Minute || took > 10*time.Minute+10*time.Second {
			t.Errorf("the soak of 10m took %v", took)
		}
	})
}

// TestObserve_OtherHistory: a group whose revisions belong to another history of the catalog has not received a release,
// however high they are.
func TestObserve_OtherHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := fakes(t, "hq/gd")
		defer func() { f.stop() }()
		f.sites["hq/gd"].Revision, f.others = 100, map[string]bool{"hq/gd": true}
		f.start(&catalogv1.Wave{Name: "w", Groups: []string{"hq/gd"}})
		time.Sleep(time.Minute)
		if r := f.catalog().Rollout("r1"); catalog.Ended(r) || !strings.Contains(r.GetGroups()[0].GetReason(), "another history") {
			t.Fatalf("%s: %v", r.GetPhase(), r.GetGroups())
		}
		f.mu.Lock()
		f.others = nil
		f.mu.Unlock()
		f.await(catalog.RolloutSucceeded, time.Minute)
	})
}

// TestObserve_ListedSites: a site that only says itself that it belongs to a group does not count for the group.
func TestObserve_ListedSites(t *testing.T) {
	v := FabricView{
		Groups: []*treev1.GroupHealth{{Group: "hq/gd", Sites: []*catalogv1.GroupSite{{Site: "gd-a"}}}},
		Sites: []*treev1.SiteHealth{{Site: "gd-a", Group: "hq/gd", State: "unreachable"},
			{Site: "gd-x", Group: "hq/gd", State: "synced"}},
	}
	o := NewObserver("hq", time.Now(), catalog.New().Snapshot(), v, &failureCounter{})
	if got := o.sites["hq/gd"]; len(got) != 1 || got[0].GetSite() != "gd-a" {
		t.Errorf("these sites count: %v", got)
	}
}

// TestSight_FrozenSiteThatListsTooLittle: a site reports a limited number of held refs. While its group is
// frozen, an unlisted ref does not count as delivered.
func TestSight_FrozenSiteThatListsTooLittle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := fakes(t, "hq/gd")
		defer func() { f.stop() }()
		f.start(&catalogv1.Wave{Name: "w", Groups: []string{"hq/gd"}})
		f.await(catalog.RolloutRunning, time.Minute, "hq/gd")
		f.mu.Lock()
		f.freezes["hq/gd"] = &catalogv1.Freeze{Group: "hq/gd", Since: timestamppb.Now(),
			Until: timestamppb.New(time.Now().Add(time.Hour))}
		f.sites["hq/gd"] = &treev1.SiteHealth{Site: "hq/gd", Group: "hq/gd", State: "synced",
			RegistryType: "oci", Revision: 100, PendingTotal: 200}
		f.pending["hq/gd"] = nil
		f.mu.Unlock()
		time.Sleep(10 * time.Second)
		if g := f.catalog().Rollout("r1").GetGroups()[0]; g.GetPhase() != catalog.GroupRunning ||
			!strings.Contains(g.GetReason(), "frozen") {
			t.Errorf("%s %q", g.GetPhase(), g.GetReason())
		}
	})
}
