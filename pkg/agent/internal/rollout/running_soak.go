package rollout

import (
	"cmp"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A soak is the time for which a group must stay healthy with a release. Either each group has a soak of its
// own, or all groups of a wave share one. A soak advances only by the elapsed time that the controller
// proposes to the catalog with each observation.

// confirmSoaks asks each healthy group once more when its soak time is over. Silence is not enough: a group
// answers a pending query only when something changes, so a healthy group looks the same as a link that drops
// packets.
//
// It returns the elapsed time to propose, and which groups have confirmed their health. Call it before the
// groups are observed, so that the observation contains their answers.
func (c *Controller) confirmSoaks(
	p *progress, r *catalogv1.Rollout, now time.Time,
) (elapsed time.Duration, confirmed map[string]bool) {
	sinceProposal := now.Sub(p.proposedAt)
	elapsed = sinceProposal
	confirmed = map[string]bool{}

	// The map is rebuilt on each call, so that it drops the groups that no longer have to confirm.
	stillEnded := map[string]time.Time{}
	for _, g := range r.GetGroups() {
		soakLeft := running.SoakLeft(r, g)
		soakEndsNow := soakLeft > 0 && sinceProposal >= soakLeft
		if !soakEndsNow || !isSoakingHealthy(r, g) {
			continue
		}

		// Only the answer to a query that was opened after the end of the soak is a confirmation.
		group := g.GetGroup()
		endedAt := cmp.Or(p.soakEndedAt[group], now)
		stillEnded[group] = endedAt
		confirmed[group] = c.running.confirm(group, endedAt)

		sharesSoak := !running.SoaksByGroup(r, g)
		if sharesSoak && !confirmed[group] {
			// Propose slightly less time than is left, so that the wave's soak does not end yet.
			elapsed = soakLeft - time.Nanosecond
		}
	}
	p.soakEndedAt = stillEnded
	return elapsed, confirmed
}

// isSoakingHealthy reports whether a group is healthy, its wave awaits that health, and time currently counts
// toward its soak.
func isSoakingHealthy(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	if catalog.Ended(r) || isRolloutRolledBack(r) || r.GetPhase() == catalog.RolloutPaused {
		return false
	}
	if g.GetWave() != r.GetWave() {
		return false
	}
	if !running.AwaitsHealth(r, g) || g.GetRunning().GetState() != running.Healthy {
		return false
	}

	if running.SoaksByGroup(r, g) {
		return g.GetPhase() == catalog.GroupSucceeded || g.GetPhase() == catalog.GroupOffline
	}
	return r.GetWaves()[r.GetWave()].GetPhase() == catalog.WaveSoaking && !running.SoakIsStopped(r)
}
