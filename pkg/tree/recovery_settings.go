package tree

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// This file recovers the settings in the access table after a restore of headquarters. The access table is the
// signed document with the roles, grants, revoked certificates, pull accounts and Group documents, of which
// every group has a copy. The children return their tables in Remind calls, and these may be newer than the
// backup. Headquarters takes back the newer settings that it can verify, and the groups keep the others. The
// field Merged names the settings that were taken back or kept in this way.
//
// To show which of two settings is newer, a table stores the origin of each: the epoch and the version of the
// table that it comes from. The ancestors of a restored catalog are the earlier epochs that it continues. The
// whole model is in internal/rules/recovery/DESIGN.md.

// restoreOrigins stores in the access table that its settings come from the saved catalog. A setting that a
// child has changed since then will thus count as newer.
func (l *leadership) restoreOrigins(ctx context.Context, actor string, saved *catalog.Snapshot) error {
	table := proto.CloneOf(cmp.Or(saved.Access(), &catalogv1.Access{}))
	savedAtHeadquarters := saved.Founded()
	if savedAtHeadquarters || table.Epoch == "" {
		// Headquarters sends its table with the epoch of its catalog, so the children know it by that epoch.
		table.Epoch = saved.Position().GetEpoch()
	}

	_, err := l.updateRestoredAccess(ctx, func(next *catalogv1.Access) *catalogv1.Access {
		next.Origins = recovery.RestoredOrigins(saved, table)
		next.Merged = nil
		next.ChangedBy = actor
		next.Epoch = l.node.Catalog().Position().GetEpoch()
		pull.RestoreProjects(next, pull.TableOf(table))
		return next
	})
	return err
}

// updateRestoredAccess calls change on a copy of the access table, and commits the result if it differs. It reports
// whether it has changed the table. If the stored table has changed in the meantime, it starts again, so
// change may be called several times.
func (l *leadership) updateRestoredAccess(
	ctx context.Context, change func(*catalogv1.Access) *catalogv1.Access,
) (changed bool, _ error) {
	for {
		before := cmp.Or(l.node.Catalog().Access(), &catalogv1.Access{})
		next := change(proto.CloneOf(before))
		if proto.Equal(before, next) {
			return false, nil
		}

		restore := &catalogv1.RestoreAccess{Access: next, Expect: before.GetVersion()}
		results, err := l.propose(ctx, next.GetChangedBy(), []*catalogv1.Change{
			{Kind: &catalogv1.Change_RestoreAccess{RestoreAccess: restore}},
		})
		if err != nil {
			return false, err
		}

		refusal := results[0].Err
		if errors.Is(refusal, catalog.ErrConflict) {
			continue
		}
		if refusal != nil {
			return false, refused("%v", refusal)
		}
		return true, nil
	}
}

// takeSettings merges the child's access table into the table of headquarters. It takes back the settings that
// are newer there, and the hashes of pull secrets that only the child has. It does nothing below headquarters.
func (r *remindCall) takeSettings(ctx context.Context) error {
	n := r.leader.node
	reported := r.req.GetAccess()
	snap := n.Catalog()
	if !n.cfg.isHeadquarters() {
		return nil
	}

	// Ignore the table unless it comes from an earlier epoch of this catalog, or from a rival (another
	// restored headquarters) that a person has replaced.
	isFromAncestor := ancestorOf(snap.Ancestors(), reported.GetEpoch()) != nil
	isFromReplaced := slices.Contains(snap.Recovery().GetReplaces(), reported.GetEpoch())
	if !isFromAncestor && !isFromReplaced {
		return nil
	}

	if r.keys.VerifyAccess(reported, n.cfg.Env.Now()) != nil {
		reported = onlyPullHashes(reported, snap)
	}

	changed, err := r.leader.updateRestoredAccess(ctx, func(own *catalogv1.Access) *catalogv1.Access {
		next := recovery.HistoryOf(snap).MergeSettings(own, reported)
		// The pull settings and the Group documents may depend on the list of public projects, so restore that
		// list with them.
		if !bytes.Equal(own.Pull, next.Pull) || !bytes.Equal(own.GroupConfigs, next.GroupConfigs) {
			pull.RestoreProjects(next, pull.TableOf(next))
		}
		return next
	})
	// A refusal must not keep the child from attaching. The child then keeps its own settings.
	if isRefusal(err) {
		r.logSkipped("settings", err)
		return nil
	}

	r.resp.Changed = r.resp.Changed || changed
	return err
}

// onlyPullHashes returns the part of an unverified table that may be used: the hashes of pull secrets. A hash
// needs no signature, because it counts only if a pull account of headquarters has its checksum. The result has
// the epoch of the oldest ancestor of snap in place of the unverified epoch.
func onlyPullHashes(unverified *catalogv1.Access, snap *catalog.Snapshot) *catalogv1.Access {
	return &catalogv1.Access{
		Epoch:      snap.Ancestors()[0].GetPosition().GetEpoch(),
		PullHashes: unverified.GetPullHashes(),
	}
}

