package ondemand

import (
	"context"
	"errors"
	"maps"

	"github.com/prometheus/client_golang/prometheus"
)

// These are the values of the label "result". docs/reference/metrics.md explains them.
const (
	resultHit     = "hit"
	resultMiss    = "miss"
	resultFailed  = "failed"
	resultRefused = "refused"
)

// newRequests returns the counter of client requests.
func newRequests() *prometheus.CounterVec {
	requests := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "fanout_on_demand_requests_total",
		Help: "Requests of clients for content that the embedded registry lacks, by result: hit, miss, failed, refused.",
	}, []string{"result"})

	for _, result := range []string{resultHit, resultMiss, resultFailed, resultRefused} {
		// Create each series with the value 0, so that Prometheus can see its first increase.
		requests.WithLabelValues(result)
	}
	return requests
}

// Register adds the site's metrics to a Prometheus registry.
func (s *Site) Register(metrics prometheus.Registerer) error {
	cached := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "fanout_on_demand_cached_bytes",
		Help: "Bytes in the spool that belong to images which were pulled on demand.",
	}, s.cachedBytes)
	return errors.Join(metrics.Register(s.requests), metrics.Register(cached))
}

// countFailure counts a request that has ended with err. It counts as failed if a later attempt may succeed,
// and otherwise as refused.
func (s *Site) countFailure(err error) {
	if !s.On() {
		return
	}
	result := resultRefused
	if isTemporary(err) {
		result = resultFailed
	}
	s.requests.WithLabelValues(result).Inc()
}

// cachedBytes returns the total size of the blobs in the spool that belong to images which were served on
// demand. It counts a shared blob once.
func (s *Site) cachedBytes() (bytes float64) {
	parts := map[string]imagePart{}
	for _, record := range s.Noted() {
		for _, img := range s.knownImages(context.Background(), record) {
			maps.Copy(parts, img.parts)
		}
	}

	for digest, p := range parts {
		if s.isSpooled(digest) {
			bytes += float64(p.size)
		}
	}
	return bytes
}
