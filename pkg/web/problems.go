package web

import (
	"context"
	"time"

	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// pausePerGroup slows the polls of a large tree, since each one reads all its groups and rollouts.
const pausePerGroup = 15 * time.Millisecond

// problemSource has a part for each problem. It is polled, since problems also begin by the passing of time.
func problemSource(fabric Fabric) source {
	return func(ctx context.Context, f *feed) error {
		var tree view.Tree
		err := fabric.Tree(ctx, &adminv1.TreeRequest{}, func(r *adminv1.TreeResponse) error {
			tree = view.TreeOf(r)
			return nil
		})
		if err != nil {
			return err
		}
		var rollouts view.Rollouts
		var conflicts *adminv1.ConflictsResponse
		var deletions *adminv1.DeletionsResponse
		if tree.NoRoot == "" {
			// Only headquarters answers these, and not to each reader. The problems of sites are shown in any case.
			_ = fabric.Rollouts(ctx, &adminv1.RolloutsRequest{}, func(r *adminv1.RolloutsResponse) error {
				rollouts.Rollouts = append(rollouts.Rollouts, view.RolloutsOf(r).Rollouts...)
				return nil
			})
			if conflicts, err = fabric.Conflicts(ctx); err == nil {
				deletions, _ = fabric.Deletions(ctx)
			}
		}
		p := parts{}
		for _, problem := range view.ProblemsOf(tree, rollouts, view.ConflictsOf(conflicts), view.DeletionsOf(deletions)) {
			p.put(problem.ID, problem)
		}
		if err := p.storeIn(f); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
		case <-f.stale:
		case <-time.After(time.Duration(len(tree.Groups)) * pausePerGroup):
		}
		return ctx.Err()
	}
}
