package web

import (
	"context"
	"time"

	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// pausePerGroup is how much longer the pause between two polls gets for each group. A large tree is polled
// less often, because each poll reads all its groups and rollouts.
const pausePerGroup = 15 * time.Millisecond

// problemSource returns the source of the feed "problems", which has a part for each problem. It polls instead
// of watching, because a problem can also begin only because time has passed.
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
		hasLeader := tree.NoRoot == "" // NoRoot is the reason why the agent's group has no leader.
		if hasLeader {
			// Errors are ignored here, because only headquarters answers these requests, and not for every
			// reader. The problems of sites are displayed in any case.
			_ = fabric.Rollouts(ctx, &adminv1.RolloutsRequest{}, func(r *adminv1.RolloutsResponse) error {
				rollouts.Rollouts = append(rollouts.Rollouts, view.RolloutsOf(r).Rollouts...)
				return nil
			})
			if conflicts, err = fabric.Conflicts(ctx); err == nil {
				deletions, _ = fabric.Deletions(ctx)
			}
		}

		p := parts{}
		problems := view.ProblemsOf(tree, rollouts, view.ConflictsOf(conflicts), view.DeletionsOf(deletions))
		for _, problem := range problems {
			p.put(problem.ID, problem)
		}
		if err := p.storeIn(f); err != nil {
			return err
		}

		// Wait before the next poll, unless a reader changes something.
		select {
		case <-ctx.Done():
		case <-f.stale:
		case <-time.After(time.Duration(len(tree.Groups)) * pausePerGroup):
		}
		return ctx.Err()
	}
}
