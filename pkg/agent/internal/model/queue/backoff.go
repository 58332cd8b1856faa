package queue

import (
	"time"

	"github.com/fanout-io/fanout/internal/env"
)

const (
	// backoffBase is the longest wait that Delay returns for 0 failures, unless the registry asks for more.
	backoffBase = 500 * time.Millisecond
	// BackoffMax bounds the wait after a failure of the registry.
	BackoffMax = 5 * time.Minute
	// FetchBackoffMax bounds the wait if there is no source for the content, or no leader to publish through.
	// It is short, because the cause may be fixed several hops away without a notification to this site, and
	// another attempt costs little.
	FetchBackoffMax = 15 * time.Second
	// RefusalPause is the mean time between two checks of old refs whose pull the registry refuses. It applies
	// to all such refs together, so the rate of checks does not grow with their number.
	RefusalPause = 100 * time.Millisecond
	// maxDoublings is the number of failures from which Delay uses its limit. It keeps the shift from overflowing.
	maxDoublings = 10
)

// Delay returns the wait after a number of failures. The wait doubles with each failure up to maxDelay, and
// has jitter.
//
// minDelay is the pause that the registry has asked for, or 0. The result is always a little longer than
// minDelay, since the failed request may not have been the last request of the attempt.
func Delay(e *env.Env, failures int, maxDelay, minDelay time.Duration) time.Duration {
	delay := maxDelay
	if failures < maxDoublings {
		delay = min(backoffBase<<failures, maxDelay)
	}
	delay = e.Between(delay/2, delay)

	if minDelay > 0 {
		minDelay += e.Between(minDelay/20, minDelay/10)
	}
	return max(delay, minDelay)
}
