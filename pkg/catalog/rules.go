package catalog

import (
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// rules are the parts of a rollout's behaviour that have changed between feature levels. Today's rules are the
// methods of current, and each is explained beside the code that calls it. An older level embeds the next one
// and overrides what it did differently: see rules_level5.go, rules_level3.go and rules_level0.go.
//
// To change a rule that has been released, add it here, and move its old form into a new type for the old level.
type rules interface {
	// These changed at level 6.
	addStep(*catalogv1.Rollout, *catalogv1.RolloutStep) // and at level 4
	setBlocker(*catalogv1.RolloutGroup, catalogv1.Obstacle)
	blocker(*catalogv1.RolloutGroup) catalogv1.Obstacle

	// These changed at level 4.
	setCover(*catalogv1.RolloutItem, *catalogv1.Cover)
	isFollowUp(*catalogv1.Rollout, *catalogv1.RolloutItem) bool
	isForAllGroups(*state, *catalogv1.Rollout) bool

	// These changed at level 3: commands,
	start(e *edit, s *catalogv1.StartRollout, actor string) *Refusal
	steer(a *advancer, s *catalogv1.SteerRollout, actor string) *Refusal
	whyHeld(Ref, *catalogv1.Rollout) string
	// the way through the waves,
	conditionsOf(*catalogv1.Check) *catalogv1.Check
	hasException(w *catalogv1.RolloutWave, past string) bool
	updateWindowPhase(a *advancer, w *catalogv1.RolloutWave, open bool) bool
	addJoinedGroups(*edit, *catalogv1.Rollout, []*catalogv1.JoinedGroup)
	releaseToLateGroups(*advancer)
	// rollbacks,
	refuseRollback(*advancer) *Refusal
	setUndone(*catalogv1.Rollout, *catalogv1.Undone)
	rollBackGroups(*advancer) bool
	noteLateReturn(*advancer, *catalogv1.RolloutGroup) bool
	receivedAt(*catalogv1.RolloutReceipt) *timestamppb.Timestamp
	imageUsers(s *state, r *catalogv1.Rollout, repeated []*catalogv1.Rollout) map[int][]*catalogv1.Rollout
	// and layers.
	coveredBy(*catalogv1.RolloutItem) string
	reachedGroups(*edit, *catalogv1.Rollout) map[string]bool
	isUnsettled(*edit, *layer) bool
	canLeaveOut(*catalogv1.Record, *layer) bool
	isTopOfSeveral(rec *catalogv1.Record, i int) bool
	dropEnded(e *edit, r *catalogv1.Rollout, ended int)
}

// currentRules has the rules of feature.Latest.
type currentRules struct{}

// rulesOf is the only place that chooses the rules of rollouts by a feature level.
func rulesOf(level uint32) rules {
	switch {
	case level >= feature.TypedReasons:
		return currentRules{}
	case level >= feature.TypedRollouts:
		return level5Rules{}
	case level == feature.FlexibleRollouts:
		return level3Rules{}
	}
	return level0Rules{}
}

// groupRules returns the rules by which the state is read.
func (s *state) groupRules() rules { return rulesOf(s.groupLevel) }

// commandRules returns the rules by which the current command changes the state. A leader may have written the
// command just before the group's level rose. If rollouts have typed fields by now, the command must fill
// them, too.
func (m *Machine) commandRules() rules {
	if m.groupLevel >= feature.TypedRollouts {
		return m.groupRules()
	}
	return rulesOf(min(m.level, feature.TypedRollouts-1))
}
