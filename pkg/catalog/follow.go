package catalog

import (
	"bytes"
	"iter"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// This file has the changes with which a group follows the catalog of its parent. The parent sends imports, which
// contain records and the position (epoch, revision and hashes) that the group reaches with them. There are two kinds:
//
//   - An ordinary import has the changes after the group's position.
//   - A resync is a series of imports with the same ID in Import.Resync, of which the last has End set. It sends
//     all records of the group's demand: the repositories that the group and the groups below it subscribe to. At
//     its end, the group removes the records that were not sent. A resync that is a "difference" leaves out the
//     records that the group has already.
//
// An import must continue the group's history: the group's epoch must be the import's epoch, or one of its
// "ancestors", the epochs before a restore. Only an epoch that an operator has accepted is exempt.
//
// The file also has the pruning of tombstones, the records of deleted tags.

// resyncScopePrefix is the prefix of Position.Scope during a resync.
const resyncScopePrefix = "resync:"

// ResyncScope returns the value that Position.Scope has during the resync with the given ID. At other times,
// that field has the hash of the group's scope.
func ResyncScope(id string) string { return resyncScopePrefix + id }

// applyImport applies the records that a parent sent, and returns the refs that changed. It checks everything
// before it changes anything.
func (m *Machine) applyImport(im *catalogv1.Import) ([]Ref, *Refusal) {
	if m.isOrBecomesHeadquarters() {
		return nil, refuse(ErrFounded, "headquarters imports nothing")
	}
	if err := validateImport(im); err != nil {
		return nil, err
	}
	if err := m.validateDifference(im); err != nil {
		return nil, err
	}
	if m.level >= feature.FreezeMemory {
		if err := validateFrozenTags(im.FrozenTags...); err != nil {
			return nil, err
		}
	}

	// An epoch that an operator has accepted need not continue this group's history. Any other import must.
	if m.bringsAcceptedEpoch(im) {
		return m.importResync(im), nil
	}
	if !Continues(im.Ancestors, im.Position, m.position) {
		return nil, refuse(ErrForeign, "epoch %s, offered up to revision %d, does not continue this group's "+
			"epoch %s at revision %d",
			im.Position.Epoch, im.Position.Revision, m.position.Epoch, m.position.Revision)
	}
	if im.Resync != "" {
		return m.importResync(im), nil
	}
	return m.importOrdinary(im)
}

// isOrBecomesHeadquarters reports whether this group is headquarters, or is restoring a saved catalog, which
// makes it headquarters.
func (m *Machine) isOrBecomesHeadquarters() bool { return m.isHeadquarters || m.restoreID != "" }

// importOrdinary applies an import that is not part of a resync, and returns the refs that changed.
func (m *Machine) importOrdinary(im *catalogv1.Import) ([]Ref, *Refusal) {
	if err := m.validateOrdinary(im); err != nil {
		return nil, err
	}
	changed := m.applyRecords(im, nil /* visit */)
	m.adoptAncestors(im)

	// The same batch may arrive twice, from an old leader and from a new one. So within an epoch, the position
	// only moves forward.
	if im.Position.Epoch != m.position.Epoch || im.Position.Revision >= m.position.Revision {
		m.setPosition(proto.CloneOf(im.Position))
		m.demand = demandOf(im)
	}
	return changed, nil
}

// bringsAcceptedEpoch reports whether an import belongs to a resync that brings the accepted epoch in place of the
// current one.
func (m *Machine) bringsAcceptedEpoch(im *catalogv1.Import) bool {
	return im.Resync != "" && m.acceptedEpoch != "" && im.Position.Epoch == m.acceptedEpoch
}

// demandOf returns the demand of an import in canonical form, or nil if the import has none.
func demandOf(im *catalogv1.Import) *catalogv1.Scope {
	if im.Demand == nil {
		return nil
	}
	return Union(im.Demand)
}

// acceptEpoch allows the next resync to bring an epoch that does not continue the current one. Accepting the
// current epoch cancels an earlier call, unless a resync is already replacing the epoch.
func (m *Machine) acceptEpoch(epoch string) *Refusal {
	if m.isOrBecomesHeadquarters() {
		return refuse(ErrFounded, "headquarters follows no epoch but its own")
	}
	if err := validateEpoch(epoch); err != nil {
		return err
	}

	if epoch == m.position.Epoch && !m.replacingEpoch {
		epoch = "" // No epoch is accepted any more.
	}
	m.acceptedEpoch = epoch
	return nil
}

// validateOrdinary checks an import that is not part of a resync, and so must continue from the group's
// position.
func (m *Machine) validateOrdinary(im *catalogv1.Import) *Refusal {
	current := m.position
	offered := im.Position
	isSameEpoch := current.Epoch == offered.Epoch
	switch {
	case m.resyncID != "":
		return refuse(ErrResync, "resync %s is unfinished: attach again with the current position", m.resyncID)
	case current.Epoch == "":
		// The group has imported nothing yet.
		return nil
	case !isSameEpoch && offered.Revision < current.Revision:
		return refuse(ErrStale, "the parent is at revision %[2]d of epoch %[1]s, and this group at %[3]d: it "+
			"must catch up first", offered.Epoch, offered.Revision, current.Revision)
	case current.Scope != offered.Scope:
		return refuse(ErrResync, "the scope changed: attach again with the current position")
	case isSameEpoch && current.Revision == offered.Revision && !bytes.Equal(current.Sum, offered.Sum):
		return refuse(ErrForeign, "epoch %s has two histories up to revision %d", offered.Epoch, offered.Revision)
	}
	return nil
}

// importResync applies one part of a resync, and returns the refs that changed.
func (m *Machine) importResync(im *catalogv1.Import) []Ref {
	if m.resyncID != im.Resync {
		m.beginResync(im)
	}
	if m.bringsAcceptedEpoch(im) && im.Position.Epoch != m.position.Epoch {
		m.beginReplacingEpoch()
	}

	m.adoptAncestors(im)
	changed := m.applyRecords(im, func(ref Ref) { m.resyncSeen.Set(ref) })
	if im.End {
		dropped := m.endResync(im)
		return append(changed, dropped...)
	}

	// The epoch changes immediately, since the new records belong to it. The revision stays until the end of the
	// resync, since the group has received everything only up to there.
	m.position = &catalogv1.Position{
		Epoch:    im.Position.Epoch,
		Revision: m.position.Revision,
		Sum:      m.position.Sum,
		Scope:    ResyncScope(im.Resync),
	}
	m.noteProgress(im)
	return changed
}

// beginReplacingEpoch forgets the history of the current epoch, in favor of the accepted one. The old records
// stay, and are served until they are replaced.
func (m *Machine) beginReplacingEpoch() {
	m.replacingEpoch = true
	m.position = &catalogv1.Position{}
	m.sums.Clear()
	m.frozenTags.Clear()
	m.served = nil
	m.wasComplete = false
}

// endResync finishes the current resync, whose last import is end. It removes the records that no longer belong
// to the catalog, and returns their refs.
func (m *Machine) endResync(end *catalogv1.Import) (dropped []Ref) {
	dropped = m.refsDroppedByResync(end)
	for _, ref := range dropped {
		m.records.drop(ref)
	}

	// Clear the state that exists only during a resync.
	m.resyncID = ""
	m.resyncSeen = newRefSet()
	m.progress = nil
	m.served = nil
	m.wasComplete = false
	m.resyncIsDifference = false
	if m.replacingEpoch {
		m.acceptedEpoch = ""
		m.replacingEpoch = false
		// These revisions belong to the old epoch.
		m.prunedThrough = 0
		m.prunedEarly = 0
		m.forgetFreezeRevision(end.Position.Revision)
	}

	// Adopt the state that the parent has sent. The group lacks the tombstones that the parent has pruned.
	m.partial = proto.CloneOf(end.Partial)
	m.resyncedAt = end.Position.Revision
	prunedAtParent := min(end.Pruned, end.Position.Revision)
	m.prunedThrough = max(m.prunedThrough, prunedAtParent)
	m.setPosition(proto.CloneOf(end.Position))
	m.demand = demandOf(end)
	return dropped
}

// refsDroppedByResync returns the refs whose records the end of a resync removes: those that the resync has
// not sent.
//
// A resync that is a difference does not send the records that the group already had. So it removes nothing
// from the repositories that stay in the scope. It also keeps the tombstones, because a member may still have to
// apply them.
func (m *Machine) refsDroppedByResync(end *catalogv1.Import) (gone []Ref) {
	snap := &Snapshot{state: m.state}
	for repo := range snap.Repositories(everything) {
		if m.resyncIsDifference && MatchScope(m.demand, repo) && MatchScope(end.Demand, repo) {
			continue
		}

		for ref, revision := range snap.Refs(repo) {
			if _, seen := m.resyncSeen.Get(ref); seen {
				continue
			}
			// A difference keeps the tombstones up to its end, also in a repository that has left the scope.
			if m.resyncIsDifference && revision <= end.Position.Revision {
				if rec, _ := m.get(ref); Tombstone(rec) {
					continue
				}
			}
			gone = append(gone, ref)
		}
	}
	return gone
}

// adoptAncestors stores the ancestors, which come with the first import of an epoch.
func (m *Machine) adoptAncestors(im *catalogv1.Import) {
	if len(im.Ancestors) == 0 && im.Position.Epoch == m.position.Epoch {
		return
	}
	ancestors := make([]*catalogv1.Ancestor, len(im.Ancestors))
	for i, a := range im.Ancestors {
		ancestors[i] = proto.CloneOf(a)
	}
	m.ancestors = ancestors
}

// applyRecords stores the imported records that are newer than the stored ones, and returns their refs. A
// record of an epoch that is being replaced counts as older than any other. If visit is not nil, it is called
// for every imported ref, whether or not its record is stored.
func (m *Machine) applyRecords(im *catalogv1.Import, visit func(Ref)) []Ref {
	if m.level >= feature.FreezeMemory {
		m.addFrozenTags(im.FrozenTags...)
	}

	var refs []Ref
	for _, rec := range im.Records {
		ref := RefOf(rec)
		stored, ok := m.get(ref)
		if !ok || stored.Revision < rec.Revision || m.isOfReplacedEpoch(ref) {
			m.saveFormerRecord(rec) // A frozen group may still need the record that rec replaces.
			m.put(proto.CloneOf(rec))
			refs = append(refs, ref)
		}
		if visit != nil {
			visit(ref)
		}
	}
	return refs
}

// Continues reports whether the position of a child is in the history that leads to the position current. That
// history consists of the epoch of current and its ancestors, which are given oldest first.
//
// An empty position is in every history. Any position in the epoch of current is in its history, even a later
// one, since a parent may be behind its child for a while. A position in an ancestor must not be after the end of
// that ancestor. Continues compares sums only if it is exactly at that end: see also Snapshot.Relation.
func Continues(ancestors []*catalogv1.Ancestor, current *catalogv1.Position, child *catalogv1.Position) bool {
	if child.GetEpoch() == "" || child.GetEpoch() == current.GetEpoch() {
		return true
	}

	for _, a := range ancestors {
		last := a.GetPosition()
		if last.GetEpoch() != child.GetEpoch() {
			continue
		}
		if child.GetRevision() == last.GetRevision() {
			isSumUnknown := len(child.GetSum()) == 0 || len(last.GetSum()) == 0
			return isSumUnknown || bytes.Equal(child.GetSum(), last.GetSum())
		}
		return child.GetRevision() < last.GetRevision()
	}
	return false
}

// Relation describes how a child's position relates to this catalog.
type Relation int

// These are the values of Relation.
const (
	// RelationForeign means that the position is not in this catalog's history. The child gets nothing.
	RelationForeign Relation = iota
	// RelationAhead means that the position is later than this catalog, or that this catalog is partial, or is
	// incomplete during a resync. The child must wait.
	RelationAhead
	// RelationResync means that the position is in the history, but has another scope, or is older than
	// tombstones that were pruned. The child needs a Resync.
	RelationResync
	// RelationFollows means that the child can get the changes after its position.
	RelationFollows
)

// String returns the name of the relation.
func (r Relation) String() string {
	switch r {
	case RelationAhead:
		return "ahead"
	case RelationResync:
		return "resync"
	case RelationFollows:
		return "follows"
	}
	return "foreign"
}

// isOfReplacedEpoch reports whether the record of a ref belongs to an epoch that the current resync is replacing. The
// records that this resync has sent belong to the new epoch.
func (s *state) isOfReplacedEpoch(ref Ref) bool {
	if !s.replacingEpoch {
		return false
	}
	_, seen := s.resyncSeen.Get(ref)
	return !seen
}

// UnnamedTombstones yields, in revision order, the tombstones that the current resync has not sent, and so would
// remove. end is the last import of that resync. A parent does not send a tombstone that it has pruned, although
// the ref is still deleted at headquarters.
//
// It yields nothing if the resync replaces the epoch, or is a difference. It leaves out a tombstone that is
// newer than the group's position or than end.Position, since such a tombstone may not be valid any more.
func (s *Snapshot) UnnamedTombstones(end *catalogv1.Import) iter.Seq[*catalogv1.Record] {
	return func(yield func(*catalogv1.Record) bool) {
		if s.resyncReplacesEpoch(end) || s.isPartOfDifference(end) {
			return
		}

		// The marked records include all tombstones.
		through := min(s.Reached().Revision, end.GetPosition().GetRevision())
		for rec := range s.Marked() {
			if rec.Revision > through {
				return
			}
			if !Tombstone(rec) || s.wasSentByResync(end.GetResync(), RefOf(rec)) {
				continue
			}
			if !yield(rec) {
				return
			}
		}
	}
}

// resyncReplacesEpoch reports whether the epoch is being replaced already, or im brings the accepted epoch.
func (s *state) resyncReplacesEpoch(im *catalogv1.Import) bool {
	if s.replacingEpoch {
		return true
	}
	return s.acceptedEpoch != "" && s.acceptedEpoch == im.GetPosition().GetEpoch()
}

// isPartOfDifference reports whether im is marked as a difference, or continues a resync that began as one.
func (s *state) isPartOfDifference(im *catalogv1.Import) bool {
	if im.GetDifference() {
		return true
	}
	return s.resyncIsDifference && s.resyncID == im.GetResync()
}

// wasSentByResync reports whether the resync with an ID is the current one, and has sent the record of a ref.
func (s *state) wasSentByResync(id string, ref Ref) bool {
	if s.resyncID != id {
		return false
	}
	_, seen := s.resyncSeen.Get(ref)
	return seen
}

// prune removes the tombstones up to a revision, and returns their refs. It keeps recent purges, and the
// tombstones of tags that a frozen group still has. early is true if some site may not have applied the
// tombstones yet.
func (m *Machine) prune(through uint64, early bool) ([]Ref, *Refusal) {
	switch {
	case m.position.Epoch == "" || m.resyncID != "":
		return nil, refuse(ErrNoEpoch, "the catalog is incomplete and can't be pruned")
	case through > m.position.Revision:
		return nil, refuse(ErrInvalid, "pruning through revision %d, the last one is %d", through,
			m.position.Revision)
	case through <= m.prunedThrough:
		return nil, refuse(ErrUnchanged, "pruned through revision %d already", m.prunedThrough)
	}

	// The marked records include all tombstones, in the order of their revisions.
	refs := []Ref{}
	for rec := range m.records.decodeAll(m.records.marked.Scan) {
		if rec.Revision > through {
			break
		}
		if m.frozenTag(RefOf(rec)) != nil {
			continue
		}
		isRecentPurge := m.level >= feature.Lifecycle && StillPurges(rec, m.time())
		if Tombstone(rec) && !isRecentPurge {
			refs = append(refs, RefOf(rec))
		}
	}

	for _, ref := range refs {
		m.records.drop(ref)
	}
	m.prunedThrough = through
	if early && m.level >= feature.Lifecycle {
		m.prunedEarly = through
	}
	return refs, nil
}
