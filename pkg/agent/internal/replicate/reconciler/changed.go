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
	ChangedImmediateRetries = 2 // attempts that follow at once
	ChangedFirstWait        = 20 * time.Millisecond
	changedMaxWait          = 5 * time.Second
	ChangedFailureThreshold = 8 // attempts in a row after which it counts as a failure
)

// ChangedWait returns the wait after an attempt that has ended with causes.ErrChanged. failures is the number
// of failed attempts before that one.
func ChangedWait(e *env.Env, failures int) time.Duration {
	if failures < ChangedImmediateRetries {
		return time.Millisecond
	}
	d := min(ChangedFirstWait<<min(failures-ChangedImmediateRetries, 10), changedMaxWait)
	return e.Between(d/2, d)
}

// WhileChanged calls try, with growing pauses, until it returns something other than causes.ErrChanged or ctx
// ends. diskError returns why the raft log can't be written, or nil. If it returns an error after several
// attempts, this member's catalog can't catch up, so WhileChanged gives up with causes.ErrBehind.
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
