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

// rollouts keeps those that bring something to the region, and of each only the region's part.
func (r *Region) rollouts(list []*catalogv1.Rollout) (kept []*catalogv1.Rollout) {
	isForeign := func(it *catalogv1.RolloutItem) bool { return !r.Gets(it.GetRepository()) }
	for _, x := range list {
		x.Groups = within(r, x.Groups)
		isPlanned := r.limitWaves(x) // the list of archived rollouts has only their plans
		own := slices.DeleteFunc(slices.Concat(x.Items, x.Unchanged), isForeign)
		if len(own) == 0 || len(x.Groups) == 0 && !isPlanned {
			continue
		}
		x.Steps = nil
		x.Reason, x.Why = r.limitReason(x.Reason, x.Why)
		if g := failedIn(x); g != nil && x.Why == nil { // the reason was cut, or belongs to a wave of other regions
			why := storedtext.New("colon", "%s: %s", storedtext.New("group-failed", "%s: failed", g.Group), storedtext.Of(g))
			x.Reason, x.Why = r.limitReason(why.Text, why)
		}
		if x.Undone != nil {
			x.Undone.Reason, _ = r.limitReason(x.Undone.Reason, nil)
		}
		kept = append(kept, x)
	}
	return kept
}

// failedIn returns a group that has failed in a paused rollout, or nil.
func failedIn(x *catalogv1.Rollout) *catalogv1.RolloutGroup {
	for _, g := range x.Groups {
		if g.Phase == catalog.GroupFailed && x.Phase == catalog.RolloutPaused {
			return g
		}
	}
	return nil
}

// limitWaves keeps the phase of each wave, since the region waits for them. The gates and reasons of other regions' waves
// go. It reports whether the region is in any wave.
func (r *Region) limitWaves(x *catalogv1.Rollout) (isPlanned bool) {
	for i, plan := range x.GetPlan().GetWaves() {
		plan.Groups = r.paths(plan.Groups)
		plan.Patterns = nil
		plan.MatchLabels = nil
		isInWave := func(g *catalogv1.RolloutGroup) bool { return int(g.GetWave()) == i }
		isOwn := len(plan.Groups) > 0 || slices.ContainsFunc(x.Groups, isInWave)
		isPlanned = isPlanned || isOwn
		if i >= len(x.Waves) {
			continue
		}
		w := x.Waves[i]
		w.Reason, w.Why = r.limitReason(w.Reason, w.Why)
		if isOwn {
			continue
		}
		plan.Before = nil
		plan.After = nil
		w.Gates = nil
		w.Reason = ""
		w.Why = nil
		if int(x.GetWave()) == i {
			x.Reason = ""
			x.Why = nil
		}
	}
	return isPlanned
}

// limitReason ends a reason where it names another region, since that region's details follow.
func (r *Region) limitReason(text string, why *catalogv1.Reason) (string, *catalogv1.Reason) {
	if start, _, namesOther := strings.Cut(r.Redact(text), Hidden); namesOther {
		return start + Hidden, nil
	}
	return text, why
}

func (r *Region) regional(list []*adminv1.RegionalRollout) []*adminv1.RegionalRollout {
	for _, x := range list {
		maps.DeleteFunc(x.Groups, func(group, _ string) bool { return !r.sees(group) })
	}
	return slices.DeleteFunc(list, func(x *adminv1.RegionalRollout) bool { return len(x.Groups) == 0 })
}
