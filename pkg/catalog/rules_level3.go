package catalog

import catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

// level3Rules has the rules of feature level 3, as release 0.2.0 applies them. They must never change, since
// members that run that release must compute the same state, and old entries of the log are applied again
// after a restart.
//
// That release lacks the typed fields of level 4, so these rules neither write nor read them.
type level3Rules struct{ level5Rules }

// addStep stores a step without its kind and the other typed fields.
func (l level3Rules) addStep(r *catalogv1.Rollout, s *catalogv1.RolloutStep) {
	l.level5Rules.addStep(r, &catalogv1.RolloutStep{At: s.At, Actor: s.Actor, Text: s.Text})
}

func (level3Rules) setCover(*catalogv1.RolloutItem, *catalogv1.Cover) {}

// isFollowUp derives the kind of the cover from the texts of the rollout's steps.
func (level3Rules) isFollowUp(r *catalogv1.Rollout, it *catalogv1.RolloutItem) bool {
	return coverFromSteps(r, it).GetKind() == catalogv1.Cover_KIND_FOLLOW_UP
}

// isForAllGroups ignores whether a policy requires an approval.
func (level3Rules) isForAllGroups(_ *state, r *catalogv1.Rollout) bool {
	return r.GetPlan().GetAllGroups()
}
