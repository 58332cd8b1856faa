package rollout

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// raise raises the feature level to the newest.
func (f *fakeFabric) raise() {
	f.t.Helper()
	f.level = catalog.FeatureLevel
	f.must(&catalogv1.Change{Kind: &catalogv1.Change_SetLevel{SetLevel: &catalogv1.SetLevel{Level: catalog.FeatureLevel}}})
}

// TestRollouts_Joined: a group that joins during a rollout gets the release with its wave, and one that joins after the
// success gets it soon. Neither stays on the old release.
func TestRollouts_Joined(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := fakes(t, "hq", "hq/gd")
		defer func() { f.stop() }()
		f.raise()
		f.start(
			&catalogv1.Wave{Name: "a", Groups: []string{"hq"}, Patterns: []string{"hq"}, Soak: durationpb.New(time.Hour)},
			&catalogv1.Wave{Name: "b", Groups: []string{"hq/gd"}, Patterns: []string{"**"}},
		)
		f.await(catalog.RolloutSoaking, time.Minute, "hq", "hq/gd")
		f.follow("hq/new")
		time.Sleep(10 * time.Second)
		if f.shownAt("hq/new") != digestOld {
			t.Error("a group that joined got the release before its wave")
		}
		f.await(catalog.RolloutSucceeded, 2*time.Hour, "hq", "hq/gd", "hq/new")
		if f.shownAt("hq/new") != digestNew {
			t.Error("the rollout succeeded without the group that joined")
		}
		time.Sleep(time.Hour)
		f.follow("hq/late")
		time.Sleep(2 * joinCheckInterval)
		f.follow("hq/late")
		time.Sleep(2 * joinCheckInterval)
		r := f.catalog().Rollout("r1")
		if last := r.GetGroups()[3]; f.shownAt("hq/late") != digestNew || r.GetPhase() != catalog.RolloutSucceeded ||
			last.GetGroup() != "hq/late" && last.GetGroup() != "hq/new" || last.GetPhase() != catalog.GroupSucceeded {
			t.Errorf("after the success:\n%s", rolloutText(r))
		}
	})
}

// TestRollouts_RollbackAtOnce: a registry that hangs keeps no other group on a bad release, whatever the plan says about
// waves and maxConcurrent.
func TestRollouts_RollbackAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := fakes(t, "hq", "hq/gd", "hq/hn")
		defer func() { f.stop() }()
		f.raise()
		f.start(
			&catalogv1.Wave{Name: "a", Groups: []string{"hq", "hq/gd"}, MaxConcurrent: 1},
			&catalogv1.Wave{Name: "b", Groups: []string{"hq/hn"}, Deadline: durationpb.New(time.Hour)},
		)
		f.await(catalog.RolloutSucceeded, time.Minute, "hq", "hq/gd", "hq/hn")
		f.site("hq/hn", "syncing", &treev1.PendingRef{State: "delivering"})
		f.steer(catalog.SteerRollback, "")
		for _, g := range []string{"hq", "hq/gd", "hq/hn"} {
			if f.shownAt(g) != digestOld {
				t.Errorf("%s is not told to go back", g)
			}
		}
		f.await(catalog.RolloutRolledBack, 2*time.Hour, "hq", "hq/gd")
	})
}

// db is a ref that is released together with web.
var db = catalog.Ref{Repository: web.Repository, Tag: "db"}

// release starts a rollout of some images, which takes them over from running ones.
func (f *fakeFabric) release(id string, images map[catalog.Ref]string, waves ...*catalogv1.Wave) {
	f.t.Helper()
	r := &catalogv1.Rollout{Id: id, Plan: &catalogv1.Plan{Timezone: "UTC", AllGroups: true, Waves: waves}}
	for _, w := range waves {
		w.MaxConcurrent, w.OnFailure, w.OnOffline = 10, catalog.OnFailurePause, catalog.OnOfflineWait
	}
	for ref, digest := range images {
		r.Items = append(r.Items, &catalogv1.RolloutItem{Repository: ref.Repository, Tag: ref.Tag, SourceRepository: ref.Repository,
			Target: &catalogv1.Descriptor{Digest: digest, MediaType: "m", Size: 1}})
	}
	f.must(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: r, Supersede: true,
		Others: catalog.OthersFinish}}})
}

