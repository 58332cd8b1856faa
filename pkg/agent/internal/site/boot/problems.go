package boot

import (
	"time"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// dataLossNoticeTime is how long a site reports the loss of its data directory if it recovers without help.
const dataLossNoticeTime = 24 * time.Hour

// Problem returns the condition of a headquarters that does not work as usual (see Member.Unofficial).
// That covers two cases:
//
//   - Headquarters is suspended: it has lost its data, is being restored, or was replaced.
//   - Headquarters was restored, and no group follows it yet.
//
// Problem returns nil in any other case, and until the raft log has been replayed.
func (l *Loader) Problem() *treev1.Trouble {
	if !l.Node.Replayed() || !l.Node.Unofficial() {
		return nil
	}

	snap := l.Node.Catalog()
	fileWaits, loadErr := l.Loading()
	state := snap.Recovery()
	recoveryHasBegun := state != nil
	// formerAlive is set if the headquarters that this one is to replace was found to be still running.
	formerAlive := state.GetFormerAlive()
	switch {
	case recovery.IsReplaced(state):
		return causes.Replaced(state.GetSuccessor())
	case recovery.IsUnfollowed(state):
		return causes.RestoreUnfollowed()
	case formerAlive != "":
		return causes.FormerHeadquartersAlive(formerAlive)
	case loadErr != nil:
		return causes.RestoreFailed(l.savedCatalogPath(), loadErr)
	case !fileWaits && isPartlyLoaded(snap):
		// The load has not finished, and there is no saved catalog from which to repeat it.
		return causes.RestoreIncomplete()
	case fileWaits || recoveryHasBegun:
		return causes.RestoreUnfinished()
	}
	return causes.DataLost(l.config.DataDir)
}

// isPartlyLoaded reports whether a restore has begun to load records into the catalog, and has not loaded all of them.
func isPartlyLoaded(snap *catalog.Snapshot) bool {
	return snap.Restoring() || snap.Recovery().GetPhase() == catalogv1.Recovery_PHASE_LOADING
}

// Notices returns the conditions that a site reports after a data loss or a restore, although it works.
func (l *Loader) Notices() (out []*treev1.Trouble) {
	if !l.Node.Replayed() || l.Node.Suspended() {
		return nil
	}

	if since := l.EmptySince(); !since.IsZero() && l.Env.Since(since) < dataLossNoticeTime {
		out = append(out, causes.FoundEmpty(l.config.DataDir))
	}
	if addr := l.Node.SecondHeadquarters(); addr != "" {
		out = append(out, causes.SecondHeadquarters(addr))
	}
	if addrs := l.Node.Predecessors(); len(addrs) > 0 {
		out = append(out, causes.PredecessorRuns(addrs))
	}

	if waiting := l.Node.Catalog().AwaitingPolicy(); len(waiting) > 0 {
		out = append(out, causes.PolicyLost(waiting))
	}
	return out
}
