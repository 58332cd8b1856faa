package catalog

import (
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// rules contains the parts of a rollout's behaviour that have changed between feature levels. All members of a
// group must compute the same state, so a group applies the old rules until all its members support the new
// ones.
//
// Today's rules are the methods of currentRules. Each is defined and explained beside the code that calls it.
// The type for an older level embeds the type for the next level, and overrides the rules that were different:
// see rules_level5.go, rules_level3.go and rules_level0.go.
//
// To change a rule that has been released, add it here, and move its old form into a new type for the old
// level.
type rules interface {
	// These rules changed at level 6. addStep also changed at level 4.
	addStep(*catalogv1.Rollout, *catalogv1.RolloutStep)
	setBlocker(*catalogv1.RolloutGroup, catalogv1.Obstacle)
	blocker(*catalogv1.RolloutGroup) catalogv1.Obstacle

	// These rules changed at level 4.
	setCover(*catalogv1.RolloutItem, *catalogv1.Cover)
	isFollowUp(*catalogv1.Rollout, *catalogv1.RolloutItem) bool
	isForAllGroups(*state, *catalogv1.Rollout) bool

	// All remaining rules changed at level 3. These concern the commands.
	start(e *edit, s *catalogv1.StartRollout, actor string) *Refusal
	steer(a *advancer, s *catalogv1.SteerRollout, actor string) *Refusal
	whyHeld(Ref, *catalogv1.Rollout) string

	// These concern the progress through the waves.
	conditionsOf(*catalogv1.Check) *catalogv1.Check
	hasException(w *catalogv1.RolloutWave, past string) bool
	updateWindowPhase(a *advancer, w *catalogv1.RolloutWave, open bool) bool
	addJoinedGroups(*edit, *catalogv1.Rollout, []*catalogv1.JoinedGroup)
	releaseToLateGroups(*advancer)

	// These concern rollbacks.
	refuseRollback(*advancer) *Refusal
	setUndone(*catalogv1.Rollout, *catalogv1.Undone)
	rollBackGroups(*advancer) bool
	noteLateReturn(*advancer, *catalogv1.RolloutGroup) bool
	receivedAt(*catalogv1.RolloutReceipt) *timestamppb.Timestamp
	imageUsers(s *state, r *catalogv1.Rollout, repeated []*catalogv1.Rollout) map[int][]*catalogv1.Rollout

	// These concern the layers of records.
	coveredBy(*catalogv1.RolloutItem) string
	reachedGroups(*edit, *catalogv1.Rollout) map[string]bool
	isUnsettled(*edit, *layer) bool
	canLeaveOut(*catalogv1.Record, *layer) bool
	isTopOfSeveral(rec *catalogv1.Record, i int) bool
	dropEnded(e *edit, r *catalogv1.Rollout, ended int)
}

// currentRules has the rules of feature.Latest.
type currentRules struct{}

// rulesOf returns the rules of rollouts for a feature level. No other code chooses among the implementations.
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

// groupRules returns the rules of the group's feature level. They determine how the stored state is
// interpreted.
func (s *state) groupRules() rules { return rulesOf(s.groupLevel) }

// commandRules returns the rules by which the current command changes the state. A command carries the feature
// level at which its leader wrote it (m.level). That may differ from the group's level, which can rise just
// afterwards.
//
// From feature.TypedRollouts on, rollouts store facts in typed fields that earlier levels had only in texts.
// So there are two cases:
//
//   - The group has reached that level. Every command must fill the typed fields, so it uses the group's rules.
//   - The group is below that level. No command may fill them, so it uses the rules of its own level, but at
//     most those of the level before feature.TypedRollouts.
func (m *Machine) commandRules() rules {
	if m.groupLevel >= feature.TypedRollouts {
		return m.groupRules()
	}
	return rulesOf(min(m.level, feature.TypedRollouts-1))
}
