package rollout

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
)

func promoteAgain() causes.Advice { return causes.Advice{Fix: sentence.Value("AGAIN"), Promotes: true} }

// TestMissed: a group that will not get the newest release of a record learns why, and how it gets one. Nobody is told to
// promote an image that a gate refused, or to roll back what is final.
func TestMissed(t *testing.T) {
	t.Parallel()
	raw := &catalogv1.Record{Repository: "prod/web", Tag: "live", Releases: []*catalogv1.Release{{Rollout: "r1"}}}
	rollout := func(phase, group string, change func(*catalogv1.Rollout)) *catalogv1.Rollout {
		r := &catalogv1.Rollout{Id: "r1", Phase: phase, Plan: &catalogv1.Plan{Waves: []*catalogv1.Wave{{Name: "all", Groups: []string{"hq/gd"}}}},
			Waves: []*catalogv1.RolloutWave{{Name: "all"}}, Groups: []*catalogv1.RolloutGroup{{Group: "hq/gd", Phase: group, Reason: "full"}}}
		if change != nil {
			change(r)
		}
		return r
	}
	refused := func(r *catalogv1.Rollout) {
		r.Waves[0].Gates = []*catalogv1.RolloutGate{{Result: catalog.GateFailed}}
	}
	snap := catalog.New().Snapshot()
	for _, tc := range []struct {
		name string
		r    *catalogv1.Rollout
		want string // summary | fix
	}{
		{"its turn comes", rollout(catalog.RolloutRunning, catalog.GroupStaged, nil), "|"},
		{"it joined after the success", rollout(catalog.RolloutSucceeded, catalog.GroupSucceeded, func(r *catalogv1.Rollout) {
			r.Groups[0].Group, r.Plan.Waves[0].Groups, r.Plan.Waves[0].Patterns = "hq/hn", []string{"hq/hn"}, []string{"**"}
		}), "|"},
		{"skipped", rollout(catalog.RolloutRunning, catalog.GroupSkipped, nil), "rollout r1 left out its group: full; its content is there|run fanoutctl rollout retry r1 hq/gd"},
		{"failed, and it is over", rollout(catalog.RolloutSucceeded, catalog.GroupFailed, nil), "rollout r1 left out its group: full; its content is there|AGAIN"},
		{"skipped, and a gate refused it", rollout(catalog.RolloutFailed, catalog.GroupSkipped, refused), "its newest image was refused by a gate of wave all|push a fixed image and promote that, or run fanoutctl rollout rollback r1"},
		{"it is back, and others are not", rollout(catalog.RolloutRollingBack, catalog.GroupRolledBack, func(r *catalogv1.Rollout) {
			r.Undone = &catalogv1.Undone{By: "ann", Reason: "slow"}
		}), "its newest image was rolled back by ann (slow)|push a fixed image and promote that"},
		{"ended before", rollout(catalog.RolloutAborted, catalog.GroupStaged, nil), "rollout r1, which is aborted, ended before it got there; its content is there|AGAIN, or run fanoutctl rollout rollback r1"},
		{"ended before, and it is final", rollout(catalog.RolloutAborted, catalog.GroupStaged, func(r *catalogv1.Rollout) { r.Settled = true }),
			"rollout r1, which is aborted, ended before it got there; its content is there|AGAIN"},
		{"ended long ago", nil, "rollout r1 ended before it got there; its content is there|AGAIN"},
	} {
		here, got := ExplainMissed(snap, raw, tc.r, "hq/gd", nil, promoteAgain)
		if got.GetSummary()+"|"+got.GetMend() != tc.want || (got == nil) != (here == "") || here != "" && !strings.HasSuffix(here, "; its content is here") {
			t.Errorf("%s: %s\n%v", tc.name, here, got)
		}
		// If another rollout went back with the image, only the advice to promote it is replaced.
		back := &catalogv1.Rollout{Phase: catalog.RolloutRolledBack, Undone: &catalogv1.Undone{By: "bob"}}
		if after := causes.HeldFor(got, catalog.RefOf(raw), back); (after != got) != strings.Contains(tc.want, "AGAIN") {
			t.Errorf("%s, after a rollback: %v", tc.name, after)
		}
	}
}

// TestMissed_BehindAHotfix: a hotfix of one ref of a release waits for approval. A group that joins learns for the other ref that it
// waits for the hotfix, before and after the rollouts have the group, but not while its wave of the release has not come.
func TestMissed_BehindAHotfix(t *testing.T) {
	t.Parallel()
	for wave, want := range map[string]string{"**": "waits for rollout r2, which took over a part of rollout r1; its content is here", "hq/none": ""} {
		t.Run(wave, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				f := fakes(t, "hq", "hq/gd", "hq/hn")
				defer func() { f.stop() }()
				f.raise()
				f.release("r1", map[catalog.Ref]string{web: digestNew, db: digestNew},
					&catalogv1.Wave{Name: "first", Groups: []string{"hq", "hq/gd"}, Patterns: []string{wave}, Soak: durationpb.New(time.Hour)},
					&catalogv1.Wave{Name: "rest", Groups: []string{"hq/hn"}, Patterns: []string{"**"}})
				f.await(catalog.RolloutSoaking, time.Minute, "hq", "hq/gd")
				f.release("r2", map[catalog.Ref]string{web: "sha256:" + strings.Repeat("3", 64)},
					&catalogv1.Wave{Name: "all", Groups: []string{"hq", "hq/gd"}, Patterns: []string{"**"}, Before: []*catalogv1.Gate{approval()}})
				for range 20 {
					snap := f.catalog()
					rec, _ := snap.Get(db)
					here, why := ExplainMissed(snap, rec, snap.Rollout("r1"), "hq/new", nil, promoteAgain)
					if here != want || want != "" && !strings.Contains(why.GetSummary(), "is awaiting-approval") {
						t.Fatalf("%q, %v\n%s", here, why, rolloutText(snap.Rollout("r1")))
					}
					f.follow("hq", "hq/gd", "hq/new")
					time.Sleep(time.Second)
				}
				if len(f.catalog().Rollout("r1").GetGroups()) != 4 {
					t.Error("the group has not joined")
				}
			})
		})
	}
}
