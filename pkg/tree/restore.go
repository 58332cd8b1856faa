package tree

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"runtime"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/lost"
	"github.com/fanout-io/fanout/pkg/trust"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// This file restores a saved catalog at headquarters. That starts a new epoch, which is a new history of the
// catalog. The earlier epochs that it continues are its ancestors. The saved catalog is either a backup of
// headquarters (Snapshot.Founded is true), or the catalog of a group below, which headquarters then adopts.
//
// The catalog stores the progress of a restore in a Recovery message. recovery.go finishes the restore, when
// the groups have returned the changes that the saved catalog lacks. RestoreCatalog and RestoreRecords try to
// do that by themselves, while BeginRestore leaves it to a person.

// A restore is written in parts, each as one entry of the raft log. These constants limit one part.
const (
	maxRestoreItems = 500
	maxRestoreBytes = 256 << 10
)

// RestoreCatalog restores a saved catalog. It must be called at the leader of a headquarters that has
// published nothing. It returns the position at which the new epoch begins.
//
// The restore is first tried on an empty state machine. After the real restore, RestoreCatalog waits a short
// time for the groups to return what they have beyond the backup. It then finishes the restore like
// [Node.FinishRestore], unless that needs a person.
//
// After [ErrNotRoot], nothing was done. An [ErrRefused] gives the reason why the catalog can't be restored.
// After any other error, the catalog may be partly restored, and nothing can be published until the caller
// restores it again.
func (n *Node) RestoreCatalog(ctx context.Context, actor string,
	saved *catalog.Snapshot) (*catalogv1.Position, error) {
	records := func(yield func(*catalogv1.Record, error) bool) {
		for rec := range saved.Records() {
			if !yield(rec, nil) {
				return
			}
		}
	}
	return n.RestoreRecords(ctx, actor, saved, records)
}

// RestoreRecords is like [Node.RestoreCatalog], but takes the records from an iterator instead of from saved,
// so that they can be read from a file. It iterates twice: for the trial and for the real restore. The trial
// is over before the restore begins, so only one copy of the catalog is in memory.
func (n *Node) RestoreRecords(ctx context.Context, actor string, saved *catalog.Snapshot,
	records iter.Seq2[*catalogv1.Record, error]) (*catalogv1.Position, error) {
	position, err := n.restore(ctx, actor, saved, records, catalogv1.Recovery_PHASE_FINISHING)

	// Try to finish even after an error. The caller may have given up, or the last step may have succeeded
	// although its outcome is unknown.
	if l := n.leadership.Load(); l != nil {
		l.finishAutomatically()
	}
	return position, err
}

// BeginRestore is like [Node.RestoreRecords], but does not finish the restore. Only [Node.FinishRestore] does
// that.
func (n *Node) BeginRestore(ctx context.Context, actor string, saved *catalog.Snapshot,
	records iter.Seq2[*catalogv1.Record, error]) (*catalogv1.Position, error) {
	return n.restore(ctx, actor, saved, records, catalogv1.Recovery_PHASE_WAITING)
}

