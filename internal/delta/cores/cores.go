// Package cores runs long computations on threads of low priority, so that they use the cores that are idle.
package cores

import (
	"context"
	"io"
	"runtime"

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
	n = max(n, 1)
	group, ctx := errgroup.WithContext(ctx)
	p := &pipeline[J, R]{
		group:      group,
		maxWorkers: n,
		newWorker:  newWorker,
		toWorkers:  make(chan task[J, R]),
		inOrder:    make(chan chan R, n),
	}

	p.start(func() error { return p.readJobs(ctx, next) })
	p.start(func() error { return p.emitResults(ctx, emit) })
	return group.Wait()
}

// A task is a job with its own channel for the result.
type task[J, R any] struct {
	job    J
	result chan R
}

// pipeline connects the stages of one call of Map.
type pipeline[J, R any] struct {
	group      *errgroup.Group // the first error of a stage ends the context of all stages
	maxWorkers int
	newWorker  func() func(J) (R, error)

	toWorkers chan task[J, R]
	// inOrder has the result channels of the tasks, in the order of their jobs. Its capacity limits how far
	// readJobs can run ahead of emitResults.
	inOrder chan chan R
}

// start runs a stage on its own thread of low priority.
func (p *pipeline[J, R]) start(stage func() error) {
	p.group.Go(func() error { return Run(stage) })
}

// readJobs passes each job from next to the workers. It starts them one by one, so a short input needs only a
// few threads.
func (p *pipeline[J, R]) readJobs(ctx context.Context, next func() (J, error)) error {
	defer close(p.toWorkers)
	for i := 0; ctx.Err() == nil; i++ {
		job, err := next()
		if err == io.EOF {
			// Only the regular end closes inOrder. After an error, emitResults stops because ctx ends.
			close(p.inOrder)
			return nil
		}
		if err != nil {
			return err
		}

		if i < p.maxWorkers {
			p.start(p.work)
		}
		result := make(chan R, 1) // with this buffer, a worker does not wait for emitResults
		send(ctx, p.inOrder, result)
		send(ctx, p.toWorkers, task[J, R]{job, result})
	}
	return context.Cause(ctx)
}

// work is one worker. It calls newWorker only once it has a job, since the other workers may take all of them.
func (p *pipeline[J, R]) work() error {
	var process func(J) (R, error)
	for t := range p.toWorkers {
		if process == nil {
			process = p.newWorker()
		}
		r, err := process(t.job)
		if err != nil {
			return err
		}
		t.result <- r
	}
	return nil
}

// emitResults waits for the result of one job after another, and passes it to emit.
func (p *pipeline[J, R]) emitResults(ctx context.Context, emit func(R) error) error {
	for {
		result, err := receive(ctx, p.inOrder)
		if err != nil {
			return err
		}
		if result == nil {
			return nil // inOrder was closed after the last job
		}

		r, err := receive(ctx, result)
		if err != nil {
			return err
		}
		if err := emit(r); err != nil {
			return err
		}
	}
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
