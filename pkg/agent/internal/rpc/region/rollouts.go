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
//
// A rollout and each of its waves store their reason twice: Reason is the text, and Why is its structured
// form.
func (r *Region) limitRollouts(list []*catalogv1.Rollout) (kept []*catalogv1.Rollout) {
	isUnsubscribed := func(it *catalogv1.RolloutItem) bool { return !r.SubscribesTo(it.GetRepository()) }

	for _, rollout := range list {
		rollout.Groups = keepInRegion(r, rollout.Groups)
		// An archived rollout is listed without Groups, so it also counts if its plan includes the region.
		isPlanned := r.limitWaves(rollout)
		// Unchanged lists the promoted refs whose image all groups already served. They count like items.
		regionItems := slices.DeleteFunc(slices.Concat(rollout.Items, rollout.Unchanged), isUnsubscribed)
		includesRegion := len(rollout.Groups) > 0 || isPlanned
		if len(regionItems) == 0 || !includesRegion {
			continue
		}

		rollout.Steps = nil
		rollout.Reason, rollout.Why = r.limitReason(rollout.Reason, rollout.Why)
		if g := failedGroup(rollout); g != nil && rollout.Why == nil {
			// The reason was cut, or belonged to a wave of other regions. Use the region's own failure instead.
			why := storedtext.New("colon", "%s: %s", storedtext.New("group-failed", "%s: failed", g.Group), storedtext.Of(g))
			rollout.Reason, rollout.Why = r.limitReason(why.Text, why)
		}
		// Undone describes the rollback, if there was one.
		if rollout.Undone != nil {
			rollout.Undone.Reason, _ = r.limitReason(rollout.Undone.Reason, nil /* why */)
		}

		kept = append(kept, rollout)
	}
	return kept
}

// failedGroup returns the first group that has failed in a paused rollout. It returns nil if there is none, or
// if the rollout is not paused.
func failedGroup(rollout *catalogv1.Rollout) *catalogv1.RolloutGroup {
	for _, g := range rollout.Groups {
		if g.Phase == catalog.GroupFailed && rollout.Phase == catalog.RolloutPaused {
			return g
		}
	}
	return nil
}

// limitWaves removes the other regions from the waves of a rollout, in place. isPlanned is true if any wave
// includes the region.
//
// A wave of other regions keeps its phase, because the region waits for that wave. Its gates and reasons are
// removed.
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
		if includesRegion {
			continue
		}

		// The wave has only groups of other regions, so remove its gates and its reason.
		plan.Before = nil
		plan.After = nil
		wave.Gates = nil
		wave.Reason = ""
		wave.Why = nil

		// If this is the current wave, the rollout's reason is about it, and is removed, too.
		if int(rollout.GetWave()) == i {
			rollout.Reason = ""
			rollout.Why = nil
		}
	}
	return isPlanned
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