// restore writes a saved catalog to the raft log, and leaves the recovery of headquarters in the given phase.
// It returns the position at which the new epoch begins.
func (n *Node) restore(ctx context.Context, actor string, saved *catalog.Snapshot,
	records iter.Seq2[*catalogv1.Record, error], phase catalogv1.Recovery_Phase) (*catalogv1.Position, error) {
	if !n.cfg.isHeadquarters() {
		return nil, refused("group %s follows %s: a catalog is restored at headquarters, %s", n.cfg.Group,
			grouppath.Parent(n.cfg.Group), grouppath.Headquarters(n.cfg.Group))
	}
	l := n.leadership.Load()
	if l == nil {
		return nil, ErrNotRoot
	}
	if err := checkRestorable(saved); err != nil {
		return nil, err
	}

	if err := l.restoreLock.Lock(ctx); err != nil {
		return nil, err
	}
	defer l.restoreLock.Unlock()

	settings, err := n.restoredSettings(l, saved)
	if err != nil {
		return nil, err
	}

	restoreID := randomID()
	epoch := randomID()
	state := n.newRecovery(saved)
	if !saved.Founded() { // the catalog comes from a group below
		// Reading these records also adds to state. That is in time, because state is written with the last
		// part, after all records.
		records = n.adoptedRecords(saved, records, state)
	}
	parts := restoreParts(saved, records, settings, n.cfg.Group, &catalogv1.RestoreCatalog{
		Id:       restoreID,
		Epoch:    epoch,
		Recovery: state,
	})

	total, err := n.runRestoreTrial(ctx, actor, parts)
	if err != nil {
		return nil, err
	}

	// Without a garbage collection, the catalog of the trial would stay in memory while the real one grows.
	runtime.GC()

	l.activeRestores.Add(1)
	defer l.activeRestores.Add(-1)
	if err := l.commitRestoreParts(ctx, actor, parts, total); err != nil {
		return nil, err
	}

	if err := l.endLoading(ctx, actor, saved, phase); err != nil {
		return nil, fmt.Errorf("%w: the restore may not be complete, so repeat it: %v", ErrUnknownOutcome, err)
	}

	revision := saved.Position().GetRevision()
	if n.Catalog().Level() >= feature.RevisionRanges {
		revision = recovery.InOwnRange(revision, state)
	}
	return &catalogv1.Position{Epoch: epoch, Revision: revision, Sum: saved.Position().GetSum()}, nil
}

// endLoading marks the settings as coming from the saved catalog, and moves the Recovery to the next phase.
func (l *leadership) endLoading(
	ctx context.Context, actor string, saved *catalog.Snapshot, next catalogv1.Recovery_Phase,
) error {
	// The catalog stores no Recovery while a member has an older agent. The restore is then already finished.
	if l.node.Catalog().Recovery() == nil {
		return nil
	}
	if err := l.restoreOrigins(ctx, actor, saved); err != nil {
		return err
	}
	return l.changeRecovery(ctx, actor, func(r *catalogv1.Recovery) { r.Phase = next })
}

// commitRestoreParts commits the parts of a restore one after the other, because each builds on the previous
// one. total is the number of parts, for the text of an error.
func (l *leadership) commitRestoreParts(
	ctx context.Context, actor string, parts iter.Seq2[*catalogv1.Change, error], total int,
) error {
	number := 0
	for part, err := range parts {
		number++
		if err != nil {
			return l.restorePartError(err, number, total)
		}
		results, err := l.propose(ctx, actor, []*catalogv1.Change{part})
		if err != nil {
			return l.restorePartError(err, number, total)
		}
		if err := restoreRefusal(results[0].Err); err != nil {
			return l.restorePartError(err, number, total)
		}
	}
	return nil
}

// restorePartError returns the error of a restore in which a part has failed with err. The first part has the
// number 1.
func (l *leadership) restorePartError(err error, number, total int) error {
	// If the first part is rejected, nothing was done.
	wasRejected := errors.Is(err, ErrNotRoot) || errors.Is(err, ErrRefused)
	if number == 1 && wasRejected {
		return err
	}

	// The catalog may be partly restored, so the error must not be ErrNotRoot, which promises that nothing was
	// done.
	if errors.Is(err, ErrNotRoot) {
		err = fmt.Errorf("%w: the root of %s changed", ErrUnknownOutcome, l.node.cfg.Group)
	}
	return fmt.Errorf("restoring part %d of %d; check the catalog, and restore again if it is "+
		"not complete: %w", number, total, err)
}

// newRecovery returns the Recovery with which the restore of a saved catalog begins.
func (n *Node) newRecovery(saved *catalog.Snapshot) *catalogv1.Recovery {
	formerAddresses := slices.Concat(unreplacedAddresses(saved.Recovery()), unreplacedAddresses(n.Catalog().Recovery()))
	state := &catalogv1.Recovery{
		Phase:           catalogv1.Recovery_PHASE_LOADING,
		Held:            slices.Clone(saved.Recovery().GetHeld()),
		Succession:      saved.Recovery().GetSuccession(),
		FormerAddresses: formerAddresses,
	}

	// The records do not show that a policy has required a verifier, but the configuration does.
	var required []string
	for _, policy := range slices.Concat(saved.Policies(), n.Catalog().Policies()) {
		required = append(required, policy.GetRequire()...)
	}
	for _, name := range n.cfg.Verifiers {
		if !slices.Contains(required, name) {
			state.LostVerifiers = append(state.LostVerifiers, name)
		}
	}

	// If the catalog was saved at headquarters, its members are the former headquarters. Store their
	// addresses, because the restore must not finish while the former headquarters still answers.
	if saved.Founded() {
		for _, m := range saved.Members() {
			if !isWildcard(m.GetFabricAddress()) {
				state.FormerAddresses = append(state.FormerAddresses, m.GetFabricAddress())
			}
		}
	}
	state.FormerAddresses = slices.Compact(slices.Sorted(slices.Values(state.FormerAddresses)))
	return state
}

