package rollout

import (
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// confirmedTime returns the time since the last proposal. In a wave that awaits health, it withholds the last moment of the soak
// until each healthy group has answered once more. An open question looks the same whether all is well or the link drops
// its packets. Call it before the groups are observed, so that the observation has those answers.
func (c *Controller) confirmedTime(p *progress, r *catalogv1.Rollout, now time.Time) time.Duration {
	elapsed := now.Sub(p.at)
	left, soaks := healthSoakLeft(r)
	if !soaks || elapsed < left {
		p.soakEnd = time.Time{}
		return elapsed
	}
	if p.soakEnd.IsZero() {
		p.soakEnd = now
	}
	for _, g := range r.GetGroups() {
		countsAsHealthy := g.GetWave() == r.GetWave() && g.GetRunning().GetState() == running.Healthy
		if countsAsHealthy && !c.running.confirm(g.GetGroup(), p.soakEnd) {
			elapsed = left - time.Nanosecond
		}
	}
	return elapsed
}

// healthSoakLeft returns the rest of the soak, if the open wave awaits health and its soak advances.
func healthSoakLeft(r *catalogv1.Rollout) (left time.Duration, soaks bool) {
	if catalog.Ended(r) || r.GetUndone() != nil || int(r.GetWave()) >= len(r.GetWaves()) {
		return 0, false
	}
	w, plan := r.GetWaves()[r.GetWave()], r.GetPlan().GetWaves()[r.GetWave()]
	left = plan.GetSoak().AsDuration() - w.GetSoaked().AsDuration()
	return left, plan.GetAwaitHealthy() && w.GetPhase() == catalog.WaveSoaking && left > 0 && !running.SoakIsStopped(r)
}
