package deltas

import (
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/delta/layerdelta"
)

// These are the rules by which "auto" weighs time against bytes.
const (
	// maxSlowdown limits how much later a layer may arrive as a delta.
	maxSlowdown = 1.1
	// The bytes of a link cost something if it has a limit, or carries less than slowLink bytes per second. There, an
	// ordinary layer may arrive up to maxPatience later, if that saves most of its bytes.
	slowLink    = 50e6 / 8
	maxPatience = 30 * time.Second
	// Otherwise no delta is requested for a layer that crosses the link within shortTransfer, or at more than fastLink
	// bytes per second. No processor rebuilds layers that fast.
	shortTransfer = 150 * time.Millisecond
	fastLink      = 25 << 20
	// minSlack is the delay that every step is allowed.
	minSlack = 500 * time.Millisecond
)

// patience returns how much later than without a delta the layer may still arrive. It ends when the layer becomes urgent.
func (a *attempt) patience() time.Duration {
	if a.Priority() >= transferv1.Priority_PRIORITY_ROLLOUT || a.rate >= slowLink && !a.Limited() {
		return 0
	}
	return max(maxPatience-time.Since(a.patientSince), 0)
}

// extendPatience lets the patience begin again after some time.
func (a *attempt) extendPatience(after time.Duration) { a.patientSince = time.Now().Add(after) }

// mayPay reports whether it is worth asking for a delta.
func (a *attempt) mayPay() bool {
	own, _ := a.Left()
	if a.transferTime(own) < minSlack && a.Overtakes() {
		return false // each answer waits behind the backlog, and would take longer than the layer
	}
	return a.rate > 0 && own > 0 && (a.patience() > 0 || a.rate <= fastLink && a.transferTime(own) >= shortTransfer)
}

func (a *attempt) transferTime(bytes int64) time.Duration { return timeFor(bytes, a.rate) }

func timeFor(bytes, rate int64) time.Duration { return seconds(float64(bytes) / float64(max(rate, 1))) }

// slack is how much later than planned a step may end, once there is no patience left.
func (a *attempt) slack() time.Duration {
	own, others := a.Left()
	return minSlack + a.transferTime(own/10+others)
}

// pays reports whether the offered delta, at the given size, is better than fetching the rest of the layer.
func (a *attempt) pays(size int64) bool {
	c := choice{rate: a.rate, patience: a.patience(), compute: seconds(a.offer.GetWaitSeconds()) + a.lanes.until(a.job())}
	c.layer, c.others = a.Left()
	c.delta = size - a.received(a.offer.GetDigest())
	return c.favoursDelta()
}

// received returns how many bytes of a blob the spool has.
func (s *Site) received(digest string) int64 {
	st, _ := s.Content.Local.Store.Spool().Stat(digest) // zero if it is not there
	return st.Received
}

// choice is one between a delta and its layer.
type choice struct {
	rate         int64         // 0: the time does not matter
	delta, layer int64         // the bytes that each still lacks
	others       int64         // those of the blobs that share the link
	compute      time.Duration // to make and apply the delta
	patience     time.Duration
}

func (c choice) favoursDelta() bool {
	if float64(c.delta) >= layerdelta.Worthwhile*float64(c.layer) {
		return false
	}
	takes := c.compute + timeFor(c.delta, c.rate)
	return c.rate == 0 || float64(takes) <= maxSlowdown*float64(timeFor(c.layer+c.others, c.rate)) ||
		c.delta < c.layer/2 && takes <= timeFor(c.layer, c.rate)+c.patience
}
