package reconciler

import (
	"context"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/tree"
)

// minHurryInterval is the minimum time between two retries of all failed refs that changes of the roster
// cause.
const minHurryInterval = 250 * time.Millisecond

// FollowRoster watches the roster, which lists the agents that this site can use, until ctx ends. It retries
// failed work at once when there is another agent to fetch from, or a new leader to publish through.
func (f *Follower) FollowRoster(ctx context.Context) {
	changed, stop := f.Node.WatchRoster()
	defer stop()

	var last tree.Roster
	for {
		if roster := f.Node.Roster(); !hasSameSources(last, roster) {
			last = roster
			// Tags are put oldest first, but failing refs have left that order. Let them rejoin it, and end
			// their backoff.
			f.Refs.RejoinOrder()
			f.Queue.Hurry()
			if !wait.Sleep(ctx, minHurryInterval) {
				return
			}
			continue // The roster may have changed again during the pause.
		}

		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}

// hasSameSources reports whether two rosters name the same agents to fetch from and to publish through.
func hasSameSources(x, y tree.Roster) bool {
	// Root is the leader, and Carrier is the member that fetches over the link to the parent group.
	hasSameLeader := x.Root == y.Root && x.RootAddr == y.RootAddr
	hasSameLink := x.Carrier == y.Carrier && x.Parent == y.Parent
	return hasSameLeader && hasSameLink && slices.Equal(x.Members, y.Members) && slices.Equal(x.Parents, y.Parents)
}
