package rollout

import (
	"cmp"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// confirmSoaks asks each healthy group once more when its soak time is over. Silence is not enough: a group
// answers a pending query only when something changes, so a healthy group looks the same as a link that drops
// packets.
//
// confirmSoaks returns which groups have confirmed, and how much time since the last proposal may be counted.
// That time matters because a soak advances only by the elapsed time that the controller proposes. Call
// confirmSoaks before the groups are observed, so that the observation contains their answers.
func (c *Controller) confirmSoaks(
	p *progress, r *catalogv1.Rollout, now time.Time,
) (elapsed time.Duration, confirmed map[string]bool) {
	elapsed = now.Sub(p.proposedAt)
	confirmed = map[string]bool{}
	endedAt := p.soakEndedAt
	p.soakEndedAt = map[string]time.Time{}

	for _, g := range r.GetGroups() {
		soakLeft := running.SoakLeft(r, g)
		group := g.GetGroup()
		// Skip the group unless it is healthy and its soak would end with this observation.
		if soakLeft <= 0 || now.Sub(p.proposedAt) < soakLeft || !isSoakingHealthy(r, g) {
			continue
		}

		p.soakEndedAt[group] = cmp.Or(endedAt[group], now)
		confirmed[group] = c.running.confirm(group, p.soakEndedAt[group])
		if !confirmed[group] && !running.SoaksByGroup(r, g) {
			// The whole wave has a single soak. Count slightly less time than is left, so that it does not end yet.
			elapsed = soakLeft - time.Nanosecond
		}
	}
	return elapsed, confirmed
}

// isSoakingHealthy reports whether a group is healthy, its wave awaits that health, and time currently counts
// toward its soak.
func isSoakingHealthy(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	isAdvancing := !catalog.Ended(r) && r.GetUndone() == nil && r.GetPhase() != catalog.RolloutPaused
	if !isAdvancing || g.GetWave() != r.GetWave() {
		return false
	}
	if !running.AwaitsHealth(r, g) || g.GetRunning().GetState() != running.Healthy {
		return false
	}

	// Each group either has a soak of its own, or shares one soak with its whole wave.
	if running.SoaksByGroup(r, g) {
		return g.GetPhase() == catalog.GroupSucceeded || g.GetPhase() == catalog.GroupOffline
	}
	return r.GetWaves()[r.GetWave()].GetPhase() == catalog.WaveSoaking && !running.SoakIsStopped(r)
}
