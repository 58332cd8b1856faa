package known

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

// headStart is how long Ask waits for an answer before it also calls the next address.
const headStart = 3 * time.Second

// Ask runs call for the agents at addrs, in their order, and returns the first successful result.
//
// A dead machine does not answer at all, and would use up the caller's time. So Ask calls the next address
// after headStart, or as soon as a call fails, and lets the calls overlap. Whenever headStart passes without a
// result, it also calls the addresses that have failed again. So call must be safe to repeat, and to run
// concurrently.
//
// Ask returns an error when each address has failed at least once. All calls have ended when it returns.
func Ask[T any](ctx context.Context, addrs []string, call func(ctx context.Context, addr string) (T, error)) (T, error) {
	var zero T
	if len(addrs) == 0 {
		return zero, errors.New("no address of another agent is known")
	}

	// Deferred calls run in reverse order, so the remaining calls are canceled first, and then awaited.
	var calls sync.WaitGroup
	defer calls.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	type result struct {
		index int
		value T
		err   error
	}
	results := make(chan result, len(addrs)) // A send never blocks, since each address has one call at a time.
	start := func(i int) {
		calls.Go(func() {
			value, err := call(ctx, addrs[i])
			results <- result{i, value, err}
		})
	}

	errs := make([]error, len(addrs)) // the last error of each address, or nil if it has not failed yet
	var toRetry []int                 // the indexes of the addresses that may be called again

	// Each round starts the next address, and waits for one result or for headStart. The loop ends when every
	// address has an error.
	for next := 0; slices.Contains(errs, nil); next++ {
		if next < len(addrs) {
			start(next)
		}

		select {
		case r := <-results:
			if r.err == nil {
				return r.value, nil
			}
			errs[r.index] = fmt.Errorf("%s: %w", addrs[r.index], r.err)
			toRetry = append(toRetry, r.index)
		case <-time.After(headStart):
			for _, i := range toRetry {
				start(i)
			}
			toRetry = nil
		}
	}
	return zero, errors.Join(errs...)
}
