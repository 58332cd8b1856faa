package catalog

import (
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// This file has the child's side of a resync, a series of imports that brings its catalog up to date. resync.go has
// the parent's side, and explains the procedure. The terms are:
//
//   - The group's "demand" is the set of repositories to which it and the groups below it subscribe.
//   - A "difference" is a resync that leaves out the records that the group has already.
//   - The "progress" is the range of revisions that the resync has brought. Another parent can continue from there.
//   - The "served scope" has the repositories that the group had completely before the resync, and still wants.
//     During the resync, the groups below get their records from it.

// validateDifference checks an import that belongs to a difference or to a partial catalog. It accepts all other
// imports. A difference is valid only if the group has the records that it leaves out.
func (m *Machine) validateDifference(im *catalogv1.Import) *Refusal {
	if !im.Difference && im.Partial == nil {
		return nil
	}

	switch {
	case im.Resync == "" || m.level < feature.Lifecycle:
		return refuse(ErrInvalid, "a difference or a partial catalog needs a resync at feature level %d", feature.Lifecycle)
	case im.Difference && !m.canApplyDifference(im):
		return refuse(ErrResync, "the group holds nothing to which a difference applies: attach again")
	case im.Position.Scope != partialHash(scopeHash(noParentHash, im.Demand), im.Partial):
		return refuse(ErrInvalid, "the hash of the scope is not that of the demand")
	}
	return validatePartial(im.Partial)
}

// canApplyDifference reports whether the group has the records that a difference leaves out. That is not the case
// if the import begins to replace the group's epoch.
func (m *Machine) canApplyDifference(im *catalogv1.Import) bool {
	replacesEpoch := m.bringsAcceptedEpoch(im) && im.Position.Epoch != m.position.Epoch
	return m.hasAllOfDemand() && !replacesEpoch
}

// hasAllOfDemand reports whether the group has all records of its demand, up to its position: either it is complete
// now, or it was when the current resync began. The latter is enough, since a resync removes nothing before its end.
func (s *state) hasAllOfDemand() bool { return s.wasComplete || s.isComplete() }

// Holding describes the records that the group has received completely, so that its parent can leave them out
// of a resync. It is empty if the group lacks a part of its demand. It returns nil if the group's feature
// level is too low to apply a difference.
func (s *Snapshot) Holding() *catalogv1.Holding {
	switch {
	case s.groupLevel < feature.Lifecycle:
		return nil
	case !s.hasAllOfDemand():
		return &catalogv1.Holding{}
	}
	return &catalogv1.Holding{Revision: s.position.Revision, Sum: s.position.Sum, Demand: s.demand, Partial: s.partial}
}

// beginResync starts to receive a resync. It must be called before the first import is applied, since it
// stores which records the group had completely until then.
func (m *Machine) beginResync(im *catalogv1.Import) {
	m.wasComplete = m.level >= feature.Lifecycle && m.hasAllOfDemand()
	m.resyncIsDifference = im.Difference

	// The served scope begins as the old demand, if the group has all records of that. If a resync is in progress
	// already, its served scope carries over. Either is narrowed to the new demand below.
	isResyncing := m.resyncID != ""
	hasAllRecords := m.isComplete() && m.partial == nil
	if !isResyncing && hasAllRecords {
		m.served = &catalogv1.Served{Position: m.position, Demand: m.demand}
	}

	// A new resync replaces an unfinished one. Forget which refs the old resync has sent, since that proves nothing
	// about the new parent's catalog. Their records stay until the new resync ends.
	m.resyncID = im.Resync
	m.resyncSeen = newRefSet()
	m.progress = nil
	m.served = narrowServed(m.served, im.Demand)
}

// narrowServed returns the part of a served scope that stays up to date during a resync for a new demand. That
// is the intersection of both. It returns nil if the intersection is empty, or if s is nil.
func narrowServed(s *catalogv1.Served, demand *catalogv1.Scope) *catalogv1.Served {
	common := Common(s.GetDemand(), demand)
	if len(common.AnyOf) == 0 {
		return nil
	}
	p := proto.CloneOf(s.Position)
	p.Scope = scopeHash(noParentHash, common)
	return &catalogv1.Served{Position: p, Demand: common}
}

// noteProgress records how far a resync has come with an import that does not end it. It also advances the
// position of the served scope. An import without Since reports no progress.
func (m *Machine) noteProgress(im *catalogv1.Import) {
	if im.Since != nil {
		m.progress = &catalogv1.ResyncProgress{
			Id:         im.Resync,
			Position:   proto.CloneOf(im.Position),
			Since:      *im.Since,
			Demand:     demandOf(im),
			Pruned:     im.Pruned,
			Difference: m.resyncIsDifference,
		}
	}

	served := m.served
	if served == nil {
		return
	}

	if includesAllServedChanges(im, served.Position.Revision) {
		p := proto.CloneOf(im.Position)
		p.Scope = served.Position.Scope
		m.served = &catalogv1.Served{Position: p, Demand: served.Demand}
	} else if served.Position.Epoch != im.Position.Epoch {
		// The served position is in the old epoch, but the stored history (m.ancestors) now describes the new one.
		m.served = nil
	}
}

// includesAllServedChanges reports whether a resync, with the import im, has brought every change in the served
// scope after servedRevision.
func includesAllServedChanges(im *catalogv1.Import, servedRevision uint64) bool {
	if im.Since == nil {
		return false // The import reports no progress.
	}
	if servedRevision < *im.Since || servedRevision > im.Position.Revision {
		return false // The served revision is outside the range that was received.
	}
	if im.Pruned > servedRevision {
		return false // A later tombstone was pruned.
	}

	// The parent must have the whole demand. The import's scope hash is then that of the demand alone.
	return im.Position.Scope == scopeHash(noParentHash, im.Demand)
}

// Progress returns the progress of the current resync. It returns nil if there is no resync, or if it can't be
// resumed.
func (s *Snapshot) Progress() *catalogv1.ResyncProgress { return s.progress }

// Reached returns the position up to which the group has received changes. During a resync it may be later
// than Position.
func (s *Snapshot) Reached() *catalogv1.Position {
	at := s.position
	for _, p := range []*catalogv1.Position{s.served.GetPosition(), s.progress.GetPosition()} {
		if p.GetEpoch() == at.Epoch && p.GetRevision() > at.Revision {
			at = &catalogv1.Position{Epoch: p.Epoch, Revision: p.Revision, Sum: p.Sum, Scope: s.position.Scope}
		}
	}
	return at
}

// Served returns the catalog from which the groups below are served. Usually that is s itself. During a
// resync, it is a snapshot with the scope that was complete before the resync, and with the changes that have
// arrived since.
func (s *Snapshot) Served() *Snapshot {
	if s.resyncID == "" || s.served == nil {
		return s
	}

	c := *s
	c.position = s.served.Position
	c.demand = s.served.Demand
	c.resyncID = ""
	c.progress = nil
	c.served = nil
	return &c
}

// Received returns the part of the given demand whose records this group has received:
//
//   - nil means all of it, or that the answer is not known.
//   - An empty scope means none.
//   - Otherwise the result is the demand for which the group has received its records, which lacks a part of the
//     given one.
func (s *Snapshot) Received(demand *catalogv1.Scope) *catalogv1.Scope {
	served := s.Served()
	switch {
	case served.resyncID != "":
		// A resync is in progress, and there is no served scope.
		return &catalogv1.Scope{}
	case served.mayLackKeptTags():
		// The partial catalog was received for other tags than the group now keeps.
		return &catalogv1.Scope{}
	case served.position.Scope == "":
		// The scope hash is empty at headquarters, and before the first import.
		return nil
	case !served.isComplete():
		// The parent runs version 0.1.0, and does not report which records it leaves out.
		return nil
	case proto.Equal(served.demand, demand), covers(served.demand, demand):
		return nil
	}
	return served.demand
}

// restoreResync restores the state of a resync, and the description of a partial catalog, from the header of a
// snapshot.
func (m *Machine) restoreResync(header *catalogv1.SnapshotHeader) error {
	if err := validatePartial(header.Partial); err != nil {
		return corrupt("%v", err)
	}
	wasCompleteWithoutResync := header.Resync == "" && header.WasComplete
	isDifferenceWithoutBase := header.Difference && !header.WasComplete
	isPartialHeadquarters := header.Founded && header.Partial != nil
	if wasCompleteWithoutResync || isDifferenceWithoutBase || isPartialHeadquarters {
		return corrupt("its header is inconsistent")
	}

	m.partial = header.Partial
	m.wasComplete = header.WasComplete
	m.resyncIsDifference = header.Difference
	return m.restoreProgress(header)
}

// restoreProgress restores the progress and the served scope of a resync from the header of a snapshot.
func (m *Machine) restoreProgress(header *catalogv1.SnapshotHeader) error {
	if header.Progress == nil && header.Served == nil {
		return nil
	}
	isOfOtherResync := header.Progress != nil && header.Progress.Id != header.Resync
	if header.Resync == "" || isOfOtherResync {
		return corrupt("the progress of a resync that is not in progress")
	}

	if p := header.Progress; p != nil {
		if err := checkPositionAndDemand(p.Position, p.Demand); err != nil {
			return err
		}
	}
	if s := header.Served; s != nil {
		if err := checkPositionAndDemand(s.Position, s.Demand); err != nil {
			return err
		}
	}

	m.progress = header.Progress
	m.served = header.Served
	return nil
}

// checkPositionAndDemand reports an invalid position or demand as damage to the snapshot.
func checkPositionAndDemand(p *catalogv1.Position, demand *catalogv1.Scope) error {
	if err := validatePosition(p); err != nil {
		return corrupt("%v", err)
	}
	if err := ValidateScope(demand); err != nil {
		return corrupt("%v", err)
	}
	return nil
}
