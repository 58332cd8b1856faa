package catalog

import (
	"bytes"
	"iter"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// resyncScopePrefix is the prefix of the position's scope during a resync.
const resyncScopePrefix = "resync:"

// ResyncScope returns the scope of a group's position during a resync.
func ResyncScope(id string) string { return resyncScopePrefix + id }

// applyImport applies records that a parent sent. Everything is checked before anything is changed.
func (m *Machine) applyImport(im *catalogv1.Import) ([]Ref, *Refusal) {
	if m.isHeadquarters || m.restoreID != "" {
		return nil, refuse(ErrFounded, "headquarters imports nothing")
	}
	if err := validateImport(im); err != nil {
		return nil, err
	}
	if err := m.validateDifference(im); err != nil {
		return nil, err
	}
	if err := validateFrozenTags(im.FrozenTags...); err != nil && m.level >= feature.FreezeMemory {
		return nil, err
	}
	if m.mayReplace(im) {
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
	if err := m.validateOrdinary(im); err != nil {
		return nil, err
	}
	refs := m.applyRecords(im, nil)
	m.adoptAncestors(im)
	// The same batch may arrive twice, from an old root and a new one: the position stays where the later of
	// them left it.
	if im.Position.Epoch != m.position.Epoch || im.Position.Revision >= m.position.Revision {
		m.setPosition(proto.CloneOf(im.Position))
		m.demand = demandOf(im)
	}
	return refs, nil
}

// mayReplace reports whether an import belongs to a resync that brings the accepted epoch in place of the
// current one.
func (m *Machine) mayReplace(im *catalogv1.Import) bool {
	return im.Resync != "" && m.acceptedEpoch != "" && im.Position.Epoch == m.acceptedEpoch
}

func demandOf(im *catalogv1.Import) *catalogv1.Scope {
	if im.Demand == nil {
		return nil
	}
	return Union(im.Demand)
}

// acceptEpoch allows the next resync to bring an epoch that does not continue the current one. Accepting the
// current epoch cancels an earlier call.
func (m *Machine) acceptEpoch(epoch string) *Refusal {
	if m.isHeadquarters || m.restoreID != "" {
		return refuse(ErrFounded, "headquarters follows no epoch but its own")
	}
	if err := validateEpoch(epoch); err != nil {
		return err
	}
	if epoch == m.position.Epoch && !m.replacingEpoch {
		epoch = ""
	}
	m.acceptedEpoch = epoch
	return nil
}

// validateOrdinary checks an import that continues from the position.
func (m *Machine) validateOrdinary(im *catalogv1.Import) *Refusal {
	own := m.position
	offered := im.Position
	switch {
	case m.resyncID != "":
		return refuse(ErrResync, "resync %s is unfinished: attach again with the current position", m.resyncID)
	case own.Epoch == "":
		return nil
	case own.Epoch != offered.Epoch && offered.Revision < own.Revision:
		return refuse(ErrStale, "the parent is at revision %[2]d of epoch %[1]s, and this group at %[3]d: it "+
			"must catch up first", offered.Epoch, offered.Revision, own.Revision)
	case own.Scope != offered.Scope:
		return refuse(ErrResync, "the scope changed: attach again with the current position")
	case own.Epoch == offered.Epoch && own.Revision == offered.Revision && !bytes.Equal(own.Sum, offered.Sum):
		return refuse(ErrForeign, "epoch %s has two histories up to revision %d", offered.Epoch, offered.Revision)
	}
	return nil
}

// importResync applies one part of a resync.
func (m *Machine) importResync(im *catalogv1.Import) []Ref {
	if m.resyncID != im.Resync {
		m.beginResync(im)
	}
	if m.mayReplace(im) && im.Position.Epoch != m.position.Epoch {
		// From now on the old records are only shown until they are replaced.
		m.replacingEpoch = true
		m.position = &catalogv1.Position{}
		m.sums.Clear()
		m.frozenTags.Clear()
		m.served = nil
		m.wasComplete = false
	}
	m.adoptAncestors(im)
	refs := m.applyRecords(im, func(ref Ref) { m.resyncSeen.Set(ref) })
	if !im.End {
		// The epoch changes immediately, since the new records belong to it. The revision stays: everything
		// up to it was received.
		m.position = &catalogv1.Position{
			Epoch:    im.Position.Epoch,
			Revision: m.position.Revision,
			Sum:      m.position.Sum,
			Scope:    ResyncScope(im.Resync),
		}
		m.noteProgress(im)
		return refs
	}
	gone := m.refsDroppedByResync(im)
	for _, ref := range gone {
		m.records.drop(ref)
	}
	refs = append(refs, gone...)
	m.resyncID = ""
	m.resyncSeen = newRefSet()
	m.progress = nil
	m.served = nil
	m.partial = proto.CloneOf(im.Partial)
	m.wasComplete = false
	m.resyncIsDifference = false
	m.resyncedAt = im.Position.Revision
	if m.replacingEpoch {
		m.acceptedEpoch = ""
		m.replacingEpoch = false
		m.prunedThrough = 0
		m.prunedEarly = 0
	}
	m.prunedThrough = max(m.prunedThrough, min(im.Pruned, im.Position.Revision))
	m.setPosition(proto.CloneOf(im.Position))
	m.demand = demandOf(im)
	return refs
}

// refsDroppedByResync returns the refs that the end of a resync removes. A difference leaves the repositories alone that stay in
// the scope, and also the tombstones that a member may still have to apply.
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

// applyRecords applies the records that are newer than the current ones, and calls named for each record.
// Records of an epoch that is being replaced are older than any other.
func (m *Machine) applyRecords(im *catalogv1.Import, visit func(Ref)) []Ref {
	if m.level >= feature.FreezeMemory {
		m.addFrozenTags(im.FrozenTags...)
	}
	var refs []Ref
	for _, rec := range im.Records {
		ref := RefOf(rec)
		if held, ok := m.get(ref); !ok || held.Revision < rec.Revision || m.outdated(ref) {
			m.keepForFreezes(rec)
			m.put(proto.CloneOf(rec))
			refs = append(refs, ref)
		}
		if visit != nil {
			visit(ref)
		}
	}
	return refs
}

// Continues reports whether a child's position is in the history of current: in one of the ancestors of
// current's epoch (line, oldest first), or in the epoch itself. An empty position is in every history. So is
// a later position in current's own epoch, as a parent may be behind its child for a while. Sums are compared
// at the ancestors only; see Snapshot.Relation.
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
			return len(child.GetSum()) == 0 || len(last.GetSum()) == 0 ||
				bytes.Equal(child.GetSum(), last.GetSum())
		}
		return child.GetRevision() < last.GetRevision()
	}
	return false
}

