// Package cores runs long computations on threads of low priority, so that they use the cores that are idle.
package cores

import (
	"context"
	"io"
	"runtime"
	"sync"

	"golang.org/x/sync/errgroup"
)

// Run calls fn on a new thread of low priority, waits for it, and returns its error. Goroutines that fn starts
// do not get the low priority.
func Run(fn func() error) error {
	done := make(chan error, 1)
	go func() {
		// The thread is never unlocked, so it ends with this goroutine, and no other goroutine runs at its
		// priority.
		runtime.LockOSThread()
		lowerPriority()
		done <- fn()
	}()
	return <-done
}

// Map runs a pipeline of three stages on threads of low priority:
//
//   - next returns one job after another, and then io.EOF.
//   - Up to n workers turn jobs into results. Each worker calls newWorker before its first job, and uses the returned
//     function for all its jobs, so that function can keep its own buffers.
//   - emit receives the results in the order of their jobs.
//
// At most n+2 jobs and results exist at a time. Map returns the first error, after all calls of these
// functions have ended.
func Map[J, R any](
	ctx context.Context, n int, next func() (J, error), newWorker func() func(J) (R, error), emit func(R) error,
) error {
	type task struct {
		job    J
		result chan R
	}

	n = max(n, 1)
	group, ctx := errgroup.WithContext(ctx)
	start := func(fn func() error) { group.Go(func() error { return Run(fn) }) }

	// Each task has its own channel for its result. order holds these channels in the order of the jobs, and
	// its capacity limits how far next can run ahead of emit.
	tasks := make(chan task)
	order := make(chan chan R, n)

	worker := func() error {
		work := sync.OnceValue(newWorker)
		for t := range tasks {
			r, err := work()(t.job)
			if err != nil {
				return err
			}
			t.result <- r
		}
		return nil
	}

	// Read the jobs. Workers are started one by one, so a short input needs only a few threads.
	start(func() error {
		defer close(tasks)
		for i := 0; ctx.Err() == nil; i++ {
			job, err := next()
			if err == io.EOF {
				close(order)
				return nil
			}
			if err != nil {
				return err
			}

			if i < n {
				start(worker)
			}
			t := task{job, make(chan R, 1)} // with this buffer, a worker does not wait for emit
			send(ctx, order, t.result)
			send(ctx, tasks, t)
		}
		return context.Cause(ctx)
	})

	// Emit the results.
	start(func() error {
		for {
			result, err := receive(ctx, order)
			// result is nil in two cases: order was closed after the last job (err is nil), or ctx has ended.
			if result == nil {
				return err
			}

			r, err := receive(ctx, result)
			if err == nil {
				err = emit(r)
			}
			if err != nil {
				return err
			}
		}
	})

	return group.Wait()
}

// send sends v on a channel, unless ctx ends first.
func send[T any](ctx context.Context, to chan<- T, v T) {
	select {
	case to <- v:
	case <-ctx.Done():
	}
}

// receive returns the next value from a channel, or the zero value if the channel is closed. It returns an
// error if ctx ends first.
func receive[T any](ctx context.Context, from <-chan T) (v T, err error) {
	select {
	case v = <-from:
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	return v, err
}
