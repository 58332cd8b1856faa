package catalog

import (
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A group whose scope changed receives what it lacks of the new one. Over a slow link this takes long, therefore:
//
//   - the newest changes are sent first, then the older records, newest first. What was received is a range
//     of revisions that grows at both ends;
//   - the group stores that range, and any member of a parent group with the same scope can continue from
//     there;
//   - the groups below are served from the group's previous scope, which the newest changes keep up to date.
//
// Only the group's leader reads the progress and what is served: no record and no result of a command depends on
// them. So members that run the first release, which has neither, have the same catalog.

// maxRecordsReadPerPart bounds the records that are read for one part of a resync. New changes need not wait for all of them.
const maxRecordsReadPerPart = 50_000

// Resync is a resync as its sender sees it.
type Resync struct {
	// ID of the resync.
	ID string
	// position is the position up to which every change after from was sent. The child has all that it needs between
	// since and there.
	position             *catalogv1.Position
	startRevision, since uint64
	// prunedThrough is the revision up to which tombstones were missing in what was sent.
	prunedThrough uint64
	missing       *missingRecords
}

// ResyncPart is one message of a resync.
type ResyncPart struct {
	// Records in revision order.
	Records []*catalogv1.Record
	// Position and Since are the range that the child has after these records.
	Position *catalogv1.Position
	Since    uint64
	// Newest: the records are changes since the resync began, or since the child's last contact.
	Newest bool
	// End of the resync.
	End bool
	// Difference: the resync leaves out what the child holds.
	Difference bool
}

// Resync starts a resync of this whole view for a child at a position.
func (v View) Resync(id string, child *catalogv1.Position) *Resync {
	return v.resyncFor(id, child, Child{})
}

// resyncFor starts a resync of this view that sends a child at a position as little as possible.
func (v View) resyncFor(id string, at *catalogv1.Position, child Child) *Resync {
	resync := &Resync{
		ID:            id,
		position:      &catalogv1.Position{Epoch: v.snap.position.Epoch, Scope: v.hash},
		prunedThrough: v.snap.prunedThrough,
	}
	follows := v.snap.relationTo(at) == RelationFollows
	holding := child.Holding
	difference := follows && v.isExact && holding.GetDemand() != nil && v.snap.prunedThrough <= holding.Revision && holding.Revision <= at.GetRevision()
	// To name what a child has and needs may take fewer records than the changes since its position.
	few := v.partial != nil && child.Refs != nil
	switch {
	case difference && !(few && v.snap.position.Revision-holding.Revision > uint64(2*child.Refs.len()+shortBacklog)):
		resync.position.Revision = holding.Revision
		resync.position.Sum = holding.Sum
	case few:
		resync.position = v.Position()
		child.Holding = nil
	case follows:
		resync.position.Revision = at.GetRevision()
		resync.position.Sum = at.GetSum()
		child.Holding = nil
	default:
		child.Holding = nil
	}
	resync.startRevision = resync.position.Revision
	resync.since = resync.position.Revision
	resync.missing = newMissingRecords(v, child, resync.since, v.snap.position.Revision)
	return resync
}

// Resume returns the resync that a child has received in part; nil if this view can't continue it.
func (v View) Resume(p *catalogv1.ResyncProgress) *Resync { return v.resumeFor(p, Child{}) }

// resumeFor is Resume for a child that says what it has.
func (v View) resumeFor(progress *catalogv1.ResyncProgress, child Child) *Resync {
	resync := &Resync{
		ID:            progress.GetId(),
		position:      progress.GetPosition(),
		startRevision: progress.GetPosition().GetRevision(),
		since:         progress.GetSince(),
		prunedThrough: progress.GetPruned(),
	}
	if resync.ID == "" || resync.since > resync.startRevision || !resync.Continues(v) {
		return nil
	}
	if !progress.GetDifference() || child.Holding.GetDemand() == nil {
		child.Holding = nil
	}
	resync.missing = newMissingRecords(v, child, resync.since, resync.startRevision)
	return resync
}

// Continues reports whether a view can send the rest of a resync.
func (r *Resync) Continues(v View) bool {
	// A tombstone that was pruned since and did not reach the child may belong to a record that did.
	complete := v.snap.prunedThrough <= r.position.GetRevision() || v.snap.prunedThrough == r.prunedThrough
	return complete && r.position.GetEpoch() == v.snap.position.Epoch && r.position.GetScope() == v.hash
}

// Next returns the next part. fits reports for one record after another whether it fits into the part; the
// first always does.
func (r *Resync) Next(v View, fits func(*catalogv1.Record) bool) ResyncPart {
	records, at := v.batchThatFits(r.position.GetRevision(), fits)
	r.position = at
	r.prunedThrough = v.snap.prunedThrough
	hasChanges := len(records) > 0
	isUpToDate := at.Revision == v.snap.position.Revision
	isScanDone := r.missing.scan(v, r.startRevision)
	if isScanDone && !hasChanges {
		records = r.missing.takeNewest(v, fits)
	}
	// What a partial catalog needs is known for this snapshot only, so the progress counts once the child is there.
	switch {
	case isScanDone && (isUpToDate || v.partial == nil):
		r.since = r.missing.newestPending()
	case v.partial != nil:
		r.since = r.startRevision
	}
	return ResyncPart{
		Records:    records,
		Position:   at,
		Since:      r.since,
		Newest:     hasChanges,
		End:        r.since == 0 && isUpToDate,
		Difference: r.missing.Holding != nil,
	}
}

// validateDifference checks an import that depends on what the group holds.
func (m *Machine) validateDifference(im *catalogv1.Import) *Refusal {
	switch {
	case !im.Difference && im.Partial == nil:
		return nil
	case im.Resync == "" || m.level < feature.Lifecycle:
		return refuse(ErrInvalid, "a difference or a partial catalog needs a resync at feature level %d", feature.Lifecycle)
	case im.Difference && (!m.hasAllOfDemand() || m.mayReplace(im) && im.Position.Epoch != m.position.Epoch):
		return refuse(ErrResync, "the group holds nothing to which a difference applies: attach again")
	case im.Position.Scope != partialHash(scopeHash("", im.Demand), im.Partial):
		return refuse(ErrInvalid, "the hash of the scope is not that of the demand")
	}
	return validatePartial(im.Partial)
}

// hasAllOfDemand reports whether the group has all of its demand up to its position. A resync removes nothing before its end,
// so that stays true during one, and during another that replaces it.
func (s *state) hasAllOfDemand() bool { return s.wasComplete || s.isComplete() }

// Holding returns what the group has received completely; nil if it can't apply a difference.
func (s *Snapshot) Holding() *catalogv1.Holding {
	switch {
	case s.groupLevel < feature.Lifecycle:
		return nil
	case !s.hasAllOfDemand():
		return &catalogv1.Holding{}
	}
	return &catalogv1.Holding{Revision: s.position.Revision, Sum: s.position.Sum, Demand: s.demand, Partial: s.partial}
}

// holding returns what a child has that has received this view up to a position.
func (v View) holding(at *catalogv1.Position) *catalogv1.Holding {
	if !v.isExact {
		return &catalogv1.Holding{}
	}
	return &catalogv1.Holding{Revision: at.GetRevision(), Sum: at.GetSum(), Demand: v.scope, Partial: v.partial}
}

// beginResync stores what was complete before the first import of a resync changes it.
func (m *Machine) beginResync(im *catalogv1.Import) {
	m.wasComplete = m.level >= feature.Lifecycle && m.hasAllOfDemand()
	m.resyncIsDifference = im.Difference
	if m.resyncID == "" && m.isComplete() && m.partial == nil {
		m.served = &catalogv1.Served{Position: m.position, Demand: m.demand}
	}
	// A new resync replaces an unfinished one. What the old one named says nothing about this parent. Records
	// that it brought stay until the end of this one, since they are not older than those that it may name.
	m.resyncID = im.Resync
	m.resyncSeen = newRefSet()
	m.progress = nil
	m.served = narrowServed(m.served, im.Demand)
}

// narrowServed returns the part of a complete scope that stays up to date during a resync for a demand; nil if
// none does.
func narrowServed(s *catalogv1.Served, demand *catalogv1.Scope) *catalogv1.Served {
	common := Common(s.GetDemand(), demand)
	if len(common.AnyOf) == 0 {
		return nil
	}
	p := proto.CloneOf(s.Position)
	p.Scope = scopeHash("", common)
	return &catalogv1.Served{Position: p, Demand: common}
}

// noteProgress records how far a resync has come with an import that does not end it.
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
	// The newest changes also update the previous scope if they include everything in it: nothing is missing
	// in between, no tombstone was pruned, and the parent has the whole scope.
	if im.Since != nil && *im.Since <= served.Position.Revision && served.Position.Revision <= im.Position.Revision &&
		im.Pruned <= served.Position.Revision && im.Position.Scope == scopeHash("", im.Demand) {
		p := proto.CloneOf(im.Position)
		p.Scope = served.Position.Scope
		m.served = &catalogv1.Served{Position: p, Demand: served.Demand}
	} else if served.Position.Epoch != im.Position.Epoch {
		m.served = nil // the ancestors now belong to the new epoch
	}
}

