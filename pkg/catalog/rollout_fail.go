package catalog

import (
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// This file decides when a group or a wave has failed, and what the rollout does then.

// failOverdue fails the groups of the open wave that have missed their deadline, and reports whether there
// were any. It does nothing in a paused rollback.
func (a *advancer) failOverdue() (failedAny bool) {
	hasOpenWave := int(a.rollout.Wave) < len(a.rollout.Waves) && a.rollout.Waves[a.rollout.Wave].Opened != nil
	if !hasOpenWave || a.rollout.ResumePhase == RolloutRollingBack {
		return false
	}
	limit := a.rollout.Plan.Waves[a.rollout.Wave].Deadline.AsDuration()
	if limit <= 0 {
		return false // The wave has no deadline.
	}

	for group := range a.groupsOf(a.rollout.Wave) {
		if a.deadlineAppliesTo(group) && group.Waited.AsDuration() >= limit {
			reason := a.overdueReason(group, limit)
			a.failGroup(group, storedtext.Colon(reason, storedtext.Of(group)))
			failedAny = true
		}
	}
	return failedAny
}

// deadlineAppliesTo reports whether a group of the open wave can miss its deadline now.
func (a *advancer) deadlineAppliesTo(group *catalogv1.RolloutGroup) bool {
	switch group.Phase {
	case GroupRunning:
		return true
	case GroupStaging:
		// The wait for content does not count during a pause, or while another rollout must reach the group first.
		return a.rollout.Phase != RolloutPaused && a.waitsFor[group.Group] == ""
	}
	return false
}

// overdueReason describes what a group that is staging or running has not achieved within its deadline.
func (a *advancer) overdueReason(group *catalogv1.RolloutGroup, limit time.Duration) *storedtext.Text {
	if group.Phase == GroupStaging {
		if a.isAway(group) {
			return storedtext.New("overdue-away", "could not be given the release within %s", limit)
		}
		return storedtext.New("overdue-content", "content not there within %s", limit)
	}

	hasConfirmedRelease := len(group.Receipts) > 0
	if running.AwaitsHealth(a.rollout, group) && hasConfirmedRelease {
		return storedtext.New("running-overdue", "not healthy within %s", limit)
	}
	return storedtext.New("overdue", "not delivered within %s", limit)
}

// failGroup marks a group as failed, and adds a warning to the rollout's steps.
func (a *advancer) failGroup(g *catalogv1.RolloutGroup, reason *storedtext.Text) {
	a.setGroupState(g, GroupFailed, reason)
	// Counted is set only once this failure has paused the rollout: see failWave.
	g.Counted = false
	g.FailedInPause = a.hasContinuousChecks() && a.rollout.Phase == RolloutPaused

	failure := withDetail(storedtext.New("group-failed", "%s: failed", g.Group), storedtext.Of(g))
	a.warn(a.rollout, storedtext.About(g.Group, failure))
}

// tooManyFailures reports whether more groups of a wave have failed than the plan allows, and if so returns
// the reason for the wave's failure. It does not count the failures that a person has accepted.
func (a *advancer) tooManyFailures(wave uint32) (reason *storedtext.Text, tooMany bool) {
	if a.machine.groupRules().hasException(a.rollout.Waves[wave], PastFailures) {
		return nil, false
	}

	plan := a.rollout.Plan.Waves[wave]
	failed := running.NewFailures(a.rollout, wave)
	if len(failed) <= int(plan.MaxFailures) {
		return nil, false
	}
	return a.failedGroupsReason(failed, plan), true
}

// failedGroupsReason describes that too many groups of a wave have failed. failed has their paths.
func (a *advancer) failedGroupsReason(failed []string, plan *catalogv1.Wave) *storedtext.Text {
	list := a.failedGroupsList(failed, plan)
	switch {
	case a.machine.level < feature.Lifecycle:
		// The text is part of the replicated state, so it must equal the text that older members compute.
		return storedtext.New("groups-failed-old", "failed are %s of at most %s groups: %s",
			len(failed), plan.MaxFailures, list)
	case len(failed) == 1:
		return storedtext.New("one-group-failed", "1 group failed, and the limit is 0: %s", list)
	}
	return storedtext.New("groups-failed", "%s groups failed, and the limit is %s: %s",
		len(failed), plan.MaxFailures, list)
}

// failedGroupsList names the first of the failed groups with their reasons. A rollback or a late success will
// overwrite a group's own copy of its reason.
func (a *advancer) failedGroupsList(failed []string, plan *catalogv1.Wave) (list *storedtext.Text) {
	const maxNamed = 3
	named := failed[:min(maxNamed, len(failed))]

	// At the older feature levels, at most the first group has its reason.
	if a.machine.level < feature.WaveFailureCause {
		names := strings.Join(named, ", ")
		if len(failed) > maxNamed {
			names += ", …"
		}
		if !plan.AwaitHealthy {
			return storedtext.Value(names)
		}
		return storedtext.New("colon", "%s: %s", names, storedtext.Of(groupOf(a.rollout, failed[0])))
	}

	// Each group has a part of its own, so that its region can read that part.
	for _, group := range named {
		part := storedtext.About(group, storedtext.New("colon", "%s: %s", group, storedtext.Of(groupOf(a.rollout, group))))
		if list == nil {
			list = part
		} else {
			list = storedtext.New("join", "%s; %s", list, part)
		}
	}
	return list
}

// failWave handles the failure of a wave. Depending on onFailure, it ends the rollout, rolls it back or pauses
// it. It always returns true, since the rollout has changed.
func (a *advancer) failWave(wave uint32, onFailure string, reason *storedtext.Text) (changed bool) {
	w := a.rollout.Waves[wave]
	w.Reason, w.Why = a.textFields(reason, maxText)
	summary := inWave(w, reason)

	switch onFailure {
	case OnFailureAbort:
		a.endRollout(a.rollout, RolloutFailed, summary)
		a.addStopStep(a.rollout, catalogv1.RolloutStep_KIND_FAILED, summary)
	case OnFailureRollback:
		a.startRollback(a.rollout, summary, fanoutActor, summary.Text)
		a.addStopStep(a.rollout, catalogv1.RolloutStep_KIND_ROLLING_BACK, summary)
	default:
		for g := range a.groupsOf(wave) {
			g.Counted = g.Phase == GroupFailed // Resuming the rollout accepts these failures.
		}
		a.pause(summary)
		a.addStopStep(a.rollout, catalogv1.RolloutStep_KIND_PAUSED, summary)
	}
	return true
}

// pause pauses the rollout, and stores the phase in which it will resume.
func (a *advancer) pause(reason *storedtext.Text) {
	if a.rollout.Phase == RolloutRollingBack {
		a.rollout.ResumePhase = RolloutRollingBack
	} else {
		a.rollout.ResumePhase = a.phaseFromWave()
	}
	a.rollout.Phase = RolloutPaused
	a.rollout.Reason, a.rollout.Why = a.textFields(reason, maxText)
}
