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

// After a restore, headquarters takes back the newer settings that it can verify, and the groups keep the others.
// internal/rules/recovery has the model.

// restoreOrigins notes in the access table that its settings are only as new as a saved catalog.
func (l *leadership) restoreOrigins(ctx context.Context, actor string, saved *catalog.Snapshot) error {
	table := proto.CloneOf(cmp.Or(saved.Access(), &catalogv1.Access{}))
	if saved.Founded() || table.Epoch == "" {
		table.Epoch = saved.Position().GetEpoch() // as it was sent
	}
	_, err := l.restoreAccess(ctx, func(next *catalogv1.Access) *catalogv1.Access {
		next.Origins = recovery.RestoredOrigins(saved, table)
		next.Merged = nil
		next.ChangedBy = actor
		next.Epoch = l.node.Catalog().Position().GetEpoch()
		pull.RestoreProjects(next, pull.TableOf(table))
		return next
	})
	return err
}

// restoreAccess commits what change makes of a copy of the access table. It may call change several times.
func (l *leadership) restoreAccess(ctx context.Context, change func(*catalogv1.Access) *catalogv1.Access) (changed bool, _ error) {
	for {
		before := cmp.Or(l.node.Catalog().Access(), &catalogv1.Access{})
		next := change(proto.CloneOf(before))
		if proto.Equal(before, next) {
			return false, nil
		}
		results, err := l.propose(ctx, next.GetChangedBy(), []*catalogv1.Change{{Kind: &catalogv1.Change_RestoreAccess{
			RestoreAccess: &catalogv1.RestoreAccess{Access: next, Expect: before.GetVersion()}}}})
		switch {
		case err != nil:
			return false, err
		case results[0].Err == nil:
			return true, nil
		case !errors.Is(results[0].Err, catalog.ErrConflict):
			return false, refused("%v", results[0].Err)
		}
	}
}

// takeSettings takes back what is newer in the child's table, and the hashes that only the child has.
func (r *remindCall) takeSettings(ctx context.Context) error {
	n := r.leader.node
	reported := r.req.GetAccess()
	snap := n.Catalog()
	isReplaced := slices.Contains(snap.Recovery().GetReplaces(), reported.GetEpoch())
	if !n.cfg.isHeadquarters() || ancestorOf(snap.Ancestors(), reported.GetEpoch()) == nil && !isReplaced {
		return nil
	}
	if r.keys.VerifyAccess(reported, n.cfg.Env.Now()) != nil {
		// A hash needs no signature, since it counts only if headquarters has its checksum.
		reported = &catalogv1.Access{Epoch: snap.Ancestors()[0].GetPosition().GetEpoch(), PullHashes: reported.GetPullHashes()}
	}
	changed, err := r.leader.restoreAccess(ctx, func(own *catalogv1.Access) *catalogv1.Access {
		next := recovery.HistoryOf(snap).MergeSettings(own, reported)
		if !bytes.Equal(own.Pull, next.Pull) || !bytes.Equal(own.GroupConfigs, next.GroupConfigs) {
			pull.RestoreProjects(next, pull.TableOf(next))
		}
		return next
	})
	if isRefusal(err) { // the child must attach nevertheless, and keeps its settings
		r.logSkipped("settings", err)
		return nil
	}
	r.resp.Changed = r.resp.Changed || changed
	return err
}

// keepNewerSettings returns the table that a group stores when its parent reports one.
func keepNewerSettings(snap *catalog.Snapshot, received *catalogv1.Access, ancestors []*catalogv1.Ancestor) *catalogv1.Access {
	if snap.Recovery().GetMoveBackTo() == received.GetEpoch() {
		return received
	}
	return recovery.History{Epoch: received.GetEpoch(), Ancestors: ancestors}.MergeSettings(received, snap.Access())
}

// tableToPassOn returns the access table for the children. They could not verify one in which this group has kept settings,
// so they get that of the parent, and keep their own.
func (l *leadership) tableToPassOn(snap *catalog.Snapshot) *catalogv1.Access {
	table := snap.Access()
	if l.node.cfg.isHeadquarters() || len(table.GetMerged()) == 0 || table.GetSignature() == nil {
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

// differsInOrigins reports whether this group or its parent has merged newer settings into the same version of a table.
// Either may have given them up since.
func differsInOrigins(received, held *catalogv1.Access) bool {
	return isSameVersion(received, held) &&
		!proto.Equal(&catalogv1.Access{Origins: received.GetOrigins()}, &catalogv1.Access{Origins: held.GetOrigins()})
}

// takeRevocations repeats the revocations that takeSettings has left. It also works while a member is too old for that.
func (r *remindCall) takeRevocations(ctx context.Context) error {
	n := r.leader.node
	reported := r.req.GetAccess()
	if ancestorOf(n.Catalog().Ancestors(), reported.GetEpoch()) == nil {
		return nil
	}
	// Two children may return different revocations of one name, and the later one must stay.
	if err := r.leader.remindLock.Lock(ctx); err != nil {
		return err
	}
	defer r.leader.remindLock.Unlock()
	own := n.Catalog().Access()
	verifyErr := r.keys.VerifyAccess(reported, n.cfg.Env.Now())
	for _, revocation := range lostRevocations(reported, own) {
		if verifyErr != nil {
			r.logSkipped("revocations", verifyErr)
			break
		}
		// The author of the table stays, since that person administers a table that has only grants.
		if err := r.repeatDecision(ctx, "the revocation of "+revocation.GetId(), own.GetChangedBy(), &catalogv1.Change{
			Kind: &catalogv1.Change_SetRevocation{SetRevocation: &catalogv1.SetRevocation{Revocation: revocation}}}); err != nil {
			return err
		}
	}
	return nil
}

// lostRevocations returns the revocations of certificates that the next table lacks, or has with an earlier time.
func lostRevocations(old, next *catalogv1.Access) (lost []*catalogv1.Revocation) {
	kept := map[string]time.Time{}
	for _, r := range next.GetRevocations() {
		kept[r.GetId()] = r.GetAt().AsTime()
	}
	for _, r := range old.GetRevocations() {
		if !catalog.IsTakeover(r) && r.GetAt().AsTime().After(kept[r.GetId()]) {
			lost = append(lost, r)
		}
	}
	return lost
}

// lostAccess describes what is lost if one table replaces another.
func lostAccess(old, next *catalogv1.Access) (lost []string) {
	rules := func(t *catalogv1.Access) *catalogv1.Access {
		return &catalogv1.Access{
			Bindings:          t.GetBindings(),
			Grants:            t.GetGrants(),
			AllowSelfApproval: t.GetAllowSelfApproval(),
		}
	}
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