// TestRollouts_JoinedBelowAHotfix: a group joins while a release and a hotfix of one of its refs are on their way: the release still
// soaks and the hotfix has succeeded, or the release has succeeded and the hotfix soaks at headquarters. The group never gets the
// image that the hotfix replaces.
func TestRollouts_JoinedBelowAHotfix(t *testing.T) {
	t.Parallel()
	fix := "sha256:" + strings.Repeat("3", 64)
	for name, tc := range map[string]struct{ release, hotfix time.Duration }{
		"the hotfix has succeeded":  {time.Hour, 0},
		"the release has succeeded": {5 * time.Minute, 20 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				f := fakes(t, "hq", "hq/gd")
				defer func() { f.stop() }()
				f.raise()
				f.release("r1", map[catalog.Ref]string{web: digestNew, db: digestNew},
					&catalogv1.Wave{Name: "all", Groups: []string{"hq", "hq/gd"}, Patterns: []string{"**"}, Soak: durationpb.New(tc.release)})
				f.await(catalog.RolloutSoaking, time.Minute, "hq", "hq/gd")
				f.release("r2", map[catalog.Ref]string{web: fix},
					&catalogv1.Wave{Name: "first", Groups: []string{"hq"}, Patterns: []string{"hq"}, Soak: durationpb.New(tc.hotfix)},
					&catalogv1.Wave{Name: "all", Groups: []string{"hq/gd"}, Patterns: []string{"**"}})
				ended := func() bool {
					return catalog.Ended(f.catalog().Rollout("r1")) || catalog.Ended(f.catalog().Rollout("r2"))
				}
				for range 600 {
					if ended() {
						break
					}
					f.follow("hq", "hq/gd")
					time.Sleep(time.Second)
				}
				if !ended() {
					t.Fatalf("neither has ended:\n%s\n%s", rolloutText(f.catalog().Rollout("r1")), rolloutText(f.catalog().Rollout("r2")))
				}
				for begin := time.Now(); time.Since(begin) < tc.hotfix+20*time.Second; time.Sleep(500 * time.Millisecond) {
					f.follow("hq", "hq/gd", "hq/new")
					if f.shownAt("hq/new") == digestNew {
						t.Fatalf("after %v, a group that joined got the image that the hotfix replaces", time.Since(begin))
					}
				}
				rec, _ := f.catalog().Get(db)
				if f.shownAt("hq/new") != fix || catalog.ShownBy(rec, "hq/new") != digestNew {
					t.Errorf("a group that joined shows %s and %s", f.shownAt("hq/new"), catalog.ShownBy(rec, "hq/new"))
				}
			})
		})
	}
}

// TestRollouts_JoinedWithoutApproval: a release that only headquarters had, as an older version stored it, reaches a
// group that joins only if it was approved or needs no approval.
func TestRollouts_JoinedWithoutApproval(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		policy string
		before []*catalogv1.Gate
		want   string
	}{{"", nil, digestNew}, {catalog.ApprovalRequired, nil, digestOld}, {catalog.ApprovalRequired, []*catalogv1.Gate{approval()}, digestNew}} {
		synctest.Test(t, func(t *testing.T) {
			f := fakes(t, "hq")
			defer func() { f.stop() }()
			f.raise()
			f.must(&catalogv1.Change{Kind: &catalogv1.Change_SetPolicies{SetPolicies: &catalogv1.SetPolicies{Policies: []*catalogv1.Policy{
				{Name: "releases", Repositories: []string{"prod/**"}, Delivery: catalog.DeliveryStaged, Approval: c.policy}}}}})
			f.start(&catalogv1.Wave{Name: "try", Groups: []string{"hq"}, Patterns: []string{"hq"}, Before: c.before})
			if c.before != nil {
				f.steer(catalog.SteerApprove, "")
			}
			r := f.await(catalog.RolloutSucceeded, time.Minute, "hq")
			f.follow("hq/gd")
			time.Sleep(3 * joinCheckInterval)
			if got := f.shownAt("hq/gd"); got != c.want || LeavesOut(f.catalog(), r, "hq/gd", nil) != (got == digestOld) {
				t.Errorf("policy %q, %d approvals: the province shows %s", c.policy, len(c.before), got)
			}
		})
	}
}

// TestRollouts_JoinedDuringTheNextRelease: a group that joins while a canary tests the next release gets the last one
// that succeeded. It keeps that after a rollback, and otherwise follows with its wave.
func TestRollouts_JoinedDuringTheNextRelease(t *testing.T) {
	t.Parallel()
	stable, next := "sha256:"+strings.Repeat("3", 64), "sha256:"+strings.Repeat("4", 64)
	for _, tc := range []struct{ before, after, want string }{
		{catalog.SteerPause, catalog.SteerResume, next},
		{catalog.SteerPause, catalog.SteerRollback, stable},
		{"", "", next},
		{"", catalog.SteerRollback, stable},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := fakes(t, "hq", "hq/gd")
			defer func() { f.stop() }()
			f.raise()
			groups := []string{"hq", "hq/gd"}
			pass := func(d time.Duration) {
				for range d / time.Second {
					f.follow(groups...)
					time.Sleep(time.Second)
				}
			}
			steer := func(verb string) {
				if verb != "" {
					f.must(&catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{SteerRollout: &catalogv1.SteerRollout{Id: "r3", Verb: verb}}})
				}
			}
			release := func(id, digest string, soak time.Duration) {
				f.release(id, map[catalog.Ref]string{web: digest},
					&catalogv1.Wave{Name: "canary", Groups: []string{"hq"}, Patterns: []string{"hq"}, Soak: durationpb.New(soak)},
					&catalogv1.Wave{Name: "all", Groups: []string{"hq/gd"}, Patterns: []string{"**"}})
				pass(20 * time.Second)
			}
			release("r1", digestNew, 0)
			release("r2", stable, 0)
			release("r3", next, 2*time.Minute)
			steer(tc.before)
			groups = append(groups, "hq/new")
			pass(3 * joinCheckInterval)
			if got := f.shownAt("hq/new"); got != stable {
				t.Errorf("%+v: before its wave, the new group shows %s", tc, got)
			}
			steer(tc.after)
			pass(3 * time.Minute)
			if got, r := f.shownAt("hq/new"), f.catalog().Rollout("r3"); got != tc.want || !catalog.Ended(r) {
				t.Errorf("%+v: at the end, the new group shows %s:\n%s", tc, got, rolloutText(r))
			}
		})
	}
}
