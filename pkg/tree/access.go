package tree

import (
	"cmp"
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

// Who may do what is decided at headquarters. Heartbeats carry the table down, and every group stores it.

// checkAccessLevel refuses a change that a member could not apply. Such an entry would stop that member.
func (l *leadership) checkAccessLevel(c *catalogv1.Change) error {
	if c.GetReplaceRecords() != nil && l.n.Catalog().Level() < feature.ReplaceRecords {
		return refused("a member of group %s is too old to replace records: upgrade all of its agents", l.n.cfg.Group)
	}
	if c.GetSetPlan() != nil && l.n.Catalog().Level() < feature.Plans {
		return refused("plans can't be stored yet: upgrade all members of %s first", l.n.cfg.Group)
	}
	if c.GetAddFreezeException() != nil && l.n.Catalog().Level() < feature.FreezeExceptions {
		return refused("a rollback can't pass the freeze of %s yet: upgrade all of its agents", l.n.cfg.Group)
	}
	if c.GetUnpublish().GetPurge() && l.n.Catalog().Level() < feature.Lifecycle {
		return refused("images can't be purged yet: upgrade all members of %s first", l.n.cfg.Group)
	}
	if (c.GetSetBudgets() != nil || c.GetSetRateOverride() != nil) && l.n.Catalog().Level() < feature.Lifecycle {
		return refused("budgets can't be stored yet: upgrade all members of %s first", l.n.cfg.Group)
	}
	if c.GetSetGroupConfigs() != nil && l.n.Catalog().Level() < feature.GroupConfigs {
		return refused("the settings of groups can't be stored yet: upgrade all members of %s first", l.n.cfg.Group)
	}
	if c.GetApplySettings() != nil && l.n.Catalog().Level() < feature.ApplySettings {
		return refused("settings can't be changed in one step yet: upgrade all members of %s first", l.n.cfg.Group)
	}
	if c.GetSetPullAccess() != nil && l.n.Catalog().Level() < feature.PullAccounts {
		return refused("pull accounts can't be stored yet: upgrade all members of %s first", l.n.cfg.Group)
	}
	isRecovery := c.GetSetRecovery() != nil || c.GetTakeBack() != nil || c.GetRestoreAccess() != nil
	if isRecovery && l.n.Catalog().Level() < feature.Recovery {
		return refused("a decision about a restore can't be stored yet: upgrade all members of %s first", l.n.cfg.Group)
	}
	switch c.GetKind().(type) {
	case *catalogv1.Change_SetAccess, *catalogv1.Change_AddToken, *catalogv1.Change_DeleteToken,
		*catalogv1.Change_UseToken, *catalogv1.Change_SetRevocation, *catalogv1.Change_SetAuthority:
	default:
		return nil
	}
	if l.n.Catalog().Level() >= feature.Access {
		return nil
	}
	return refused("a member of group %s is too old to store who may do what: upgrade all of its agents",
		l.n.cfg.Group)
}

// changedAccess returns the access table for a heartbeat; nil if it is as last sent.
func (s *childSender) changedAccess() *catalogv1.Access {
	n := s.l.n
	snap := n.Catalog()
	if s.l.restores.Load() > 0 || recovery.IsPending(snap.Recovery()) {
		return nil // the saved table comes last, and a child may still return a newer one
	}
	now := s.tableFor(s.l.tableToPassOn(snap))
	if epoch := snap.Position().GetEpoch(); n.cfg.headquarters() && now.GetEpoch() != epoch {
		// Even an empty table replaces that of an earlier headquarters. One that a restore has left unchanged still
		// names the epoch before it, which is no ancestor.
		now = proto.CloneOf(cmp.Or(now, &catalogv1.Access{}))
		now.Epoch = epoch
	}
	if len(now.GetPeople())+len(now.GetMerged()) > 0 { // only this group uses them, and they are not signed
		now = proto.CloneOf(now)
		now.People = nil
		now.Merged = nil
	}
	if n.cfg.headquarters() {
		now = n.trust.signAccess(now, n.Catalog())
	}
	if now == nil || s.access != nil && proto.Equal(now, s.access) {
		return nil
	}
	s.access = now
	return now
}

// tableFor returns an access table with only those hashes of pull accounts that the child needs.
func (s *childSender) tableFor(table *catalogv1.Access) *catalogv1.Access {
	if table != s.whole { // each heartbeat asks
		s.whole = table
		s.narrowed = pull.Narrow(table, s.group)
	}
	return s.narrowed
}

// checkGrants ends the stream if headquarters now grants more or less to the child, which then attaches again.
func (s *childSender) checkGrants() error {
	if proto.Equal(catalog.Union(s.l.n.Catalog().Cut(s.group, s.asked)), s.demand) {
		return nil
	}
	return fmt.Errorf("%w: headquarters has changed what %s may have", errAgain, s.group)
}

// noteAccess stores the table that the parent reported, if it is newer. A group that has a member of an older
// version stores it as soon as that member is upgraded.
func (a *attachClient) noteAccess(ctx context.Context, w *treev1.Welcome, received *catalogv1.Access) error {
	n := a.l.n
	snap := n.Catalog()
	a.mu.Lock()
	a.offered.access = received
	outdated := received.GetEpoch() == w.GetPosition().GetEpoch() && received.GetVersion() < a.offered.accessVersion
	a.mu.Unlock()
	// A new headquarters knows no revocations until it is restored, and has been reminded of the later ones.
	otherEpoch := snap.Access() != nil && received.GetEpoch() != snap.Access().GetEpoch()
	if otherEpoch && (w.GetForeignEpoch() || w.GetPosition().GetEpoch() == "" || outdated) {
		return nil
	}
	if received == nil || snap.Level() < feature.Access {
		return nil
	}
	if held := snap.Access(); !catalog.NewerAccess(received, held) && !differsInOrigins(received, held) && !n.trust.provesAccess(received, held) {
		return nil
	}
	if err := n.trust.acceptAccess(received, snap.Access()); err != nil {
		n.trust.refuseAccess(n.log, err)
		return nil
	}
	received = keepNewerSettings(snap, received, w.GetAncestors())
	received = pull.Narrow(received, n.cfg.Group) // an older parent passes on all hashes that it has
	if proto.Equal(received, snap.Access()) {
		return nil
	}
	results, err := a.l.propose(ctx, actor, []*catalogv1.Change{
		{Kind: &catalogv1.Change_SetAccess{SetAccess: &catalogv1.SetAccess{Access: received}}}})
	if err != nil {
		return fmt.Errorf("storing who may do what: %w", err)
	}
	if err := results[0].Err; err != nil && !errors.Is(err, catalog.ErrUnchanged) {
		return fmt.Errorf("%w: the access table that the parent reported: %w", ErrRefused, err)
	}
	return a.obey(ctx, snap)
}
