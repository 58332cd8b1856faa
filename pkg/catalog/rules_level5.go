package catalog

import catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

// level5Rules has the rules of feature levels 4 and 5, as release 0.3.0 applies them. They must never change.
//
// That release does not know the fields of level 6, and keeps those that it finds in a restored catalog. So these
// rules do not read, write or clear them.
type level5Rules struct{ currentRules }

func (l level5Rules) addStep(r *catalogv1.Rollout, s *catalogv1.RolloutStep) {
	s.Reason = ""
	l.currentRules.addStep(r, s)
}

func (level5Rules) setBlocker(*catalogv1.RolloutGroup, catalogv1.Obstacle) {}

func (level5Rules) blocker(g *catalogv1.RolloutGroup) catalogv1.Obstacle {
	return blockerFromText(g.Reason)
}
