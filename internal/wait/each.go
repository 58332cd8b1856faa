package wait

import (
	"context"

	"golang.org/x/sync/errgroup"
)

// ParallelSteps is the number of steps of one task that run at once.
const ParallelSteps = 16

// Each calls fn for 0 to n-1, up to ParallelSteps at once. It returns the first error, which cancels the others.
func Each(ctx context.Context, n int, fn func(ctx context.Context, i int) error) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(ParallelSteps)
	for i := range n {
		g.Go(func() error { return fn(ctx, i) })
	}
	return g.Wait()
}