// unreplacedAddresses returns the addresses of the former headquarters if no group has followed its successor yet,
// and otherwise nil. Until then, the former headquarters is the real one, also for a further restore.
func unreplacedAddresses(r *catalogv1.Recovery) []string {
	if recovery.IsPending(r) || recovery.IsUnfollowed(r) {
		return r.GetFormerAddresses()
	}
	return nil
}

// adoptedRecords converts the records from the catalog of a group below into records of headquarters. While it
// iterates, it adds the repositories that may have had a policy to state.Held, so that pushes to them wait. It
// yields an error for a record that differs from what a key of this headquarters has signed.
func (n *Node) adoptedRecords(
	saved *catalog.Snapshot, records iter.Seq2[*catalogv1.Record, error], state *catalogv1.Recovery,
) iter.Seq2[*catalogv1.Record, error] {
	keys := n.configuredSigningKeys()
	// The first iteration, the trial, verifies all records. The second one need not do that again.
	mustVerify := keys != nil

	return func(yield func(*catalogv1.Record, error) bool) {
		for rec, err := range records {
			if err == nil && mustVerify {
				err = n.verifyAdopted(keys, rec)
			}
			holdRepository(state, saved, rec)
			if !yield(lost.Adopted(rec, n.cfg.Group), err) {
				return
			}
		}
		mustVerify = false
	}
}

// configuredSigningKeys returns the list of signing keys from this member's configuration, or nil if it has no
// usable one. Errors are ignored, because the site's status reports keys that can't be used.
func (n *Node) configuredSigningKeys() *trust.Document {
	if n.cfg.Trust.Signing == nil {
		return nil
	}
	_, signed, err := n.cfg.Trust.Signing()
	if err != nil {
		return nil
	}
	keys, _ := trust.OpenDocument(n.cfg.Trust.Roots, signed)
	return keys
}

// verifyAdopted returns an error if the signature of a record is forged, for this group or for any group to
// which the record gives a staged image (its Releases). It ignores other reasons why a signature can't be
// verified.
func (n *Node) verifyAdopted(keys *trust.Document, rec *catalogv1.Record) error {
	hasKnownKey := keys.Names(rec.GetSignature().GetKeyId())
	if !hasKnownKey {
		return nil
	}

	groups := []string{n.cfg.Group}
	for _, release := range rec.GetReleases() {
		groups = append(groups, release.GetGroups()...)
	}

	for _, group := range groups {
		if err := keys.VerifyRecord(rec, group, n.cfg.Env.Now()); errors.Is(err, trust.ErrForged) {
			return refused("the record of %s: %v; adopt the catalog of another group", catalog.RefOf(rec), err)
		}
	}
	return nil
}

// runRestoreTrial applies the parts of a restore to an empty state machine, to find errors before anything is
// written to the log. It returns the number of parts.
func (n *Node) runRestoreTrial(
	ctx context.Context, actor string, parts iter.Seq2[*catalogv1.Change, error],
) (total int, _ error) {
	trial := catalog.New()
	for part, err := range parts {
		err = cmp.Or(err, ctx.Err())
		if err != nil {
			return 0, err
		}

		results := trial.Apply(&catalogv1.Command{
			Actor:   actor,
			Level:   n.Catalog().Level(),
			Changes: []*catalogv1.Change{part},
		})
		if err := results[0].Err; err != nil {
			return 0, refused("the saved catalog can't be restored: %v", err)
		}
		total++
	}
	return total, nil
}

