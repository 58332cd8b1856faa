package tree

import "github.com/prometheus/client_golang/prometheus"

// metrics has the Prometheus metrics of a node. Each agent reports only on itself, so no metric has a label
// for the group or the site.
type metrics struct {
	isLeader, head, attached, children   prometheus.Gauge
	proposals                            *prometheus.CounterVec
	received, sent, resyncs, attachments prometheus.Counter
}

// newMetrics creates the metrics, and registers them unless registerer is nil. The four functions are called
// at each scrape, and return the values of the gauges revision, members_connected, feature_level and
// state_differs.
func newMetrics(
	registerer prometheus.Registerer, revision, members, level, stateDiffers func() float64,
) (*metrics, error) {
	gaugeFunc := func(name, help string, value func() float64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Namespace: "fanout",
			Subsystem: "tree",
			Name:      name,
			Help:      help,
		}, value)
	}
	gauge := func(name, help string) prometheus.Gauge {
		return prometheus.NewGauge(prometheus.GaugeOpts{
			Namespace: "fanout",
			Subsystem: "tree",
			Name:      name,
			Help:      help,
		})
	}
	counter := func(name, help string) prometheus.Counter {
		return prometheus.NewCounter(prometheus.CounterOpts{
			Namespace: "fanout",
			Subsystem: "tree",
			Name:      name,
			Help:      help,
		})
	}

	m := &metrics{
		isLeader: gauge("root", "1 while this member is its group's root."),
		head:     gauge("head_revision", "Newest revision of headquarters' catalog known to this member."),
		attached: gauge("attached", "1 while this member holds the group's stream to its parent."),
		children: gauge("children", "Child groups attached to this member."),
		received: counter("records_received_total", "Records received from the parent."),
		sent:     counter("records_sent_total", "Records sent to children."),
		attachments: counter("attachments_total", "Times that this member, as the root, attached its group "+
			"to a parent."),
		resyncs: counter("resyncs_sent_total", "Child groups that were sent the whole catalog."),
		proposals: prometheus.NewCounterVec(prometheus.CounterOpts{
			Namespace: "fanout",
			Subsystem: "tree",
			Name:      "proposals_total",
			Help:      "Proposed changes of the catalog, by outcome: committed, failed, again (to be retried).",
		}, []string{"outcome"}),
	}
	if registerer == nil {
		return m, nil
	}

	for _, c := range []prometheus.Collector{
		m.isLeader, m.head, m.attached, m.children, m.received, m.sent, m.resyncs, m.attachments, m.proposals,
		gaugeFunc("revision", "Revision of headquarters' catalog that this member has committed.", revision),
		gaugeFunc("members_connected", "Members connected to this root, itself included; 0 at others.", members),
		gaugeFunc("feature_level", "Feature level of the group: the newest rules that all its members know and allow.",
			level),
		gaugeFunc("state_differs", "1 while members of the group have different catalogs, and no majority decides "+
			"which is right.", stateDiffers),
	} {
		if err := registerer.Register(c); err != nil {
			return nil, err
		}
	}
	return m, nil
}

// countProposal counts a proposal with its outcome, which is "committed", "failed" or "again".
func (m *metrics) countProposal(outcome string) { m.proposals.WithLabelValues(outcome).Inc() }
