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

// How soon work is tried again after ErrChanged. Mostly the next attempt sees the change, or the catalog
// brings it a moment later and ends the wait. But it can continue: a member that can't write its raft log has
// an old catalog, which the leader contradicts each time; and a registry with replicas may give two answers
// in turn.
const (
	ChangedImmediateRetries = 2 // attempts that follow at once
	ChangedFirstWait        = 20 * time.Millisecond
	changedMaxWait          = 5 * time.Second
	ChangedFailureThreshold = 8 // attempts in a row after which it counts as a failure
)

// ChangedWait returns the wait after an attempt that met ErrChanged, given how many failed before it.
func ChangedWait(e *env.Env, failures int) time.Duration {
	if failures < ChangedImmediateRetries {
		return time.Millisecond
	}
	d := min(ChangedFirstWait<<min(failures-ChangedImmediateRetries, 10), changedMaxWait)
	return e.Between(d/2, d)
}

// WhileChanged calls try again, ever more rarely, as long as it returns ErrChanged. It ends with ctx, or with
// ErrBehind if disk returns why the raft log can't be written.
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