// restoredSettings returns the changes that restore the settings and the archived rollouts of a saved catalog.
// They are committed after its records. It returns an error if the group's feature level is too low for one of
// the settings.
func (n *Node) restoredSettings(l *leadership, saved *catalog.Snapshot) (parts []*catalogv1.Change, _ error) {
	if table := proto.CloneOf(saved.Access()); table != nil {
		// Older members would keep these two fields, and never update them. restoreOrigins sets them later.
		table.Origins = nil
		table.Merged = nil
		parts = append(parts, &catalogv1.Change{Kind: &catalogv1.Change_SetAccess{
			SetAccess: &catalogv1.SetAccess{Access: table}}})
		for _, r := range table.GetRevocations() {
			parts = append(parts, &catalogv1.Change{Kind: &catalogv1.Change_SetRevocation{
				SetRevocation: &catalogv1.SetRevocation{Revocation: r}}})
		}
	}

	if budgets := saved.Budgets(); len(budgets) > 0 {
		parts = append(parts, &catalogv1.Change{Kind: &catalogv1.Change_SetBudgets{
			SetBudgets: &catalogv1.SetBudgets{Budgets: budgets}}})
	}

	// The Group documents are restored without their approval, because the groups have changed since the
	// backup.
	if configs := saved.GroupConfigs().GetConfigs(); len(configs) > 0 {
		change, err := catalog.GroupConfigsChange(&catalogv1.GroupConfigs{Configs: configs})
		if err != nil {
			return nil, err
		}
		parts = append(parts, change)
	}

	if change := pull.RestoreChange(saved); change != nil {
		parts = append(parts, change)
	}
	for _, p := range saved.Plans() {
		parts = append(parts, &catalogv1.Change{Kind: &catalogv1.Change_SetPlan{
			SetPlan: &catalogv1.SetPlan{Name: p.GetName(), File: p.GetFile()}}})
	}

	for _, part := range parts {
		if err := l.checkChangeLevel(part); err != nil {
			return nil, err
		}
	}

	// Archived rollouts only inform people, so they are left out if the feature level is too low for them.
	for _, r := range saved.Archived() {
		if n.Catalog().Level() < feature.RolloutArchive {
			break
		}
		parts = append(parts, &catalogv1.Change{Kind: &catalogv1.Change_ArchiveRollout{
			ArchiveRollout: &catalogv1.ArchiveRollout{Rollout: r}}})
	}
	return parts, nil
}

// checkRestorable returns an error if a saved catalog is empty or incomplete.
func checkRestorable(saved *catalog.Snapshot) error {
	position := saved.Position()
	switch {
	case saved.Restoring():
		return refused("the saved catalog was itself only partly restored: use the file that it was restored " +
			"from")
	case saved.Resyncing() != "":
		return refused("the saved catalog, of epoch %s, was not received completely: save it again when the "+
			"group has all of it", position.GetEpoch())
	case position.GetEpoch() == "":
		return refused("the saved catalog is empty")
	}
	return nil
}

// restoreRefusal converts the catalog's refusal of a part into an ErrRefused, and adds what an operator can do
// about it. It returns nil if the part was accepted or changes nothing.
func restoreRefusal(err error) error {
	switch {
	case err == nil, errors.Is(err, catalog.ErrUnchanged):
		// A setting is unchanged if somebody has applied the same file before the restore.
		return nil
	case errors.Is(err, catalog.ErrFounded):
		return refused("%v. To start with an empty one, stop all agents of headquarters, move the dataDir of "+
			"each away (but keep the directory registry in it, where the registry is embedded), start them, "+
			"and restore before anything is pushed", err)
	}
	return refused("%v", err)
}

