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

// A rollout moves tags for days in the name of the people who started and approved it. If one of them loses the right
// to do so, it pauses. Somebody who has that right and resumes it takes their place.

// Action returns an action on the repositories of a rollout.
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

// lost returns why the person who started or approved a rollout at some time no longer has that right. It returns ""
// if the person still has it, or if somebody who has it resumed the rollout since.
func lost(t *catalogv1.Access, hq string, r *catalogv1.Rollout, verb access.Verb, by string, at time.Time) string {
	action := Action(verb, r.GetItems())
	action.Group = hq
	why := guard.AuthorOf(t, by, at).Lost(t, hq, action)
	if why == "" {
		return ""
	}
	paused := false // for this person
	for _, s := range r.GetSteps() {
		s = catalog.TypedStep(s)
		paused = paused || s.GetLostRight() == by
		resumed := s.GetKind() == catalogv1.RolloutStep_KIND_RESUMED || s.GetKind() == catalogv1.RolloutStep_KIND_CONTINUED
		when := s.GetAt().AsTime()
		if !resumed || when.Before(at) || !paused && !when.After(t.GetChangedAt().AsTime()) {
			continue // a resume counts only after the loss
		}
		next := guard.AuthorOf(t, s.GetActor(), when)
		if next.Lost(t, hq, action) == "" &&
			(verb != access.Approve || access.MayApprove(t, next.Person, r.GetActor()) == nil) {
			return ""
		}
	}
	return why
}

// LostApproval returns why the last approval of a rollout no longer counts; "" if it does, or if none is needed.
func LostApproval(t *catalogv1.Access, hq string, r *catalogv1.Rollout) string {
	_, why := lostApprover(t, hq, r)
	return why
}

// lostApprover is LostApproval, and also returns the person who approved.
func lostApprover(t *catalogv1.Access, hq string, r *catalogv1.Rollout) (person, why string) {
	var last *catalogv1.RolloutGate
	for i, w := range r.GetWaves() {
		plan := r.GetPlan().GetWaves()[i]
		for _, g := range w.GetGates() {
			gates := plan.GetBefore()
			if g.GetAfter() {
				gates = plan.GetAfter()
			}
			if gates[g.GetIndex()].GetApproval() != nil {
				last = g
			}
		}
	}
	if last.GetResult() != catalog.GatePassed || !movesForward(r) { // or the next approval is being asked for
		return "", ""
	}
	if why := lost(t, hq, r, access.Approve, last.GetBy(), last.GetAt().AsTime()); why != "" {
		return last.GetBy(), fmt.Sprintf("%s, who approved it, %s; it needs a new approval: fanoutctl rollout approve %s",
			last.GetBy(), why, r.GetId())
	}
	return "", ""
}

// pauseWithoutAuthor pauses a rollout if nobody is responsible for it any more, and reports whether that is the case.
func (c *Controller) pauseWithoutAuthor(ctx context.Context, t *catalogv1.Access, r *catalogv1.Rollout) bool {
	if !movesForward(r) || r.GetPhase() == catalog.RolloutPaused {
		return false
	}
	person, reason := lostApprover(t, c.Group, r)
	if why := lost(t, c.Group, r, access.Publish, r.GetActor(), r.GetStarted().AsTime()); reason == "" && why != "" {
		person = r.GetActor()
		reason = fmt.Sprintf("%s, who started it, %s; check the release, then resume it or roll it back",
			r.GetActor(), why)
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
