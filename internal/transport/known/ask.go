package known

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

// headStart is how long an address may be silent before the next one is asked, too.
const headStart = 3 * time.Second

// Ask calls the agents at some addresses in their order, and returns the first result without an error. A dead machine
// is silent, and would use up the caller's time. So the calls overlap, and call must be safe to repeat. While only
// silent addresses are left, those that have failed are asked again.
//
// Ask fails when each address has failed. No call outlives it.
func Ask[T any](ctx context.Context, addrs []string, call func(ctx context.Context, addr string) (T, error)) (T, error) {
	var zero T
	if len(addrs) == 0 {
		return zero, errors.New("no address of another agent is known")
	}
	var calls sync.WaitGroup
	defer calls.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	type result struct {
		index int
		value T
		err   error
	}
	results := make(chan result, len(addrs)) // each address has one call at a time
	start := func(i int) {
		calls.Go(func() {
			value, err := call(ctx, addrs[i])
			results <- result{i, value, err}
		})
	}
	errs := make([]error, len(addrs))
	var failed []int // the addresses that may be asked again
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
			failed = append(failed, r.index)
		case <-time.After(headStart):
			for _, i := range failed {
				start(i)
			}
			failed = nil
		}
	}
	return zero, errors.Join(errs...)
}