// restoreParts splits a saved catalog into changes that each fit into one entry of the log. It yields them,
// and then the changes in settings. headquarters is this group's path. Saved groups that are not below it are
// left out.
//
// newValues has the values that do not come from the saved catalog: the ID of the restore, the new epoch and
// the Recovery.
func restoreParts(
	saved *catalog.Snapshot, records iter.Seq2[*catalogv1.Record, error], settings []*catalogv1.Change,
	headquarters string, newValues *catalogv1.RestoreCatalog,
) iter.Seq2[*catalogv1.Change, error] {
	return func(yield func(*catalogv1.Change, error) bool) {
		s := &partSplitter{yield: yield, part: &catalogv1.RestoreCatalog{Id: newValues.GetId(), Begin: true}}

		for g := range saved.Groups() {
			if grouppath.Below(g.GetPath(), headquarters) {
				s.makeRoomFor(g)
				s.part.Groups = append(s.part.Groups, g)
			}
		}
		for rec, err := range records {
			if s.stopped {
				return
			}
			if err != nil {
				yield(nil, err)
				return
			}
			if rec.GetSignature() != nil {
				rec = catalog.WithSignature(rec, nil) // headquarters signs it again when it sends it
			}
			s.makeRoomFor(rec)
			s.part.Records = append(s.part.Records, rec)
		}
		for _, r := range saved.Rollouts() {
			s.makeRoomFor(r)
			s.part.Rollouts = append(s.part.Rollouts, r)
		}

		completeLastPart(s.part, saved, headquarters, newValues)
		s.emit(restoreChange(s.part))
		for _, c := range settings {
			s.emit(c)
		}
	}
}

// partSplitter fills the parts of a restore, and yields each part when it is full.
type partSplitter struct {
	yield func(*catalogv1.Change, error) bool
	// stopped is set once yield has returned false.
	stopped bool

	// part is the part that is being filled. items counts its groups, records and rollouts, and size their bytes.
	part  *catalogv1.RestoreCatalog
	items int
	size  int
}

// makeRoomFor counts an item that the caller is about to add to s.part. If the item does not fit, it first
// emits that part and begins a new one.
func (s *partSplitter) makeRoomFor(item proto.Message) {
	itemSize := proto.Size(item)
	isFull := s.items == maxRestoreItems || s.size+itemSize > maxRestoreBytes
	if s.items > 0 && isFull {
		s.emit(restoreChange(s.part))
		s.part = &catalogv1.RestoreCatalog{Id: s.part.Id}
		s.items = 0
		s.size = 0
	}
	s.items++
	s.size += itemSize
}

// emit yields a change, unless the consumer has stopped.
func (s *partSplitter) emit(c *catalogv1.Change) {
	if !s.stopped {
		s.stopped = !s.yield(c, nil)
	}
}

// completeLastPart marks part as the end of a restore, and adds the values that exist only once in a catalog.
// The other parameters are those of restoreParts.
func completeLastPart(
	part *catalogv1.RestoreCatalog, saved *catalog.Snapshot, headquarters string, newValues *catalogv1.RestoreCatalog,
) {
	part.End = true
	part.Epoch = newValues.GetEpoch()
	part.Recovery = newValues.GetRecovery()

	part.Policies = saved.Policies()
	part.Freeze = freezeOf(saved, headquarters)
	part.Released = saved.AllReleased()
	part.Pruned = saved.Pruned()
	part.PrunedEarly = saved.PrunedEarly()

	// The saved epoch becomes the newest ancestor of the new one. Whole is set if the saved catalog has all
	// records of its epoch.
	position := saved.Position()
	savedEpoch := &catalogv1.Ancestor{
		Position: &catalogv1.Position{
			Epoch:    position.GetEpoch(),
			Revision: position.GetRevision(),
			Sum:      position.GetSum(),
		},
		Whole:   saved.Whole(),
		Adopted: !saved.Founded(),
	}
	part.Ancestors = append(slices.Clone(saved.Ancestors()), savedEpoch)
}

// freezeOf returns the freeze of a group, even if it has ended, or nil if there is none. saved may be the
// catalog of that group or of a group below it.
func freezeOf(saved *catalog.Snapshot, group string) *catalogv1.Freeze {
	var beforeAnyFreezeEnded time.Time
	for _, f := range saved.Freezes(beforeAnyFreezeEnded) {
		if f.GetGroup() == group {
			return f
		}
	}
	return nil
}

func restoreChange(r *catalogv1.RestoreCatalog) *catalogv1.Change {
	return &catalogv1.Change{Kind: &catalogv1.Change_RestoreCatalog{RestoreCatalog: r}}
}
