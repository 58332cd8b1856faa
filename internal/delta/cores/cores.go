// Package cores runs long computations on threads of low priority, so that they use the cores that are idle.
package cores

import (
	"context"
	"io"
	"runtime"
	"sync"

	"golang.org/x/sync/errgroup"
)

// Run calls fn on a thread of low priority, and waits for it.
func Run(fn func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread ends with the goroutine
		lower()
		done <- fn()
	}()
	return <-done
}

// Map runs a pipeline. next returns one job after another, and then io.EOF. Up to n workers turn jobs into results, and
// emit gets these in the order of the jobs. Each worker calls newWorker before its first job, so it can keep its own
// buffers. At most n+2 jobs and results exist at a time. Map returns the first error, when all its calls have ended.
func Map[J, R any](
	ctx context.Context, n int, next func() (J, error), newWorker func() func(J) (R, error), emit func(R) error,
) error {
	type task struct {
		job    J
		result chan R
	}
	n = max(n, 1)
	g, ctx := errgroup.WithContext(ctx)
	start := func(fn func() error) { g.Go(func() error { return Run(fn) }) }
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
	start(func() error {
		defer close(tasks)
		for i := 0; ctx.Err() == nil; i++ {
			job, err := next()
			if err == io.EOF {
				close(order)
				return nil
			} else if err != nil {
				return err
			}
			if i < n {
				start(worker)
			}
			t := task{job, make(chan R, 1)}
			send(ctx, order, t.result)
			send(ctx, tasks, t)
		}
		return context.Cause(ctx)
	})
	start(func() error {
		for {
			result, err := receive(ctx, order)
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
	return g.Wait()
}

func send[T any](ctx context.Context, to chan<- T, v T) {
	select {
	case to <- v:
	case <-ctx.Done():
	}
}

func receive[T any](ctx context.Context, from <-chan T) (v T, err error) {
	select {
	case v = <-from:
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	return v, err
}
