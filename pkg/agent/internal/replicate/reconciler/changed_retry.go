package reconciler

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
)

// An attempt ends with causes.ErrChanged if the registry or the catalog has changed while it ran. These
// constants define how soon it is repeated.
//
// Usually the next attempt sees the change, or the new record arrives a moment later and ends the wait. So the
// first retries come quickly. But the error can persist: a member that can't write its raft log keeps an old
// catalog, so the leader rejects each of its proposals. And a registry with replicas may alternate between two
// answers.
const (
	// ChangedImmediateRetries is the number of retries that follow at once.
	ChangedImmediateRetries = 2
	// ChangedFirstWait is the wait before the next retry. It doubles with each further retry, up to changedMaxWait.
	ChangedFirstWait = 20 * time.Millisecond
	changedMaxWait   = 5 * time.Second
	// changedMaxDoublings keeps the doubled wait from overflowing.
	changedMaxDoublings = 10
	// ChangedFailureThreshold is the number of such attempts in a row from which they count as a failure.
	ChangedFailureThreshold = 8
)

// ChangedWait returns the wait after an attempt that has ended with causes.ErrChanged. failures is the number
// of failed attempts before that one.
func ChangedWait(e *env.Env, failures int) time.Duration {
	if failures < ChangedImmediateRetries {
		return time.Millisecond
	}
	doublings := min(failures-ChangedImmediateRetries, changedMaxDoublings)
	limit := min(ChangedFirstWait<<doublings, changedMaxWait)
	return e.Between(limit/2, limit)
}

// WhileChanged calls try, with growing pauses, until try returns something other than causes.ErrChanged or ctx
// ends.
//
// diskError returns why the raft log can't be written, or nil. With such an error, this member's catalog can't
// catch up. So WhileChanged then gives up with causes.ErrBehind, once it has made ChangedFailureThreshold
// attempts.
func WhileChanged[T any](ctx context.Context, e *env.Env, diskError func() error, try func() (T, error)) (T, error) {
	for failures := 0; ; failures++ {
		result, err := try()
		if !errors.Is(err, causes.ErrChanged) {
			return result, err
		}

		if cause := diskError(); cause != nil && failures+1 >= ChangedFailureThreshold {
			return result, fmt.Errorf("%w: %w", causes.ErrBehind, cause)
		}
		if !wait.Sleep(ctx, ChangedWait(e, failures)) {
			return result, ctx.Err()
		}
	}
}