// Relation describes how a child's position relates to this catalog.
type Relation int

// The relations.
const (
	// RelationForeign: the position is not in this catalog's history. Nothing is sent.
	RelationForeign Relation = iota
	// RelationAhead: the position is later than this catalog, or this catalog is partial, or incomplete during
	// a resync. The child waits.
	RelationAhead
	// RelationResync: the position is in the history, but had another scope, or is older than a prune. See Resync.
	RelationResync
	// RelationFollows: the changes after the position are sent.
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

// outdated reports whether the record of a ref belongs to the epoch that is being replaced. Records that the
// resync has named belong to the new one.
func (s *state) outdated(ref Ref) bool {
	if !s.replacingEpoch {
		return false
	}
	_, seen := s.resyncSeen.Get(ref)
	return !seen
}

// UnnamedTombstones yields, in revision order, the tombstones that the end of a resync would remove although
// headquarters still has the refs deleted: a parent that has pruned them does not name them. It leaves out
// those of an epoch that the resync replaces, and those newer than the group's position, which may not be
// valid any more.
func (s *Snapshot) UnnamedTombstones(end *catalogv1.Import) iter.Seq[*catalogv1.Record] {
	return func(yield func(*catalogv1.Record) bool) {
		through := min(s.Reached().Revision, end.GetPosition().GetRevision())
		if s.replacingEpoch || s.acceptedEpoch != "" && s.acceptedEpoch == end.GetPosition().GetEpoch() {
			return
		}
		if end.GetDifference() || s.resyncIsDifference && s.resyncID == end.GetResync() {
			return // it removes none
		}
		for rec := range s.Marked() {
			if rec.Revision > through {
				return
			}
			named := false
			if s.resyncID == end.GetResync() {
				_, named = s.resyncSeen.Get(RefOf(rec))
			}
			if Tombstone(rec) && !named && !yield(rec) {
				return
			}
		}
	}
}

// prune removes tombstones up to a revision, except recent purges, and those of tags that a frozen group still has.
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
	refs := []Ref{}
	for rec := range m.records.decodeAll(m.records.marked.Scan) {
		if rec.Revision > through {
			break
		}
		if m.frozenTag(RefOf(rec)) != nil {
			continue
		}
		if Tombstone(rec) && (m.level < feature.Lifecycle || !StillPurges(rec, m.time())) {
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
