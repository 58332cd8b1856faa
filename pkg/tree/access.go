package tree

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// The access table defines who may do what in the fabric. It also has the revoked certificates, and the
// settings that headquarters has for the groups. Headquarters decides its content. Heartbeats carry the table
// from each parent (changedAccess) to its children (storeAccess), and every group stores it in its catalog.
//
// A table has an epoch and a version. Within one epoch, a higher version replaces a lower one.

// changedAccess returns the access table for the next heartbeat, and records it as sent. It returns nil if the
// child already has that table, or if no table may be sent now.
func (s *childSender) changedAccess() *catalogv1.Access {
	snap := s.leader.node.Catalog()
	if s.leader.activeRestores.Load() > 0 || recovery.IsPending(snap.Recovery()) {
		// No table is sent during a restore. The table from the backup is written last, and a child may still
		// return a newer table.
		return nil
	}

	table := s.accessForChild(snap)
	if table == nil {
		return nil
	}
	if s.sentAccess != nil && proto.Equal(table, s.sentAccess) {
		return nil
	}
	s.sentAccess = table
	return table
}

// accessForChild returns the access table in the form in which the child gets it, or nil if there is none to pass
// on. Only headquarters sets the epoch and signs.
func (s *childSender) accessForChild(snap *catalog.Snapshot) *catalogv1.Access {
	node := s.leader.node
	table := s.narrowAccess(s.leader.tableToPassOn(snap))
	if !node.cfg.isHeadquarters() {
		return accessWithoutLocalFields(table)
	}

	table = accessWithEpoch(table, snap.Position().GetEpoch())
	table = accessWithoutLocalFields(table)
	return node.trust.signAccess(table, node.Catalog())
}

// accessWithEpoch returns the table with the given epoch, which is the current epoch of headquarters. It does
// not modify its argument.
func accessWithEpoch(table *catalogv1.Access, epoch string) *catalogv1.Access {
	if table.GetEpoch() == epoch {
		return table
	}
	if table == nil {
		// Even an empty table must be sent, to replace the table of an earlier headquarters.
		return &catalogv1.Access{Epoch: epoch}
	}

	// A table that a restore has left unchanged still names the epoch from before the restore, which is not an
	// ancestor of the current epoch.
	table = proto.CloneOf(table)
	table.Epoch = epoch
	return table
}

// accessWithoutLocalFields returns the table without People (the names of approvers) and Merged (the kinds of
// settings that were kept across a restore). Only this group uses these two fields, and they are not signed.
// The function does not modify its argument.
func accessWithoutLocalFields(table *catalogv1.Access) *catalogv1.Access {
	if len(table.GetPeople()) == 0 && len(table.GetMerged()) == 0 {
		return table
	}
	table = proto.CloneOf(table)
	table.People = nil
	table.Merged = nil
	return table
}

// narrowAccess returns the access table without the hashes of the pull accounts that the child does not need.
// It caches the last result, because it is called for every heartbeat.
func (s *childSender) narrowAccess(table *catalogv1.Access) *catalogv1.Access {
	if table != s.fullAccess {
		s.fullAccess = table
		s.narrowedAccess = pull.Narrow(table, s.group)
	}
	return s.narrowedAccess
}

// checkGrants returns an error if headquarters now allows the child to get more or fewer of its requested
// repositories than when the stream began. The error ends the stream, and makes the child attach again.
func (s *childSender) checkGrants() error {
	// Cut limits the requested repositories to those that headquarters grants.
	granted := catalog.Union(s.leader.node.Catalog().Cut(s.group, s.requested))
	if proto.Equal(granted, s.granted) {
		return nil
	}
	return fmt.Errorf("%w: headquarters has changed what %s may have", errAttachAgain, s.group)
}

// storeAccess stores the access table that the parent has sent, if it is an update of the group's own.
// received is nil if the parent has sent no table yet. A table that fails the check of its signature is only
// logged.
//
// storeAccess is called for every heartbeat, so a group whose feature level is too low stores the table as
// soon as its last old member is upgraded.
func (a *attachClient) storeAccess(ctx context.Context, welcome *treev1.Welcome, received *catalogv1.Access) error {
	node := a.leader.node
	snap := node.Catalog()
	stored := snap.Access()

	a.mu.Lock()
	a.offered.access = received
	versionWithRevocations := a.offered.accessVersion
	a.mu.Unlock()

	if received == nil || snap.Level() < feature.Access {
		return nil
	}
	// A table from another epoch must not undo the revocations in the stored table.
	isFromOtherEpoch := stored != nil && received.GetEpoch() != stored.GetEpoch()
	if isFromOtherEpoch && mayLackRevocations(received, welcome, versionWithRevocations) {
		return nil
	}
	if !node.isAccessUpdate(received, stored) {
		return nil
	}
	if err := node.trust.checkReceivedAccess(received, stored); err != nil {
		node.trust.logRefusedAccess(node.log, err)
		return nil
	}

	// After a restore of headquarters, the group keeps its settings that are newer than the backup.
	next := keepNewerSettings(snap, received, welcome.GetAncestors())
	// An older parent sends all hashes of pull accounts that it has, so they are narrowed here too.
	next = pull.Narrow(next, node.cfg.Group)
	if proto.Equal(next, stored) {
		return nil
	}
	if err := a.commitAccess(ctx, next); err != nil {
		return err
	}

	// The table also carries the settings that headquarters has for this group.
	return a.applyHeadquartersSettings(ctx, snap)
}

// mayLackRevocations reports whether the parent's table may lack revocations that this group has.
//
// A restored headquarters lacks the revocations that are newer than its backup, until this group has returned them
// (see service.Remind). versionWithRevocations is the first version of its table that includes them.
func mayLackRevocations(received *catalogv1.Access, welcome *treev1.Welcome, versionWithRevocations uint64) bool {
	if welcome.GetForeignEpoch() {
		return true // the parent's catalog does not continue this group's catalog
	}
	parentEpoch := welcome.GetPosition().GetEpoch()
	if parentEpoch == "" {
		return true // the parent has no catalog, like a new headquarters that is not restored yet
	}
	return received.GetEpoch() == parentEpoch && received.GetVersion() < versionWithRevocations
}

// isAccessUpdate reports whether the received table should replace the stored one. A table of the same version does
// so if settings were merged into only one of the two (their origins differ), or if it adds a valid signature.
func (n *Node) isAccessUpdate(received, stored *catalogv1.Access) bool {
	return catalog.NewerAccess(received, stored) ||
		differsInOrigins(received, stored) ||
		n.trust.addsValidSignature(received, stored)
}

// commitAccess commits an access table to the group's catalog.
func (a *attachClient) commitAccess(ctx context.Context, table *catalogv1.Access) error {
	change := &catalogv1.Change{Kind: &catalogv1.Change_SetAccess{SetAccess: &catalogv1.SetAccess{Access: table}}}
	results, err := a.leader.propose(ctx, leaderActor, []*catalogv1.Change{change})
	if err != nil {
		return fmt.Errorf("storing who may do what: %w", err)
	}
	if err := results[0].Err; err != nil && !errors.Is(err, catalog.ErrUnchanged) {
		return fmt.Errorf("%w: the access table that the parent reported: %w", ErrRefused, err)
	}
	return nil
}
