package telemetry

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
)

// Counts has the metrics that the agent updates while it works. docs/reference/metrics.md explains each of
// them. No label contains a ref, tag, digest or blob, since the number of those has no bound.
type Counts struct {
	deliveries  *prometheus.CounterVec
	failures    *prometheus.CounterVec
	duration    prometheus.Histogram
	LastSuccess prometheus.Gauge
	// Saved counts the bytes of blobs that did not have to be fetched.
	Saved *prometheus.CounterVec

	// Sweep observes the duration of each sweep.
	Sweep prometheus.Histogram
	// Questions counts the requests that sweeps send to the registry.
	Questions prometheus.Counter
	// Webhooks counts the refused webhooks of the registry, by reason.
	Webhooks *prometheus.CounterVec

	Links *peers.Links
	Scrub ScrubMetrics
}

// These are the labels of Counts.Saved. They name the reason why the bytes of a blob did not have to be
// fetched.
const (
	SavedMounted = "mounted" // taken from another repository of the same registry
	SavedPresent = "present" // in the repository already
	SavedDelta   = "delta"   // rebuilt from a delta
)

// NewCounts creates the metrics. The caller registers them; see [Counts.Collectors].
func NewCounts() *Counts {
	counts := &Counts{
		deliveries: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "fanout_deliveries_total",
			Help: "Attempts to deliver a ref to the registry, by result: delivered, failed.",
		}, []string{"result"}),
		failures: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "fanout_delivery_failures_total",
			Help: "Failed attempts to deliver a ref to the registry, by reason.",
		}, []string{"reason"}),
		duration: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:    "fanout_delivery_duration_seconds",
			Help:    "Duration of successful attempts to deliver a ref.",
			Buckets: prometheus.ExponentialBuckets(0.05, 4, 10), // 50 ms to 3.6 h
		}),
		LastSuccess: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "fanout_delivery_last_success_timestamp_seconds",
			Help: "Last successful delivery of a ref; 0 if there was none.",
		}),
		Saved: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "fanout_delivery_saved_bytes_total",
			Help: "Bytes of blobs that did not have to be fetched, because they were mounted from another repository, present already or rebuilt from a delta.",
		}, []string{"how"}),
		Sweep: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:    "fanout_sweep_duration_seconds",
			Help:    "Duration of comparing the whole registry with the catalog.",
			Buckets: prometheus.ExponentialBuckets(0.1, 4, 9), // 100 ms to 1.8 h
		}),
		Questions: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "fanout_sweep_questions_total",
			Help: "Requests to the registry for comparing it with the catalog.",
		}),
		Webhooks: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "fanout_webhooks_refused_total",
			Help: "Rejected notifications of the registry, by reason.",
		}, []string{"reason"}),
		Links: peers.NewLinks(),
		Scrub: newScrubMetrics(),
	}

	// Start each series at 0, so that its first count shows as an increase.
	for _, reason := range webhookReasons {
		counts.Webhooks.WithLabelValues(reason)
	}
	for _, how := range []string{SavedMounted, SavedPresent, SavedDelta} {
		counts.Saved.WithLabelValues(how)
	}
	return counts
}

// Collectors returns all metrics, for their registration.
func (m *Counts) Collectors() []prometheus.Collector {
	return []prometheus.Collector{
		m.deliveries, m.failures, m.duration, m.LastSuccess, m.Saved,
		m.Sweep, m.Questions, m.Webhooks, m.Links.Bytes,
		m.Scrub.Checked, m.Scrub.Bytes, m.Scrub.Damaged,
	}
}

// Delivered counts a successful attempt to deliver a ref, which started at began.
func (m *Counts) Delivered(began time.Time) {
	m.deliveries.WithLabelValues("delivered").Inc()
	m.duration.Observe(time.Since(began).Seconds())
	m.LastSuccess.SetToCurrentTime()
}

// Failed counts a failed attempt to deliver a ref.
func (m *Counts) Failed(reason string) {
	m.deliveries.WithLabelValues("failed").Inc()
	m.failures.WithLabelValues(reason).Inc()
}

// ScrubMetrics are the metrics of the scrub, the regular check that reads all content of a registry to find
// damage.
type ScrubMetrics struct{ Checked, Bytes, Damaged prometheus.Counter }

func newScrubMetrics() ScrubMetrics {
	return ScrubMetrics{
		Checked: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "fanout_scrub_looked_total",
			Help: "Manifests and blobs checked for damage.",
		}),
		Bytes: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "fanout_scrub_read_bytes_total",
			Help: "Bytes read to check content for damage.",
		}),
		Damaged: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "fanout_scrub_damaged_total",
			Help: "Manifests and blobs found missing or damaged.",
		}),
	}
}
