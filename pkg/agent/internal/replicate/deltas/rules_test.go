package deltas

import (
	"testing"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/delta/layerdelta"
)

func TestDecide(t *testing.T) {
	const (
		kB, mB = 1000, 1000_000
		mbit   = mB / 8
		s      = time.Second

		rollout, urgent = transferv1.Priority_PRIORITY_ROLLOUT, transferv1.Priority_PRIORITY_URGENT
	)
	sized := func(size int64) layer { return layer{Blob: layerdelta.Blob{Size: size}} }
	similar := &candidate{layer: sized(10 * mB), similarity: 0.9}
	unrelated := func(size int64) *candidate { return &candidate{layer: sized(size), unrelated: true} }
	unknown := func(size int64) *candidate { return &candidate{layer: sized(size)} }
	estimate := func(size int64, compute time.Duration) *offerFacts {
		return &offerFacts{size: size, computeTime: compute}
	}
	made := func(size int64, compute time.Duration) *offerFacts { return &offerFacts{true, size, compute} }

	// A layer of 10 MB needs 4 s at 20 Mbit/s, and 0.8 s at 100 Mbit/s.
	for _, tt := range []struct {
		name string
		facts
		want verdict
	}{
		{"slow link", facts{rate: 20 * mbit, layerBytes: 100 * kB}, takeDelta},
		{"limited link", facts{rate: 400 * mbit, limited: true, layerBytes: 100 * kB}, takeDelta},
		{"ordinary link", facts{rate: 100 * mbit, layerBytes: 10 * mB}, takeDelta},
		{"ordinary link, small layer", facts{rate: 100 * mbit, layerBytes: 1 * mB}, takeLayer},
		{"fast link", facts{rate: 400 * mbit, layerBytes: 100 * mB}, takeLayer},
		{"fast link, always", facts{always: true, layerBytes: 100 * kB}, takeDelta},
		{"unknown link", facts{layerBytes: 10 * mB}, takeLayer},
		{"slow link, small layer of a rollout", facts{rate: 20 * mbit, priority: rollout, layerBytes: 100 * kB}, takeLayer},
		{"small layer that overtakes a backlog", facts{rate: 20 * mbit, overtakes: true, layerBytes: 1 * mB}, takeLayer},
		{"large layer that overtakes a backlog", facts{rate: 20 * mbit, overtakes: true, layerBytes: 10 * mB}, takeDelta},
		{"the layer has arrived", facts{always: true, base: similar, offer: made(0, 0)}, takeLayer},

		{"similar base", facts{rate: 20 * mbit, layerBytes: 100 * kB, base: similar}, takeDelta},
		{"unrelated base, small layer", facts{rate: 20 * mbit, layerBytes: 100 * kB, base: unrelated(100 * kB)}, takeLayer},
		{"unrelated base, busy machine", facts{rate: 50 * kB, layerBytes: 200 * kB, base: unrelated(200 * kB)}, takeLayer},
		{"unrelated base, large layer", facts{rate: 20 * mbit, layerBytes: 10 * mB, base: unrelated(10 * mB)}, takeDelta},
		{"unrelated base, urgent", facts{rate: 20 * mbit, priority: urgent, layerBytes: 10 * mB, base: unrelated(10 * mB)}, takeLayer},
		{"unrelated base, always", facts{always: true, layerBytes: 100 * kB, base: unrelated(100 * kB)}, takeDelta},
		{"huge base", facts{rate: 1 * mbit, layerBytes: 100 * kB, base: unknown(30 * mB)}, takeLayer},
		{"huge base, very slow link", facts{rate: 8 * kB, layerBytes: 100 * kB, base: unknown(30 * mB)}, takeDelta},

		{"good estimate", facts{rate: 20 * mbit, layerBytes: 10 * mB, base: similar, offer: estimate(mB, 2*s)}, takeDelta},
		{"busy source", facts{rate: 20 * mbit, layerBytes: 10 * mB, base: similar, offer: estimate(mB, 200*s)}, takeDelta},
		{"too busy source", facts{rate: 20 * mbit, layerBytes: 10 * mB, base: similar, offer: estimate(mB, 400*s)}, takeLayer},
		{"busy source, waited", facts{rate: 20 * mbit, graceUsed: 200 * s, layerBytes: 10 * mB, base: similar, offer: estimate(mB, 200*s)}, takeLayer},
		{"busy source, rollout", facts{rate: 20 * mbit, priority: rollout, layerBytes: 10 * mB, base: similar, offer: estimate(mB, 5*s)}, takeLayer},
		{"busy source, ordinary link", facts{rate: 100 * mbit, layerBytes: 10 * mB, base: similar, offer: estimate(mB, 2*s)}, takeLayer},
		{"busy source, busy link", facts{rate: 100 * mbit, layerBytes: 10 * mB, otherBytes: 50 * mB, base: similar, offer: estimate(mB, 2*s)}, takeDelta},
		{"busy source, always", facts{always: true, layerBytes: 10 * mB, base: similar, offer: estimate(mB, time.Hour)}, takeDelta},

		{"no promise, similar base", facts{rate: 20 * mbit, layerBytes: 10 * mB, base: similar, offer: estimate(9*mB, 2*s)}, tryBoth},
		{"no promise, unrelated base", facts{rate: 20 * mbit, layerBytes: 10 * mB, base: unrelated(mB), offer: estimate(10*mB, s)}, takeLayer},
		{"no promise, unknown base", facts{rate: 20 * mbit, layerBytes: 10 * mB, base: unknown(mB), offer: estimate(10*mB, s)}, tryBoth},
		{"no promise, unknown base, slow", facts{rate: 20 * mbit, layerBytes: 10 * mB, base: unknown(mB), offer: estimate(10*mB, 5*s)}, takeLayer},
		{"no promise, always", facts{always: true, layerBytes: 10 * mB, base: unrelated(mB), offer: estimate(10*mB, s)}, takeDelta},
		{"better compression", facts{rate: 20 * mbit, layerBytes: 10 * mB, base: unrelated(mB), offer: estimate(8*mB, s)}, takeDelta},
		{"better compression, late", facts{rate: 20 * mbit, layerBytes: 10 * mB, base: unrelated(mB), offer: estimate(8*mB, 2*s)}, takeLayer},

		{"made", facts{rate: 20 * mbit, layerBytes: 10 * mB, base: similar, offer: made(mB, 2*s)}, takeDelta},
		{"made, too large", facts{rate: 20 * mbit, layerBytes: 10 * mB, base: similar, offer: made(9*mB, 0)}, takeLayer},
		{"made, too large, always", facts{always: true, layerBytes: 10 * mB, base: similar, offer: made(9*mB, 0)}, takeLayer},
		{"made, saves too little to wait", facts{rate: 20 * mbit, layerBytes: 10 * mB, base: similar, offer: made(5*mB, 20*s)}, takeLayer},
	} {
		if got := decide(tt.facts); got != tt.want {
			t.Errorf("%s: got verdict %d, want %d", tt.name, got, tt.want)
		}
	}
}
