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

// problemSource returns the source of the feed "problems", a watched document with a part for each problem. It
// polls instead of watching, because a problem can also begin only because time has passed. Each call of the source
// polls once, and the hub calls it again after it has returned.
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

		p := parts{}
		for _, problem := range collectProblems(ctx, fabric, tree) {
			p.put(problem.ID, problem)
		}
		if err := p.storeIn(f); err != nil {
			return err
		}

		// Wait before the next poll.
		select {
		case <-ctx.Done():
		case <-f.stale: // A person has changed something on the page.
		case <-time.After(time.Duration(len(tree.Groups)) * pausePerGroup):
		}
		return ctx.Err()
	}
}

// collectProblems returns the problems of the tree, and those of the rollouts, conflicts and deletions if it can
// get them. Only headquarters answers the requests for these three, and not for every user. So their errors are
// ignored, and the problems of the tree are displayed in any case.
func collectProblems(ctx context.Context, fabric Fabric, tree view.Tree) []view.Problem {
	var rollouts view.Rollouts
	var conflicts *adminv1.ConflictsResponse
	var deletions *adminv1.DeletionsResponse

	hasLeader := tree.NoRoot == "" // NoRoot is the reason why the agent's group has no leader.
	if hasLeader {
		_ = fabric.Rollouts(ctx, &adminv1.RolloutsRequest{}, func(r *adminv1.RolloutsResponse) error {
			rollouts.Rollouts = append(rollouts.Rollouts, view.RolloutsOf(r).Rollouts...)
			return nil
		})

		var err error
		conflicts, err = fabric.Conflicts(ctx)
		if err == nil { // An agent that refuses one of the two lists is not asked for the other.
			deletions, _ = fabric.Deletions(ctx)
		}
	}
	return view.ProblemsOf(tree, rollouts, view.ConflictsOf(conflicts), view.DeletionsOf(deletions))
}
