package catalog

import catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

// level3Rules has the rules of feature level 3, as version 0.2.0 applies them. They must never change, since
// members that run that version must compute the same state, and old entries of the log are applied again
// after a restart.
//
// Level 4 added typed fields for facts that were only in the texts of a rollout's steps (its history). Version
// 0.2.0 lacks these fields, so these rules neither write nor read them.
type level3Rules struct{ level5Rules }

// addStep stores a step without its kind and the other typed fields.
func (l level3Rules) addStep(r *catalogv1.Rollout, s *catalogv1.RolloutStep) {
	l.level5Rules.addStep(r, &catalogv1.RolloutStep{At: s.At, Actor: s.Actor, Text: s.Text})
}

// setCover does not store why a later rollout controls an item's ref, since that is one of the typed fields.
func (level3Rules) setCover(*catalogv1.RolloutItem, *catalogv1.Cover) {}

// isFollowUp reports whether another rollout changed an item's ref after r had ended. It derives that from the
// texts of r's steps.
func (level3Rules) isFollowUp(r *catalogv1.Rollout, it *catalogv1.RolloutItem) bool {
	return coverFromSteps(r, it).GetKind() == catalogv1.Cover_KIND_FOLLOW_UP
}

// isForAllGroups ignores whether a policy requires an approval.
func (level3Rules) isForAllGroups(_ *state, r *catalogv1.Rollout) bool {
	return r.GetPlan().GetAllGroups()
}
