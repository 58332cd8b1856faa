package ondemand

import (
	"context"
	"errors"
	"maps"

	"github.com/prometheus/client_golang/prometheus"
)

// The results of requests. docs/reference/metrics.md explains them.
const (
	resultHit     = "hit"
	resultMiss    = "miss"
	resultFailed  = "failed"
	resultRefused = "refused"
)

func newRequests() *prometheus.CounterVec {
	requests := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "fanout_on_demand_requests_total",
		Help: "Requests of clients for content that the embedded registry lacks, by result: hit, miss, failed, refused.",
	}, []string{"result"})
	for _, result := range []string{resultHit, resultMiss, resultFailed, resultRefused} {
		requests.WithLabelValues(result) // with 0, so that an increase has something to begin with
	}
	return requests
}

// Register adds the site's metrics to a registry.
func (s *Site) Register(metrics prometheus.Registerer) error {
	cached := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "fanout_on_demand_cached_bytes",
		Help: "Bytes in the spool that belong to images which were pulled on demand.",
	}, s.cachedBytes)
	return errors.Join(metrics.Register(s.requests), metrics.Register(cached))
}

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
