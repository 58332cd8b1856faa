package region

import (
	"maps"
	"slices"
	"strings"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/storedtext"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// limitRollouts returns the rollouts that bring an image to the region, and removes the details about other
// regions from each of them. It changes the rollouts in place.
func (r *Region) limitRollouts(list []*catalogv1.Rollout) (kept []*catalogv1.Rollout) {
	for _, rollout := range list {
		rollout.Groups = keepInRegion(r, rollout.Groups)
		isPlanned := r.limitWaves(rollout)

		// An archived rollout is listed without Groups, so it also counts if its plan includes the region.
		includesRegion := len(rollout.Groups) > 0 || isPlanned
		if !includesRegion || !r.subscribesToAnyRef(rollout) {
			continue
		}

		rollout.Steps = nil
		r.limitRolloutReasons(rollout)
		kept = append(kept, rollout)
	}
	return kept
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

// limitRolloutReasons limits the reason of a rollout, and that of its rollback. A rollout and each of its waves
// store their reason twice: Reason is the text, and Why is its structured form.
func (r *Region) limitRolloutReasons(rollout *catalogv1.Rollout) {
	rollout.Reason, rollout.Why = r.limitReason(rollout.Reason, rollout.Why)

	// Why is nil if the reason was cut, or belonged to a wave of other regions. If a group of the region has
	// failed, name that failure instead.
	if g := failedGroup(rollout); g != nil && rollout.Why == nil {
		why := storedtext.New("colon", "%s: %s", storedtext.New("group-failed", "%s: failed", g.Group), storedtext.Of(g))
		rollout.Reason, rollout.Why = r.limitReason(why.Text, why)
	}

	if rollback := rollout.Undone; rollback != nil {
		rollback.Reason, _ = r.limitReason(rollback.Reason, nil /* why */)
	}
}

// failedGroup returns the first group that has failed in a paused rollout. It returns nil if there is none, or
// if the rollout is not paused.
func failedGroup(rollout *catalogv1.Rollout) *catalogv1.RolloutGroup {
	if rollout.Phase != catalog.RolloutPaused {
		return nil
	}
	for _, g := range rollout.Groups {
		if g.Phase == catalog.GroupFailed {
			return g
		}
	}
	return nil
}

// limitWaves removes the other regions from the waves of a rollout, in place. isPlanned is true if any wave
// includes the region. Each wave has its definition in the plan, and its state at the same index of rollout.Waves.
func (r *Region) limitWaves(rollout *catalogv1.Rollout) (isPlanned bool) {
	for i, plan := range rollout.GetPlan().GetWaves() {
		plan.Groups = r.keepPaths(plan.Groups)
		plan.Patterns = nil
		plan.MatchLabels = nil

		isInWave := func(g *catalogv1.RolloutGroup) bool { return int(g.GetWave()) == i }
		includesRegion := len(plan.Groups) > 0 || slices.ContainsFunc(rollout.Groups, isInWave)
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

	// If this is the current wave, the rollout's reason is about it, and is removed, too.
	if int(rollout.GetWave()) == i {
		rollout.Reason = ""
		rollout.Why = nil
	}
}

// limitReason cuts the text of a reason after the first mention of another region, because the rest contains
// details about that region. why is the structured form of the same reason. It is dropped if the text is cut.
func (r *Region) limitReason(text string, why *catalogv1.Reason) (string, *catalogv1.Reason) {
	if start, _, namesOther := strings.Cut(r.Redact(text), Hidden); namesOther {
		return start + Hidden, nil
	}
	return text, why
}

// limitRegional removes the groups outside the region from each rollout, in place, and drops the rollouts that
// have no group left. A RegionalRollout is the form in which an agent below headquarters lists a rollout.
func (r *Region) limitRegional(list []*adminv1.RegionalRollout) []*adminv1.RegionalRollout {
	for _, rollout := range list {
		maps.DeleteFunc(rollout.Groups, func(group, _ string) bool { return !r.includes(group) })
	}
	return slices.DeleteFunc(list, func(rollout *adminv1.RegionalRollout) bool { return len(rollout.Groups) == 0 })
}
