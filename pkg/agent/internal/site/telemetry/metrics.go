package telemetry

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
)

// Counts are the metrics that the agent itself counts. Each one is explained in docs/reference/metrics.md.
// No label is a ref, tag, digest or blob: their number has no bound.
type Counts struct {
	deliveries  *prometheus.CounterVec
	failures    *prometheus.CounterVec
	duration    prometheus.Histogram
	LastSuccess prometheus.Gauge
	Saved       *prometheus.CounterVec
	Sweep       prometheus.Histogram
	Questions   prometheus.Counter
	Webhooks    *prometheus.CounterVec
	Links       *peers.Links
	Scrub       ScrubMetrics
}

// Labels of saved bytes.
const (
	SavedMounted = "mounted" // taken from another repository of the same registry
	SavedPresent = "present" // in the repository already
	SavedDelta   = "delta"   // rebuilt from a delta
)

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
	for _, reason := range webhookReasons {
		counts.Webhooks.WithLabelValues(reason)
	}
	for _, how := range []string{SavedMounted, SavedPresent, SavedDelta} {
		counts.Saved.WithLabelValues(how) // with 0, so that an increase has something to begin with
	}
	return counts
}

func (m *Counts) Collectors() []prometheus.Collector {
	return []prometheus.Collector{m.deliveries, m.failures, m.duration, m.LastSuccess, m.Saved, m.Sweep,
		m.Questions, m.Webhooks, m.Links.Bytes, m.Scrub.Checked, m.Scrub.Bytes, m.Scrub.Damaged}
}

// Delivered notes an attempt that began then and went well.
func (m *Counts) Delivered(began time.Time) {
	m.deliveries.WithLabelValues("delivered").Inc()
	m.duration.Observe(time.Since(began).Seconds())
	m.LastSuccess.SetToCurrentTime()
}

func (m *Counts) Failed(reason string) {
	m.deliveries.WithLabelValues("failed").Inc()
	m.failures.WithLabelValues(reason).Inc()
}

type ScrubMetrics struct{ Checked, Bytes, Damaged prometheus.Counter }

func newScrubMetrics() ScrubMetrics {
	return ScrubMetrics{
		Checked: prometheus.NewCounter(prometheus.CounterOpts{Name: "fanout_scrub_looked_total", Help: "Manifests and blobs checked for damage."}),
		Bytes:   prometheus.NewCounter(prometheus.CounterOpts{Name: "fanout_scrub_read_bytes_total", Help: "Bytes read to check content for damage."}),
		Damaged: prometheus.NewCounter(prometheus.CounterOpts{Name: "fanout_scrub_damaged_total", Help: "Manifests and blobs found missing or damaged."}),
	}
}
