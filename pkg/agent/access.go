package agent

import (
	"context"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// applyInitialAccess writes the access table from the file access.initial to the catalog, if headquarters has
// no table yet. After that, only people change the table. It tries again after each change of the node, and
// returns when the catalog has a table or ctx ends.
func (a *Agent) applyInitialAccess(ctx context.Context) {
	changed, stop := a.Node.Watch()
	defer stop()

	hasLoggedError := false
	for a.initialAccess != nil {
		snap := a.Node.Catalog()
		if snap.Access().GetDecided() {
			return
		}

		canApply := snap.Founded() && snap.Level() >= feature.Access && a.Node.IsRoot()
		if canApply {
			change := &catalogv1.Change{
				Kind: &catalogv1.Change_SetAccess{SetAccess: &catalogv1.SetAccess{Access: a.initialAccess}},
			}
			err := a.member.Change(ctx, "access.initial", change)
			if err != nil && ctx.Err() == nil && !hasLoggedError {
				a.Logger.Warn("access.initial is not applied yet", "error", err)
				hasLoggedError = true
			}
		}

		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}
