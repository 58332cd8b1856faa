package queue

import (
	"time"

	"github.com/fanout-io/fanout/internal/env"
)

const (
	backoffBase = 500 * time.Millisecond
	// BackoffMax bounds the wait after a failure of the registry.
	BackoffMax = 5 * time.Minute
	// FetchBackoffMax bounds the wait if there is no source for the content, or no root to publish through. The
	// problem may be fixed several hops away, without a notice here, and another attempt costs little.
	FetchBackoffMax = 15 * time.Second
	// RefusalPause is the mean time between two checks of old refs whose pull the registry refuses, however many there are.
	RefusalPause = 100 * time.Millisecond
)

// Delay returns the wait after some number of failures: doubled each time up to a limit, with jitter. It is always a
// little more than what the registry asked for, since the failed request may not have been the last one of the
// attempt.
func Delay(e *env.Env, failures int, maxDelay, minDelay time.Duration) time.Duration {
	delay := maxDelay
	if failures < 10 {
		delay = min(backoffBase<<failures, maxDelay)
	}
	delay = e.Between(delay/2, delay)
	if minDelay > 0 {
		minDelay += e.Between(minDelay/20, minDelay/10)
	}
	return max(delay, minDelay)
}
