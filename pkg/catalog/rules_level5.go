package catalog

import catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

// level5Rules has the rules of feature levels 4 and 5, as release 0.3.0 applies them. Like level3Rules, they
// must never change.
//
// That release lacks the fields of level 6. If a restored catalog has such fields, it keeps them as unknown
// data. So these rules do not read, write or clear them.
type level5Rules struct{ currentRules }

// addStep stores a step without its reason.
func (l level5Rules) addStep(r *catalogv1.Rollout, s *catalogv1.RolloutStep) {
	s.Reason = ""
	l.currentRules.addStep(r, s)
}

func (level5Rules) setBlocker(*catalogv1.RolloutGroup, catalogv1.Obstacle) {}

// blocker derives the blocker of a group from the text of its reason.
func (level5Rules) blocker(g *catalogv1.RolloutGroup) catalogv1.Obstacle {
	return blockerFromText(g.Reason)
}
