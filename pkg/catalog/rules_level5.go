package catalog

import catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

// level5Rules has the rules of feature levels 4 and 5, as version 0.3.0 applies them. They must never change,
// since members that run that version must compute the same state.
//
// That version lacks the fields of level 6: the reason of a step in a rollout's history, and the blocker of a
// group. If a restored catalog has such fields, it keeps them as unknown data. So these rules do not read,
// write or clear them.
type level5Rules struct{ currentRules }

// addStep stores a step without its reason.
func (l level5Rules) addStep(r *catalogv1.Rollout, s *catalogv1.RolloutStep) {
	s.Reason = ""
	l.currentRules.addStep(r, s)
}

func (level5Rules) setBlocker(*catalogv1.RolloutGroup, catalogv1.Obstacle) {}

// blocker returns what keeps the rollout from changing a group, such as a freeze. It derives that from the
// text of the group's reason.
func (level5Rules) blocker(g *catalogv1.RolloutGroup) catalogv1.Obstacle {
	return blockerFromText(g.Reason)
}
