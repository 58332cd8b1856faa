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

	calls := &callSet[T]{
		addrs:   addrs,
		call:    call,
		results: make(chan callResult[T], len(addrs)),
		errs:    make([]error, len(addrs)),
	}
	// On return, the remaining calls are first canceled, and then awaited.
	defer calls.running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	for !calls.haveAllFailed() {
		calls.startNext(ctx)
		select {
		case r := <-calls.results:
			if r.err == nil {
				return r.value, nil
			}
			calls.recordFailure(r)
		case <-time.After(headStart):
			calls.retryFailed(ctx)
		}
	}
	return zero, errors.Join(calls.errs...)
}

// callSet tracks the calls of one Ask. It identifies an address by its index in addrs.
type callSet[T any] struct {
	addrs []string
	call  func(ctx context.Context, addr string) (T, error)

	running sync.WaitGroup
	// results has room for one result of each address. An address has one call at a time, so a send never blocks.
	results chan callResult[T]

	next    int     // the first address that was not called yet
	errs    []error // the last error of each address, or nil if it has not failed yet
	toRetry []int   // the addresses that have failed, and were not called again yet
}

// callResult is the outcome of one call.
type callResult[T any] struct {
	index int
	value T
	err   error
}

// startNext calls the first address that was not called yet, if there is one.
func (s *callSet[T]) startNext(ctx context.Context) {
	if s.next < len(s.addrs) {
		s.start(ctx, s.next)
		s.next++
	}
}

// retryFailed calls the addresses again whose last call has failed.
func (s *callSet[T]) retryFailed(ctx context.Context) {
	for _, index := range s.toRetry {
		s.start(ctx, index)
	}
	s.toRetry = nil
}

// start calls one address in the background.
func (s *callSet[T]) start(ctx context.Context, index int) {
	s.running.Go(func() {
		value, err := s.call(ctx, s.addrs[index])
		s.results <- callResult[T]{index, value, err}
	})
}

func (s *callSet[T]) recordFailure(r callResult[T]) {
	s.errs[r.index] = fmt.Errorf("%s: %w", s.addrs[r.index], r.err)
	s.toRetry = append(s.toRetry, r.index)
}

// haveAllFailed reports whether each address has failed at least once.
func (s *callSet[T]) haveAllFailed() bool { return !slices.Contains(s.errs, nil) }
