package region

import (
	"maps"
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// rollouts keeps those that bring something to the region, and of each only the region's part.
func (r *Region) rollouts(list []*catalogv1.Rollout) (kept []*catalogv1.Rollout) {
	isWanted := func(it *catalogv1.RolloutItem) bool { return r.Gets(it.GetRepository()) }
	for _, x := range list {
		isOutline := len(x.Groups) == 0 // the list of archived rollouts has no groups
		x.Groups = within(r, x.Groups)
		reachesRegion := isOutline || len(x.Groups) > 0
		if reachesRegion && slices.ContainsFunc(slices.Concat(x.Items, x.Unchanged), isWanted) {
			r.limitWaves(x)
			x.Steps = nil
			kept = append(kept, x)
		}
	}
	return kept
}

// limitWaves keeps the phase of each wave, since the region waits for them. The gates of other regions' waves go.
func (r *Region) limitWaves(x *catalogv1.Rollout) {
	for i, w := range x.GetPlan().GetWaves() {
		w.Groups, w.Patterns, w.MatchLabels = r.paths(w.Groups), nil, nil
		isOwn := slices.ContainsFunc(x.Groups, func(g *catalogv1.RolloutGroup) bool { return int(g.GetWave()) == i })
		if !isOwn && i < len(x.Waves) {
			w.Before, w.After, x.Waves[i].Gates = nil, nil, nil
		}
	}
}

func (r *Region) regional(list []*adminv1.RegionalRollout) []*adminv1.RegionalRollout {
	for _, x := range list {
		maps.DeleteFunc(x.Groups, func(group, _ string) bool { return !r.sees(group) })
	}
	return slices.DeleteFunc(list, func(x *adminv1.RegionalRollout) bool { return len(x.Groups) == 0 })
}
