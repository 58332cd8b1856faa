package tree

import (
	"context"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// AcceptEpoch lets this group follow a foreign epoch, which is a catalog that does not continue its own. An
// empty epoch means the epoch that the parent has now. The parent then sends its whole catalog, which replaces
// the group's catalog in one step. Accepting the group's own epoch cancels an earlier call.
//
// AcceptEpoch returns the accepted epoch, and the group's position that will be replaced. After [ErrNotRoot],
// nothing was done. An [ErrRefused] gives the reason why there is nothing to accept.
func (n *Node) AcceptEpoch(ctx context.Context, actor, epoch string) (string, *catalogv1.Position, error) {
	if n.cfg.isHeadquarters() {
		return "", nil, refused("group %s is headquarters, which follows only its own epoch; accept the "+
			"epoch at the group that reports \"foreign epoch\"", n.cfg.Group)
	}
	l := n.leadership.Load()
	if l == nil {
		return "", nil, ErrNotRoot
	}

	snap := n.Catalog()
	if epoch == "" {
		offered, err := l.epochToAccept(snap)
		if err != nil {
			return "", nil, err
		}
		epoch = offered
	}

	// The parent's epoch also counts as foreign if it is this group's own epoch, but with different changes.
	// Accepting the epoch can't help in that case.
	ownPosition := snap.Position()
	parent, foreignEpoch := l.attach.parentAndForeignEpoch()
	hasOwnEpochDiverged := foreignEpoch == ownPosition.GetEpoch()
	if hasOwnEpochDiverged && epoch == foreignEpoch {
		problem, fix := n.describeForeignEpoch(parent, epoch)
		return "", nil, refused("%s; %s", problem, fix)
	}

	results, err := l.propose(ctx, actor, []*catalogv1.Change{
		{Kind: &catalogv1.Change_AcceptEpoch{AcceptEpoch: &catalogv1.AcceptEpoch{Epoch: epoch}}}})
	if err != nil {
		return "", nil, err
	}
	if err := results[0].Err; err != nil {
		return "", nil, refused("%v", err)
	}
	return epoch, ownPosition, nil
}

// epochToAccept returns the foreign epoch that the parent offers now, or the reason why there is none.
func (l *leadership) epochToAccept(snap *catalog.Snapshot) (string, error) {
	group := l.node.cfg.Group
	parent, offered := l.attach.parentAndForeignEpoch()
	if parent == "" {
		return "", refused("group %s is attached to no parent now, so there is no epoch to accept; "+
			"name one, or wait", group)
	}
	if offered != "" {
		return offered, nil
	}
	if snap.Accepted() != "" {
		return "", refused("epoch %s is already accepted, and will be received", snap.Accepted())
	}
	return "", refused("group %s follows %s: there is no foreign epoch to accept", group, parent)
}

// acceptIfEmpty accepts the parent's foreign epoch without an operator, if this group has no records and thus
// nothing to lose. That happens when headquarters was created again before it had published anything.
func (a *attachClient) acceptIfEmpty(ctx context.Context, welcome *treev1.Welcome) {
	node := a.leader.node
	if !mayAcceptWithoutOperator(node.Catalog(), welcome) {
		return
	}

	// After a failure, the next stream tries again.
	epoch := welcome.GetPosition().GetEpoch()
	if _, _, err := node.AcceptEpoch(ctx, "fanoutd", epoch); err != nil && ctx.Err() == nil {
		node.log.Warn("the parent's new catalog was not accepted", "error", err)
	}
}

// mayAcceptWithoutOperator reports whether the parent's welcome offers a foreign epoch that a group with the
// catalog snap can accept without a loss.
func mayAcceptWithoutOperator(snap *catalog.Snapshot, welcome *treev1.Welcome) bool {
	epoch := welcome.GetPosition().GetEpoch()
	switch {
	case !welcome.GetForeignEpoch():
		return false
	case welcome.GetRecovering():
		return false // the parent is still being restored from a backup
	case snap.Len() > 0:
		return false // the group has records to lose
	case epoch == snap.Position().GetEpoch(), epoch == snap.Accepted():
		return false // accepting would change nothing
	}

	// The group's revocations of certificates are lost unless the parent's epoch descends from the epoch of their
	// access table. Keep them: headquarters may yet be restored from a backup, and then needs them back.
	table := snap.Access()
	parentContinuesTable := ancestorOf(welcome.GetAncestors(), table.GetEpoch()) != nil
	return len(table.GetRevocations()) == 0 || parentContinuesTable
}
