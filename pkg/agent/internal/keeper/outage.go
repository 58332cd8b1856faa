package keeper

import (
	"context"
	"slices"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/work"
	"github.com/fanout-io/fanout/pkg/tree"
)

const (
	// checkEvery is the time between two checks of a registry that answers.
	checkEvery = 10 * time.Second
	// checkAgain is the time between two checks of a registry that does not answer, and the least between any
	// two.
	checkAgain = time.Second
	// hurryEvery is the least time between two events that end the waits of failed refs.
	hurryEvery = 250 * time.Millisecond
	// sweepAgain is the least time between two sweeps.
	sweepAgain = 2 * time.Second
)

// CheckRegistry checks regularly whether the registry answers and accepts the credentials, and at once when a
// request got no answer.
func (k *Keeper) CheckRegistry(ctx context.Context) {
	for {
		cctx, cancel := context.WithTimeout(ctx, checkEvery)
		err := k.Registry.Ping(cctx)
		if err == nil {
			// It may have been replaced since the last check.
			if _, merr := k.History.CheckMarker(cctx); merr != nil {
				k.Logger.Debug("the registry's marker was not checked", "error", merr)
			}
		}
		cancel()
		if ctx.Err() != nil {
			return
		}
		k.SetRegistryError(err)
		wait := checkEvery
		if err != nil {
			wait = checkAgain
		}
		if _, alive := k.RecheckRegistry.Wait(ctx, checkAgain/2, k.Env.Between(wait/2, wait)); !alive {
			return
		}
	}
}

// SetRegistryError notes the outcome of a check. When the registry answers again, failed work is retried at
// once, and a sweep begins: notifications of the last pushes may be missing, and the content may have
// changed.
func (k *Keeper) SetRegistryError(err error) {
	was := k.Checks.Update(func(s *local.RegistryState) {
		if s.Err == nil {
			s.Since = time.Now()
		}
		s.Err = err
	}).Err
	if (err == nil) == (was == nil) {
		return
	}
	k.Progress.Touch()
	if err != nil {
		k.ReportError("RegistryUnavailable", "", "", err)
		return
	}
	k.Events.Normal("RegistryAvailable", "", k.Address)
	k.Queue.Hurry()
	k.History.Stale.Set()
}

// FollowRoster retries failed work at once when there is another agent to fetch from, or a new root to
// publish through.
func (k *Keeper) FollowRoster(ctx context.Context) {
	changed, stop := k.Node.WatchRoster()
	defer stop()
	var was tree.Roster
	for {
		if now := k.Node.Roster(); !sameSources(was, now) {
			was = now
			k.Queue.Hurry()
			if !work.Sleep(ctx, hurryEvery) {
				return
			}
			continue // it may have changed meanwhile
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}

// sameSources reports whether two rosters name the same agents to fetch from and to publish through.
func sameSources(x, y tree.Roster) bool {
	return x.Root == y.Root && x.RootAddr == y.RootAddr && x.Carrier == y.Carrier && x.Parent == y.Parent &&
		slices.Equal(x.Members, y.Members) && slices.Equal(x.Parents, y.Parents)
}
