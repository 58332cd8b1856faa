package agent

import (
	"context"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// applyInitialAccess writes the access table from the file access.initial to the catalog, if the roles and
// grants of headquarters were never set. After that, only people change the table.
//
// applyInitialAccess tries again after each change of the node, until the roles and grants are set or ctx
// ends. Without that file, it returns at once.
func (a *Agent) applyInitialAccess(ctx context.Context) {
	if a.initialAccess == nil {
		return
	}

	changed, stop := a.Node.Watch()
	defer stop()

	hasLoggedError := false
	for {
		snap := a.Node.Catalog()
		// Decided is true once the roles and grants were set, even if to none.
		if snap.Access().GetDecided() {
			return
		}

		err := a.proposeInitialAccess(ctx, snap)
		if err != nil && ctx.Err() == nil && !hasLoggedError {
			a.Logger.Warn("access.initial is not applied yet", "error", err)
			hasLoggedError = true
		}

		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}

// proposeInitialAccess makes one attempt to set the access table. It does nothing while this member can't do so.
func (a *Agent) proposeInitialAccess(ctx context.Context, snap *catalog.Snapshot) error {
	if !snap.Founded() {
		return nil // Only headquarters founds a catalog, and only it may set the table.
	}
	if snap.Level() < feature.Access {
		return nil // The group's feature level does not support access tables yet.
	}
	if isLeader := a.Node.IsRoot(); !isLeader {
		return nil
	}

	change := &catalogv1.Change{
		Kind: &catalogv1.Change_SetAccess{SetAccess: &catalogv1.SetAccess{Access: a.initialAccess}},
	}
	return a.member.Change(ctx, "access.initial", change)
}