// Progress returns the state of the current resync; nil if there is none, or it can't be resumed.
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

// Served returns the catalog from which the groups below are served: this one or, during a resync, what was
// complete before it, with the changes since.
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

// Received returns the part of a group's demand whose records it has received; nil if it has all of them, or
// if that is not known: a parent that runs the first release doesn't report what it leaves out.
func (s *Snapshot) Received(demand *catalogv1.Scope) *catalogv1.Scope {
	s = s.Served()
	switch {
	case s.resyncID != "", s.mayLackKeptTags():
		return &catalogv1.Scope{}
	case s.position.Scope == "", !s.isComplete(), proto.Equal(s.demand, demand), covers(s.demand, demand):
		return nil
	}
	return s.demand
}

// restoreResync restores the state of a resync from a snapshot.
func (m *Machine) restoreResync(header *catalogv1.SnapshotHeader) error {
	if err := validatePartial(header.Partial); err != nil {
		return corrupt("%v", err)
	}
	if header.Resync == "" && header.WasComplete || header.Difference && !header.WasComplete || header.Founded && header.Partial != nil {
		return corrupt("its header is inconsistent")
	}
	m.partial = header.Partial
	m.wasComplete = header.WasComplete
	m.resyncIsDifference = header.Difference
	if header.Progress == nil && header.Served == nil {
		return nil
	}
	if header.Resync == "" || header.Progress != nil && header.Progress.Id != header.Resync {
		return corrupt("the progress of a resync that is not in progress")
	}
	check := func(p *catalogv1.Position, demand *catalogv1.Scope) error {
		if err := validatePosition(p); err != nil {
			return corrupt("%v", err)
		}
		if err := ValidateScope(demand); err != nil {
			return corrupt("%v", err)
		}
		return nil
	}
	if p := header.Progress; p != nil {
		if err := check(p.Position, p.Demand); err != nil {
			return err
		}
	}
	if s := header.Served; s != nil {
		if err := check(s.Position, s.Demand); err != nil {
			return err
		}
	}
	m.progress = header.Progress
	m.served = header.Served
	return nil
}