// keepNewerSettings returns the access table that a group stores when it receives one from its parent. That is
// the received table, merged with the group's own settings that are newer. If a person has ordered the group
// to move back to the received epoch, it is the received table alone.
func keepNewerSettings(snap *catalog.Snapshot, received *catalogv1.Access, ancestors []*catalogv1.Ancestor) *catalogv1.Access {
	if snap.Recovery().GetMoveBackTo() == received.GetEpoch() {
		return received
	}
	history := recovery.History{Epoch: received.GetEpoch(), Ancestors: ancestors}
	return history.MergeSettings(received, snap.Access())
}

// tableToPassOn returns the access table to send to the children. That is usually this group's own table.
//
// If this group has merged its own newer settings into a signed table, the children could not verify the
// result. They then get the table as the parent has sent it, and merge their own settings into it. The result
// is nil if this leader has not received that table yet.
func (l *leadership) tableToPassOn(snap *catalog.Snapshot) *catalogv1.Access {
	table := snap.Access()
	hasBrokenSignature := table.GetSignature() != nil && len(table.GetMerged()) > 0
	if l.node.cfg.isHeadquarters() || !hasBrokenSignature {
		return table
	}

	l.attach.mu.Lock()
	defer l.attach.mu.Unlock()
	if offered := l.attach.offered.access; isSameVersion(offered, table) {
		return offered
	}
	return nil
}

func isSameVersion(x, y *catalogv1.Access) bool {
	return x.GetEpoch() == y.GetEpoch() && x.GetVersion() == y.GetVersion()
}

// differsInOrigins reports whether two access tables have the same version but different origins. That means
// that this group or its parent has merged newer settings into the table, or has given up such settings.
func differsInOrigins(received, stored *catalogv1.Access) bool {
	if !isSameVersion(received, stored) {
		return false
	}
	// The origins are wrapped in otherwise empty tables, because proto.Equal compares only whole messages.
	receivedOrigins := &catalogv1.Access{Origins: received.GetOrigins()}
	storedOrigins := &catalogv1.Access{Origins: stored.GetOrigins()}
	return !proto.Equal(receivedOrigins, storedOrigins)
}

// takeRevocations commits the revocations in the child's table that this group still lacks after takeSettings.
// Unlike takeSettings, it also works while a member has an older agent.
func (r *remindCall) takeRevocations(ctx context.Context) error {
	n := r.leader.node
	reported := r.req.GetAccess()
	isFromAncestor := ancestorOf(n.Catalog().Ancestors(), reported.GetEpoch()) != nil
	if !isFromAncestor {
		return nil
	}

	// Two children may return different revocations of the same name. The lock ensures that the later one
	// stays.
	if err := r.leader.remindLock.Lock(ctx); err != nil {
		return err
	}
	defer r.leader.remindLock.Unlock()

	own := n.Catalog().Access()
	missing := lostRevocations(reported, own)
	if len(missing) == 0 {
		return nil
	}
	if err := r.keys.VerifyAccess(reported, n.cfg.Env.Now()); err != nil {
		r.logSkipped("revocations", err)
		return nil
	}

	for _, revocation := range missing {
		// The change is made in the name of the last author of this group's table. In a table with grants and
		// no roles, the last author is the administrator, and the change must not replace that person.
		change := &catalogv1.Change{
			Kind: &catalogv1.Change_SetRevocation{SetRevocation: &catalogv1.SetRevocation{Revocation: revocation}},
		}
		if err := r.repeatDecision(ctx, "the revocation of "+revocation.GetId(), own.GetChangedBy(), change); err != nil {
			return err
		}
	}
	return nil
}

// lostRevocations returns the revocations of certificates in old that next lacks, or has with an earlier time.
// They would be lost if next replaced old.
func lostRevocations(old, next *catalogv1.Access) (lost []*catalogv1.Revocation) {
	kept := map[string]time.Time{}
	for _, r := range next.GetRevocations() {
		kept[r.GetId()] = r.GetAt().AsTime()
	}

	for _, r := range old.GetRevocations() {
		// A takeover is stored as a revocation, but revokes no certificate. It records that fanout has taken
		// over from a replication rule of Harbor.
		if !catalog.IsTakeover(r) && r.GetAt().AsTime().After(kept[r.GetId()]) {
			lost = append(lost, r)
		}
	}
	return lost
}

// lostAccess describes for an operator what a group loses if its access table changes from old to next.
func lostAccess(old, next *catalogv1.Access) (lost []string) {
	rules := func(t *catalogv1.Access) *catalogv1.Access {
		return &catalogv1.Access{
			Bindings:          t.GetBindings(),
			Grants:            t.GetGrants(),
			AllowSelfApproval: t.GetAllowSelfApproval(),
		}
	}

	// Decided means that somebody has set the roles and grants, if only to none.
	if old.GetDecided() && !proto.Equal(rules(old), rules(next)) {
		lost = append(lost, "its roles and grants, which differ from those of headquarters")
	}
	if len(old.GetGroupConfigs()) > 0 && len(next.GetGroupConfigs()) == 0 {
		lost = append(lost, "the settings that headquarters has given to groups")
	}
	if pull.LosesLogins(old, next) {
		lost = append(lost, "its settings that require a login for pulls, which differ from those of headquarters")
	}

	var names []string
	for _, r := range lostRevocations(old, next) {
		names = append(names, r.GetId())
	}
	if len(names) > 0 {
		lost = append(lost, "the revocation of "+phrase.List(names, maxNamedLosses))
	}
	return lost
}
