package catalog_test

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// runWithObstacles runs a workload in which groups wait for budgets and freezes.
func runWithObstacles(seed uint64, level uint32) *catalog.Snapshot {
	w, m := newWorkload(seed), headquarters(level)
	for range 120 {
		cmd := w.next(m.Snapshot())
		for _, g := range cmd.Changes[0].GetObserveRollout().GetGroups() {
			g.Reason = "some reason"
			g.Obstacle = catalogv1.Obstacle_OBSTACLE_NONE
			if w.oneIn(4) {
				g.State, g.Reason = catalog.ObservedPending, "waits for a budget: office"
				g.Obstacle = catalogv1.Obstacle_OBSTACLE_BUDGET
			} else if g.State == catalog.ObservedFrozen {
				g.Obstacle = catalogv1.Obstacle_OBSTACLE_FREEZE
			}
		}
		m.Apply(cmd)
	}
	return m.Snapshot()
}

// TestLevel5_Replay: levels 4 and 5 give the same bytes as commit 64dd89a2, which knows no obstacles and computed
// the sum.
func TestLevel5_Replay(t *testing.T) {
	t.Parallel()
	sum := sha256.New()
	for seed := range uint64(20) {
		sum.Write(snapshotBytes(t, runWithObstacles(seed, 4+uint32(seed%2))))
	}
	if got := fmt.Sprintf("%x", sum.Sum(nil)); got != "9f66e63201cb12a6a2022e484d50c2e71bd333b5bafce70c1aca431a8b585fb1" {
		t.Errorf("an older member would have another state: the sum is %s", got)
	}
}

// TestTypedReasons_Long: level 6 decides as level 5 does, and its fields say what the texts say.
func TestTypedReasons_Long(t *testing.T) {
	t.Parallel()
	obstacles, reasons := map[catalogv1.Obstacle]int{}, 0
	seeds := uint64(20)
	if testing.Short() {
		seeds = 5
	}
	for seed := range seeds {
		old := runWithObstacles(seed, 5)
		for _, r := range runWithObstacles(seed, 6).Rollouts() {
			for i, g := range r.Groups {
				was := old.Rollout(r.Id).Groups[i]
				obstacles[g.Obstacle]++
				if g.Phase != was.Phase || g.Waited.AsDuration() != was.Waited.AsDuration() ||
					g.Reason != "" && g.Phase != catalog.GroupFailed && g.Obstacle != catalog.ObstacleOf(was) {
					t.Errorf("seed %d: %v, and at level 5: %v", seed, g, was)
				}
			}
			for i, s := range r.Steps {
				switch s.Kind {
				case catalogv1.RolloutStep_KIND_PAUSED, catalogv1.RolloutStep_KIND_FAILED, catalogv1.RolloutStep_KIND_ABORTED,
					catalogv1.RolloutStep_KIND_ROLLING_BACK, catalogv1.RolloutStep_KIND_ROLLED_BACK:
					reasons++
					if want := catalog.StepReason(old.Rollout(r.Id).Steps[i]); s.Reason != want {
						t.Errorf("seed %d: %v, want the reason %q", seed, s, want)
					}
				}
			}
		}
	}
	if reasons == 0 || obstacles[catalogv1.Obstacle_OBSTACLE_BUDGET] == 0 || obstacles[catalogv1.Obstacle_OBSTACLE_FREEZE] == 0 {
		t.Errorf("the workloads had %d reasons, and the obstacles %v", reasons, obstacles)
	}
}

// TestDeadline_Budget: the obstacle stops a deadline from level 6 on, and the text did before. A deadline stays
// stopped when the level rises.
func TestDeadline_Budget(t *testing.T) {
	t.Parallel()
	const budget, none = catalogv1.Obstacle_OBSTACLE_BUDGET, catalogv1.Obstacle_OBSTACLE_NONE
	for _, c := range []struct {
		levels, reason string
		obstacle       catalogv1.Obstacle
		stops          bool
	}{
		{"5 5", "waits for a budget: office", none, true},
		{"5 5", "other words", budget, false},
		{"5 6", "waits for a budget: office", budget, true},
		{"6 6", "other words", budget, true},
		{"6 6", "waits for a budget: office", none, false},
	} {
		s := newStage()
		s.must(t, "hq found e1", "hq level 5", "hq start r1 web:v=A one(hq/a;deadline=1h)")
		m := s.machine("hq")
		for level := range strings.FieldsSeq(c.levels) {
			s.must(t, "hq level "+level)
			s.apply(m, &catalogv1.Change{Kind: &catalogv1.Change_ObserveRollout{ObserveRollout: &catalogv1.ObserveRollout{
				Id: "r1", Seen: m.Snapshot().Rollout("r1").Version, Elapsed: durationpb.New(2 * time.Hour),
				Groups: []*catalogv1.ObservedGroup{
					{Group: "hq/a", State: catalog.ObservedPending, Reason: c.reason, Obstacle: c.obstacle}}}}})
		}
		if g := m.Snapshot().Rollout("r1").Groups[0]; (g.Phase != catalog.GroupFailed) != c.stops {
			t.Errorf("%+v: %v", c, g)
		}
	}
}

func TestRolloutOfPublisher(t *testing.T) {
	for publisher, want := range map[string]string{
		catalog.RolloutPublisher("r1"): "r1", "rollout/r2": "r2", "user/rollout/r1": "", "": "",
	} {
		if got := catalog.RolloutOfPublisher(publisher); got != want {
			t.Errorf("%q names the rollout %q", publisher, got)
		}
	}
}
