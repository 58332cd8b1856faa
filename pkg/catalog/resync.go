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

// readAtOnce bounds the records that are read for one part of a resync. New changes need not wait for all of them.
const readAtOnce = 50_000

// Resync is a resync as its sender sees it.
type Resync struct {
	// ID of the resync.
	ID string
	// at is the position up to which every change after from was sent. The child has all that it needs between
	// since and there.
	at          *catalogv1.Position
	from, since uint64
	// pruned is the revision up to which tombstones were missing in what was sent.
	pruned uint64
	lack   *lack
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
func (v View) resyncFor(id string, at *catalogv1.Position, c Child) *Resync {
	r := &Resync{
		ID:     id,
		at:     &catalogv1.Position{Epoch: v.snap.position.Epoch, Scope: v.hash},
		pruned: v.snap.prunedThrough,
	}
	follows := v.snap.relationTo(at) == RelationFollows
	h := c.Holding
	difference := follows && v.exact && h.GetDemand() != nil && v.snap.prunedThrough <= h.Revision && h.Revision <= at.GetRevision()
	// To name what a child has and needs may take fewer records than the changes since its position.
	few := v.partial != nil && c.Refs != nil
	switch {
	case difference && !(few && v.snap.position.Revision-h.Revision > uint64(2*c.Refs.len()+shortBacklog)):
		r.at.Revision = h.Revision
		r.at.Sum = h.Sum
	case few:
		r.at = v.Position()
		c.Holding = nil
	case follows:
		r.at.Revision = at.GetRevision()
		r.at.Sum = at.GetSum()
		c.Holding = nil
	default:
		c.Holding = nil
	}
	r.from = r.at.Revision
	r.since = r.at.Revision
	r.lack = newLack(v, c, r.since, v.snap.position.Revision)
	return r
}

// Resume returns the resync that a child has received in part; nil if this view can't continue it.
func (v View) Resume(p *catalogv1.ResyncProgress) *Resync { return v.resumeFor(p, Child{}) }

// resumeFor is Resume for a child that says what it has.
func (v View) resumeFor(p *catalogv1.ResyncProgress, c Child) *Resync {
	r := &Resync{
		ID:     p.GetId(),
		at:     p.GetPosition(),
		from:   p.GetPosition().GetRevision(),
		since:  p.GetSince(),
		pruned: p.GetPruned(),
	}
	if r.ID == "" || r.since > r.from || !r.Continues(v) {
		return nil
	}
	if !p.GetDifference() || c.Holding.GetDemand() == nil {
		c.Holding = nil
	}
	r.lack = newLack(v, c, r.since, r.from)
	return r
}

// Continues reports whether a view can send the rest of a resync.
func (r *Resync) Continues(v View) bool {
	// A tombstone that was pruned since and did not reach the child may belong to a record that did.
	complete := v.snap.prunedThrough <= r.at.GetRevision() || v.snap.prunedThrough == r.pruned
	return complete && r.at.GetEpoch() == v.snap.position.Epoch && r.at.GetScope() == v.hash
}

// Next returns the next part. fits reports for one record after another whether it fits into the part; the
// first always does.
func (r *Resync) Next(v View, fits func(*catalogv1.Record) bool) ResyncPart {
	records, at := v.fill(r.at.GetRevision(), fits)
	r.at = at
	r.pruned = v.snap.prunedThrough
	newest := len(records) > 0
	current := at.Revision == v.snap.position.Revision
	known := r.lack.read(v, r.from)
	if known && !newest {
		records = r.lack.take(v, fits)
	}
	// What a partial catalog needs is known for this snapshot only, so the progress counts once the child is there.
	switch {
	case known && (current || v.partial == nil):
		r.since = r.lack.newest()
	case v.partial != nil:
		r.since = r.from
	}
	return ResyncPart{
		Records:    records,
		Position:   at,
		Since:      r.since,
		Newest:     newest,
		End:        r.since == 0 && current,
		Difference: r.lack.Holding != nil,
	}
}

// validateDifference checks an import that depends on what the group holds.
func (m *Machine) validateDifference(im *catalogv1.Import) *Refusal {
	switch {
	case !im.Difference && im.Partial == nil:
		return nil
	case im.Resync == "" || m.level < feature.Lifecycle:
		return refuse(ErrInvalid, "a difference or a partial catalog needs a resync at feature level %d", feature.Lifecycle)
	case im.Difference && (!m.holds() || m.mayReplace(im) && im.Position.Epoch != m.position.Epoch):
		return refuse(ErrResync, "the group holds nothing to which a difference applies: attach again")
	case im.Position.Scope != partialHash(scopeHash("", im.Demand), im.Partial):
		return refuse(ErrInvalid, "the hash of the scope is not that of the demand")
	}
	return validatePartial(im.Partial)
}

// holds reports whether the group has all of its demand up to its position. A resync removes nothing before its end,
// so that stays true during one, and during another that replaces it.
func (s *state) holds() bool { return s.wasComplete || s.complete() }

// Holding returns what the group has received completely; nil if it can't apply a difference.
func (s *Snapshot) Holding() *catalogv1.Holding {
	switch {
	case s.groupLevel < feature.Lifecycle:
		return nil
	case !s.holds():
		return &catalogv1.Holding{}
	}
	return &catalogv1.Holding{Revision: s.position.Revision, Sum: s.position.Sum, Demand: s.demand, Partial: s.partial}
}

// holding returns what a child has that has received this view up to a position.
func (v View) holding(at *catalogv1.Position) *catalogv1.Holding {
	if !v.exact {
		return &catalogv1.Holding{}
	}
	return &catalogv1.Holding{Revision: at.GetRevision(), Sum: at.GetSum(), Demand: v.scope, Partial: v.partial}
}

// beginResync stores what was complete before the first import of a resync changes it.
func (m *Machine) beginResync(im *catalogv1.Import) {
	m.wasComplete = m.level >= feature.Lifecycle && m.holds()
	m.resyncIsDifference = im.Difference
	if m.resyncID == "" && m.complete() && m.partial == nil {
		m.served = &catalogv1.Served{Position: m.position, Demand: m.demand}
	}
	// A new resync replaces an unfinished one. What the old one named says nothing about this parent. Records
	// that it brought stay until the end of this one, since they are not older than those that it may name.
	m.resyncID = im.Resync
	m.resyncSeen = newRefSet()
	m.progress = nil
	m.served = narrowed(m.served, im.Demand)
}

// narrowed returns the part of a complete scope that stays up to date during a resync for a demand; nil if
// none does.
func narrowed(s *catalogv1.Served, demand *catalogv1.Scope) *catalogv1.Served {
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
	s := m.served
	if s == nil {
		return
	}
	// The newest changes also update the previous scope if they include everything in it: nothing is missing
	// in between, no tombstone was pruned, and the parent has the whole scope.
	if im.Since != nil && *im.Since <= s.Position.Revision && s.Position.Revision <= im.Position.Revision &&
		im.Pruned <= s.Position.Revision && im.Position.Scope == scopeHash("", im.Demand) {
		p := proto.CloneOf(im.Position)
		p.Scope = s.Position.Scope
		m.served = &catalogv1.Served{Position: p, Demand: s.Demand}
	} else if s.Position.Epoch != im.Position.Epoch {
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
	case s.position.Scope == "", !s.complete(), proto.Equal(s.demand, demand), covers(s.demand, demand):
		return nil
	}
	return s.demand
}

// restoreResync restores the state of a resync from a snapshot.
func (m *Machine) restoreResync(h *catalogv1.SnapshotHeader) error {
	if err := validatePartial(h.Partial); err != nil {
		return corrupt("%v", err)
	}
	if h.Resync == "" && h.WasComplete || h.Difference && !h.WasComplete || h.Founded && h.Partial != nil {
		return corrupt("its header is inconsistent")
	}
	m.partial = h.Partial
	m.wasComplete = h.WasComplete
	m.resyncIsDifference = h.Difference
	if h.Progress == nil && h.Served == nil {
		return nil
	}
	if h.Resync == "" || h.Progress != nil && h.Progress.Id != h.Resync {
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
	if p := h.Progress; p != nil {
		if err := check(p.Position, p.Demand); err != nil {
			return err
		}
	}
	if s := h.Served; s != nil {
		if err := check(s.Position, s.Demand); err != nil {
			return err
		}
	}
	m.progress = h.Progress
	m.served = h.Served
	return nil
}
