package rollout

import (
	"errors"

	"github.com/prometheus/client_golang/prometheus"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// rolloutPhases lists the values of the gauges' label "phase".
var rolloutPhases = []string{
	catalog.RolloutPending, catalog.RolloutStaging, catalog.RolloutRunning, catalog.RolloutSoaking,
	catalog.RolloutAwaitingApproval, catalog.RolloutAwaitingWindow,
	catalog.RolloutPaused, catalog.RolloutSucceeded, catalog.RolloutFailed, catalog.RolloutAborted,
	catalog.RolloutRollingBack, catalog.RolloutRolledBack,
}

// gauges are the metrics of the rollouts that are not archived. They are derived from the catalog, so every
// leader exports the same values.
type gauges struct {
	count, lastEnd *prometheus.GaugeVec
}

func newGauges(r prometheus.Registerer) (*gauges, error) {
	g := &gauges{
		count: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Name: "fanout_rollouts",
			Help: "Rollouts by phase. Only at the root of headquarters.",
		}, []string{"phase"}),
		lastEnd: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Name: "fanout_rollout_last_end_timestamp_seconds",
			Help: "When the last rollout ended in a phase. Only at the root of headquarters.",
		}, []string{"phase"}),
	}
	return g, errors.Join(r.Register(g.count), r.Register(g.lastEnd))
}

// update sets the gauges from the catalog's list of rollouts.
func (g *gauges) update(list []*catalogv1.Rollout) {
	count := map[string]int{}
	lastEnd := map[string]int64{}
	for _, r := range list {
		phase := r.GetPhase()
		count[phase]++
		lastEnd[phase] = max(lastEnd[phase], r.GetEnded().GetSeconds())
	}

	for _, phase := range rolloutPhases {
		g.count.WithLabelValues(phase).Set(float64(count[phase]))
		if end := lastEnd[phase]; end > 0 {
			g.lastEnd.WithLabelValues(phase).Set(float64(end))
		} else {
			g.lastEnd.DeleteLabelValues(phase)
		}
	}
}

// reset removes all values. It is called when this agent stops being the leader.
func (g *gauges) reset() {
	g.count.Reset()
	g.lastEnd.Reset()
}
