package transfer

import "github.com/prometheus/client_golang/prometheus"

// Values of the label "source" of the received bytes.
const (
	kindUpstream = "upstream" // a site outside this site's group
	kindMember   = "fellow"   // a member of this site's group
)

// Values of the label "reason" of the bytes that had to be received again.
const (
	resentBreak    = "break"    // the bytes belonged to an incomplete piece when a stream broke
	resentMismatch = "mismatch" // the content did not match its digest
	resentEvicted  = "evicted"  // the blob was fetched before, but this site no longer has it
	// resentPassed is for bytes that passed this site before without being stored, because the spool was too
	// small.
	resentPassed = "passed"
	// resentRecalled is for bytes that were under way when this site cancelled their request.
	resentRecalled = "recalled"
	resentDelta    = "delta" // the bytes were a delta that did not produce its target
)

// Values of the label "reason" of the bytes that came from outside the group.
const (
	linkBlob      = "blob"      // an ordinary blob
	linkDelta     = "delta"     // a delta from which this site rebuilds a blob
	linkForwarded = "forwarded" // a delta that only sites below need
)

// fetchMetrics has the metrics of a Fetcher.
type fetchMetrics struct {
	received *prometheus.CounterVec
	link     *prometheus.CounterVec
	resent   *prometheus.CounterVec
	flights  *prometheus.CounterVec
	errors   *prometheus.CounterVec
	active   prometheus.Gauge
	duration prometheus.Histogram
}

// serveMetrics has the metrics of a Server.
type serveMetrics struct {
	sent    *prometheus.CounterVec
	streams prometheus.Gauge
	refused *prometheus.CounterVec
}

func newFetchMetrics(r prometheus.Registerer) (*fetchMetrics, error) {
	m := &fetchMetrics{
		received: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "fanout_transfer_received_bytes_total",
			Help: "Bytes of blobs received, by kind of source.",
		}, []string{"source"}),
		link: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "fanout_transfer_link_bytes_total",
			Help: "Bytes of content received from outside the group, by reason.",
		}, []string{"reason"}),
		resent: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "fanout_transfer_resent_bytes_total",
			Help: "Bytes that had to be received again, by reason.",
		}, []string{"reason"}),
		flights: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "fanout_transfer_flights_total",
			Help: "Finished fetches of blobs, by result.",
		}, []string{"result"}),
		errors: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "fanout_transfer_source_errors_total",
			Help: "Failures of sources while blobs were fetched, by kind.",
		}, []string{"kind"}),
		active: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "fanout_transfer_active_flights",
			Help: "Blobs being fetched or waiting to be fetched.",
		}),
		duration: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:    "fanout_transfer_duration_seconds",
			Help:    "Time from the request of a blob to its arrival, waiting included.",
			Buckets: prometheus.ExponentialBuckets(0.01, 4, 11), // 10 ms to 2.9 h
		}),
	}

	return m, register(r, m.received, m.link, m.resent, m.flights, m.errors, m.active, m.duration)
}

func newServeMetrics(r prometheus.Registerer) (*serveMetrics, error) {
	m := &serveMetrics{
		sent: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "fanout_transfer_sent_bytes_total",
			Help: "Bytes of blobs sent, by where they were read.",
		}, []string{"from"}),
		streams: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "fanout_transfer_serving_streams",
			Help: "Requests for blobs being served.",
		}),
		refused: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "fanout_transfer_refused_total",
			Help: "Failed requests for blobs, by gRPC code.",
		}, []string{"code"}),
	}

	return m, register(r, m.sent, m.streams, m.refused)
}

// register registers the collectors with r. It does nothing if r is nil.
func register(r prometheus.Registerer, cs ...prometheus.Collector) error {
	if r == nil {
		return nil
	}
	for _, c := range cs {
		if err := r.Register(c); err != nil {
			return err
		}
	}
	return nil
}
