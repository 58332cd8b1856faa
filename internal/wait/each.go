package wait

import (
	"context"

	"golang.org/x/sync/errgroup"
)

// ParallelSteps is the maximum number of steps of one task that run at the same time.
const ParallelSteps = 16

// Each calls fn for each i from 0 to n-1, with up to ParallelSteps calls at the same time, and waits for all
// calls. It returns the first error. That error also cancels the context of the other calls.
func Each(ctx context.Context, n int, fn func(ctx context.Context, i int) error) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(ParallelSteps)
	for i := range n {
		g.Go(func() error { return fn(ctx, i) })
	}
	return g.Wait()
}
