package agent

import (
	"context"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// applyInitialAccess writes the access table from the file access.initial to the catalog, if the roles and
// grants of headquarters were never set. After that, only people change the table.
//
// applyInitialAccess tries again after each change of the node, until the roles and grants are set or ctx
// ends. Without that file, it returns at once.
func (a *Agent) applyInitialAccess(ctx context.Context) {
	changed, stop := a.Node.Watch()
	defer stop()

	hasLoggedError := false
	for a.initialAccess != nil {
		snap := a.Node.Catalog()
		// Decided is true once the roles and grants were set, even if to none.
		if snap.Access().GetDecided() {
			return
		}

		// Only the leader (IsRoot) of headquarters, where the catalog was founded, may set the table.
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
