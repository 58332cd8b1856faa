package region

import (
	"maps"
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/storedtext"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// limitRollouts returns the rollouts that bring an image to the region, and removes the details about other
// regions from each of them. It changes the rollouts in place.
func (r *Region) limitRollouts(list []*catalogv1.Rollout) (kept []*catalogv1.Rollout) {
	for _, rollout := range list {
		isPlanned := r.limitRollout(rollout)

		// An archived rollout is listed without Groups, so it also counts if its plan includes the region.
		includesRegion := len(rollout.Groups) > 0 || isPlanned
		if !includesRegion || !r.subscribesToAnyRef(rollout) {
			continue
		}
		kept = append(kept, rollout)
	}
	return kept
}

// limitRollout removes the steps of a rollout and the details about other regions, in place. isPlanned is true if
// any wave includes the region.
func (r *Region) limitRollout(rollout *catalogv1.Rollout) (isPlanned bool) {
	// A rollback stores only English text. If it was automatic, the rollout's Why is the structured form of that text.
	// So limit it before Why changes.
	if rollback := rollout.Undone; rollback != nil {
		rollback.Reason, _ = r.limitReason(rollback.Reason, rollout.Why)
	}

	rollout.Steps = nil
	rollout.Groups = keepInRegion(r, rollout.Groups)
	isPlanned = r.limitWaves(rollout)
	r.limitRolloutReason(rollout)
	return isPlanned
}

// subscribesToAnyRef reports whether the region subscribes to one of a rollout's refs. Items are the refs that
// the rollout moves, and Unchanged are those whose image all groups already served.
func (r *Region) subscribesToAnyRef(rollout *catalogv1.Rollout) bool {
	for _, item := range slices.Concat(rollout.Items, rollout.Unchanged) {
		if r.SubscribesTo(item.GetRepository()) {
			return true
		}
	}
	return false
}

// limitRolloutReason limits the reason of a rollout. A rollout and each of its waves store their reason twice:
// Reason is the text, and Why is its structured form.
func (r *Region) limitRolloutReason(rollout *catalogv1.Rollout) {
	fullReason := rollout.Reason
	rollout.Reason, rollout.Why = r.limitReason(rollout.Reason, rollout.Why)

	// Why is nil if the reason belonged to a wave of other regions. If the reason is not whole, and the rollout has
	// stopped or waits for a group of the region, name that group instead.
	isIncomplete := rollout.Why == nil || rollout.Reason != fullReason
	if why := ownReason(rollout); why != nil && isIncomplete {
		rollout.Reason, rollout.Why = r.limitReason(why.Text, why)
	}
}

// ownReason describes the first group that has failed in a paused rollout, or for which a running one waits. It
// returns nil if there is none. The rollout must have only the groups of the region.
func ownReason(rollout *catalogv1.Rollout) *storedtext.Text {
	isPaused := rollout.Phase == catalog.RolloutPaused
	for _, g := range rollout.Groups {
		if isPaused && g.Phase == catalog.GroupFailed {
			return storedtext.New("colon", "%s: %s", storedtext.New("group-failed", "%s: failed", g.Group), storedtext.Of(g))
		}
		if !isPaused && g.Awaited && !catalog.Ended(rollout) {
			return waitsForGroup(g)
		}
	}
	return nil
}

func waitsForGroup(g *catalogv1.RolloutGroup) *storedtext.Text {
	return storedtext.Colon(storedtext.New("waits-for-group", "waits for %s", g.Group), storedtext.Of(g))
}

// limitWaves removes the other regions from the waves of a rollout, in place. isPlanned is true if any wave
// includes the region. Each wave has its definition in the plan, and its state at the same index of rollout.Waves.
func (r *Region) limitWaves(rollout *catalogv1.Rollout) (isPlanned bool) {
	for i, plan := range rollout.GetPlan().GetWaves() {
		plan.Groups = r.keepPaths(plan.Groups)
		plan.Patterns = nil
		plan.MatchLabels = nil

		includesRegion := r.isInWave(rollout, i)
		isPlanned = isPlanned || includesRegion

		// The rollout has no state for this wave of the plan, so nothing else needs to be removed.
		if i >= len(rollout.Waves) {
			continue
		}
		wave := rollout.Waves[i]
		wave.Reason, wave.Why = r.limitReason(wave.Reason, wave.Why)
		if !includesRegion {
			hideWave(rollout, i)
		}
	}
	return isPlanned
}

// isInWave reports whether the wave at index i of a rollout's plan includes a group of the region.
func (r *Region) isInWave(rollout *catalogv1.Rollout, i int) bool {
	isOwnMember := func(g *catalogv1.RolloutGroup) bool { return int(g.GetWave()) == i && r.includes(g.GetGroup()) }
	return slices.ContainsFunc(rollout.Plan.Waves[i].Groups, r.includes) || slices.ContainsFunc(rollout.Groups, isOwnMember)
}

// hideWave removes the gates and the reason of a wave that has only groups of other regions. The wave keeps its
// phase, because the region waits for it.
func hideWave(rollout *catalogv1.Rollout, i int) {
	plan := rollout.Plan.Waves[i]
	plan.Before = nil
	plan.During = nil
	plan.After = nil

	wave := rollout.Waves[i]
	wave.Gates = nil
	wave.Reason = ""
	wave.Why = nil

	// If this is the current wave, the rollout's reason is about it, and is removed, too. The exception is a wait for
	// a group of the region, which had passed an earlier wave.
	waitsForRegion := slices.ContainsFunc(rollout.Groups, (*catalogv1.RolloutGroup).GetAwaited)
	if int(rollout.GetWave()) == i && !waitsForRegion {
		rollout.Reason = ""
		rollout.Why = nil
	}
}

// limitRegional removes the groups outside the region from each rollout, in place, and drops the rollouts that
// have no group left. A RegionalRollout is the form in which an agent below headquarters lists a rollout.
func (r *Region) limitRegional(list []*adminv1.RegionalRollout) []*adminv1.RegionalRollout {
	for _, rollout := range list {
		maps.DeleteFunc(rollout.Groups, func(group, _ string) bool { return !r.includes(group) })
	}
	return slices.DeleteFunc(list, func(rollout *adminv1.RegionalRollout) bool { return len(rollout.Groups) == 0 })
}
