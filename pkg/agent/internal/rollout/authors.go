package rollout

import (
	"context"
	"fmt"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A rollout moves tags for days on behalf of the people who started and approved it. If one of them loses the
// right to do so, the rollout pauses. A person who has that right and resumes the rollout takes their place.

// Action returns the access action that applies a verb to the repositories of a rollout's items.
func Action(verb access.Verb, items []*catalogv1.RolloutItem) access.Action {
	a := access.Action{Verb: verb}
	for _, it := range items {
		a.Repositories = append(a.Repositories, it.GetRepository())
	}
	return a
}

// movesForward reports whether a rollout has not ended and is not being rolled back. It may be paused.
func movesForward(r *catalogv1.Rollout) bool {
	return !catalog.Ended(r) && r.GetPhase() != catalog.RolloutRollingBack &&
		r.GetResumePhase() != catalog.RolloutRollingBack
}

// whyRightLost returns why a person no longer has the right to start or to approve a rollout. verb is that
// right, actedAt is when the person used it, and hq is the path of headquarters.
//
// It returns "" if the person still has the right, or has a successor. A successor meets all of these
// conditions:
//
//   - They have resumed the rollout after the person lost the right.
//   - They have the right themselves.
//   - If they replace an approver, the access rules let them approve the work of whoever started the rollout.
func whyRightLost(
	rules *catalogv1.Access, hq string, r *catalogv1.Rollout, verb access.Verb, person string, actedAt time.Time,
) string {
	action := Action(verb, r.GetItems())
	action.Group = hq
	why := guard.AuthorOf(rules, person, actedAt).WhyUnauthorized(rules, hq, action)
	if why == "" {
		return ""
	}

	// Look for somebody who has taken the person's place.
	for _, resume := range resumesAfterLoss(rules, r, person, actedAt) {
		successor := guard.AuthorOf(rules, resume.GetActor(), resume.GetAt().AsTime())
		if successor.WhyUnauthorized(rules, hq, action) != "" {
			continue
		}
		if verb != access.Approve || access.MayApprove(rules, successor.Person, r.GetActor()) == nil {
			return ""
		}
	}
	return why
}

// resumesAfterLoss returns the steps in a rollout's history that resumed it after a person lost the right that
// they had used at actedAt. The time of the loss is not stored. But a step certainly came later if it follows a
// pause for that loss, or the last change of the access rules.
func resumesAfterLoss(
	rules *catalogv1.Access, r *catalogv1.Rollout, person string, actedAt time.Time,
) (resumes []*catalogv1.RolloutStep) {
	pausedForLoss := false
	for _, stored := range r.GetSteps() {
		step := catalog.TypedStep(stored) // Older versions stored only the text of a step, without its kind.
		if step.GetLostRight() == person {
			pausedForLoss = true
		}

		kind := step.GetKind()
		isResume := kind == catalogv1.RolloutStep_KIND_RESUMED || kind == catalogv1.RolloutStep_KIND_CONTINUED
		stepAt := step.GetAt().AsTime()
		if !isResume || stepAt.Before(actedAt) {
			continue
		}
		if pausedForLoss || stepAt.After(rules.GetChangedAt().AsTime()) {
			resumes = append(resumes, step)
		}
	}
	return resumes
}

// LostApproval returns why the last approval of a rollout is no longer valid. It returns "" if the approval is
// valid, or if none is needed.
func LostApproval(rules *catalogv1.Access, hq string, r *catalogv1.Rollout) string {
	_, why := lostApprover(rules, hq, r)
	return why
}

// lostApprover is like LostApproval, but also returns the person who approved.
func lostApprover(rules *catalogv1.Access, hq string, r *catalogv1.Rollout) (person, why string) {
	// Find the last approval gate that the rollout has reached. The rollout has the state of each gate, and
	// the plan has its kind.
	var last *catalogv1.RolloutGate
	for i, wave := range r.GetWaves() {
		plan := r.GetPlan().GetWaves()[i]
		for _, gate := range wave.GetGates() {
			if plannedGate(plan, gate).GetApproval() != nil {
				last = gate
			}
		}
	}

	// There is no approval to lose if the rollout has had no approval gate, or if it is waiting for a new
	// approval.
	if last.GetResult() != catalog.GatePassed || !movesForward(r) {
		return "", ""
	}

	why = whyRightLost(rules, hq, r, access.Approve, last.GetBy(), last.GetAt().AsTime())
	if why == "" {
		return "", ""
	}
	return last.GetBy(), fmt.Sprintf("%s, who approved it, %s; it needs a new approval: fanoutctl rollout approve %s",
		last.GetBy(), why, r.GetId())
}

// lostStarter returns the person who started a rollout, and why they no longer may. Both are empty if they still
// may, or have a successor.
func lostStarter(rules *catalogv1.Access, hq string, r *catalogv1.Rollout) (person, why string) {
	person = r.GetActor()
	why = whyRightLost(rules, hq, r, access.Publish, person, r.GetStarted().AsTime())
	if why == "" {
		return "", ""
	}
	return person, fmt.Sprintf("%s, who started it, %s; check the release, then resume it or roll it back", person, why)
}

// pauseIfUnauthorized pauses a rollout if the person who started or approved it has lost the right to do so.
// mustPause is true even if proposing the pause has failed.
func (c *Controller) pauseIfUnauthorized(
	ctx context.Context, rules *catalogv1.Access, r *catalogv1.Rollout,
) (mustPause bool) {
	if !movesForward(r) || r.GetPhase() == catalog.RolloutPaused {
		return false
	}

	person, reason := lostApprover(rules, c.Group, r)
	if reason == "" {
		person, reason = lostStarter(rules, c.Group, r)
	}
	if reason == "" {
		return false
	}

	err := c.Propose(ctx, &catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{SteerRollout: &catalogv1.SteerRollout{
		Id:        r.GetId(),
		Verb:      catalog.SteerPause,
		Reason:    phrase.PrintableLine(reason, maxGroupReason),
		LostRight: person,
	}}})
	if err != nil && ctx.Err() == nil {
		c.Logger.Warn("can't pause a rollout; retrying every second", "rollout", r.GetId(), "error", err)
	}
	return true
}
