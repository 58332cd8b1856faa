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
// Levels share an implementation if no rule changed between them.
func rulesOf(level uint32) rules {
	switch {
	case level >= feature.TypedReasons: // Level 6 and later.
		return currentRules{}
	case level >= feature.TypedRollouts: // Levels 4 and 5.
		return level5Rules{}
	case level == feature.FlexibleRollouts: // Level 3.
		return level3Rules{}
	}
	return level0Rules{} // Levels 0 to 2.
}

// groupRules returns the rules of the group's feature level. They determine how the stored state is
// interpreted.
func (s *state) groupRules() rules { return rulesOf(s.groupLevel) }

// commandRules returns the rules by which the current command changes the state.
//
// Two levels matter. m.groupLevel is the level that the group has reached. m.level is the level at which the
// leader wrote the command. They may differ, since the group's level can rise just after the command.
func (m *Machine) commandRules() rules {
	// From feature.TypedRollouts on, rollouts store facts in typed fields that earlier levels had only in texts.
	// Once the group has that level, every command must fill these fields, even one from an earlier level.
	if m.groupLevel >= feature.TypedRollouts {
		return m.groupRules()
	}

	// Until then, no command may fill them, even one from a later level.
	const lastUntypedLevel = feature.TypedRollouts - 1
	return rulesOf(min(m.level, lastUntypedLevel))
}
