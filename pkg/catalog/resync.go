package catalog

import (
	"github.com/fanout-io/fanout/internal/rules/recovery"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A child group usually gets only the changes after its position, the point in the history that it has reached. If it
// can't continue from there, for example because its demand (the repositories that it subscribes to) has changed, its
// parent sends it a resync: a series of messages with the records that the child lacks. Over a slow link this takes a
// long time, so a resync works as follows:
//
//   - The parent sends the newest changes first, and then the older records, from newer to older. So the child has
//     received a range of revisions that grows at both ends. For example, a resync that starts at revision 900 may
//     send 901 to 905, then 900 down to 500, then the new change 906, and then the rest.
//   - The child stores this range as its progress. Any member of a parent group with the same scope can continue
//     from there.
//   - Meanwhile the child serves its own children from the repositories that it had before and still wants, the
//     "served scope". The newest changes keep these up to date.
//
// Only the child's leader reads the progress and the served scope. No record and no result of a command depends on
// them. So members that run version 0.1.0, which stores neither, still compute the same catalog.
//
// The child's "holding" describes the records that it had received completely before. A resync is a "difference" if it
// leaves these out. A child with a "partial catalog" needs only the records that decide which tags it keeps.
//
// This file has the parent's side. resync_receive.go has the child's side.

// maxRecordsReadPerPart is roughly the maximum number of records that the parent reads for one part of a
// resync. With this limit, new changes need not wait until the parent has read its whole catalog.
const maxRecordsReadPerPart = 50_000

// Resync is the parent's state of a resync that it sends to a child.
type Resync struct {
	// ID identifies the resync.
	ID string

	// position is the position up to which the parent has sent all new changes.
	position *catalogv1.Position
	// startRevision divides the records. Those after it are sent as the newest changes, and the others as older
	// records.
	startRevision uint64
	// since is the lower end of the range that was sent: the child has all records that it needs after since, up to
	// position. since falls as older records are sent, and is 0 once all were sent.
	since uint64
	// prunedThrough is the revision up to which the parent had pruned tombstones, the records of deleted tags,
	// when it sent the last part.
	prunedThrough uint64

	// missing finds the older records that must still be sent.
	missing *missingRecords
}

// ResyncPart is one message of a resync.
type ResyncPart struct {
	// Records are in revision order.
	Records []*catalogv1.Record
	// Position and Since describe the range that the child has after this part: every record that it needs
	// after the revision Since, up to Position.
	Position *catalogv1.Position
	Since    uint64
	// Newest is true if the records are changes since the resync began, or since the child's last contact. It
	// is false if they are older records.
	Newest bool
	// End is true for the last part of the resync.
	End bool
	// Difference is true if the resync leaves out the records that the child already has.
	Difference bool
}

// Resync starts a resync that sends all records of this view, which is the part of the parent's catalog that
// the child subscribes to. child is the position of the child.
func (v View) Resync(id string, child *catalogv1.Position) *Resync {
	var undescribed Child // Nothing is known about the child's records.
	return v.resyncFor(id, child, undescribed)
}

// resyncFor starts a resync of this view for a child. It uses the child's description of its records to send
// as few as possible.
func (v View) resyncFor(id string, childPosition *catalogv1.Position, child Child) *Resync {
	resync := &Resync{
		ID:            id,
		position:      &catalogv1.Position{Epoch: v.snap.position.Epoch, Scope: v.hash},
		prunedThrough: v.snap.prunedThrough,
	}

	isInHistory := v.snap.relationTo(childPosition) == RelationFollows
	isDifference := isInHistory && v.canLeaveOut(child.Holding, childPosition) && !v.isCheaperToResend(child)
	if !isDifference {
		child.Holding = nil // Only a difference uses the holding.
	}

	// Choose the revision from which the newest changes are sent.
	switch {
	case isDifference:
		// Send the changes after the holding.
		resync.position.Revision = child.Holding.Revision
		resync.position.Sum = child.Holding.Sum
	case v.knowsPartialRefs(child):
		// Send no past changes. The records that the partial catalog needs come as older records.
		resync.position = v.Position()
	case isInHistory:
		// Send the changes after the child's position first, and then the older records.
		resync.position.Revision = childPosition.GetRevision()
		resync.position.Sum = childPosition.GetSum()
	default:
		// Send all records as changes, from revision 0.
	}

	resync.startRevision = resync.position.Revision
	resync.since = resync.position.Revision
	resync.missing = newMissingRecords(v, child, resync.since, v.snap.position.Revision)
	return resync
}

// knowsPartialRefs reports whether the child gets a partial catalog, and has reported which refs it has.
func (v View) knowsPartialRefs(child Child) bool { return v.partial != nil && child.Refs != nil }

// isCheaperToResend reports whether sending all records that a child needs costs less than sending the changes after
// its holding. That is so for a partial catalog, which has only a few records, if it is far behind.
func (v View) isCheaperToResend(child Child) bool {
	if !v.knowsPartialRefs(child) {
		return false
	}
	backlog := recovery.Lag(child.Holding.Revision, v.snap.position.Revision)
	return backlog > uint64(2*child.Refs.len()+shortBacklog)
}

// canLeaveOut reports whether a resync may leave out the records that a child's holding describes. The child
// must be in this catalog's history.
func (v View) canLeaveOut(holding *catalogv1.Holding, childPosition *catalogv1.Position) bool {
	if !v.isExact {
		return false // This catalog lacks some records of the view.
	}
	if holding.GetDemand() == nil {
		return false // The holding is empty.
	}
	if v.snap.prunedThrough > holding.Revision {
		return false // The child may have missed a tombstone that is pruned now.
	}
	return holding.Revision <= childPosition.GetRevision()
}

// Resume returns a resync that continues from the progress that a child has stored. It returns nil if this
// view can't continue that resync.
func (v View) Resume(p *catalogv1.ResyncProgress) *Resync { return v.resumeFor(p, Child{}) }

// resumeFor is like Resume, but uses the child's description of its records to send fewer.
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

	// Use the holding only if the resync began as a difference, and the holding is not empty.
	if !progress.GetDifference() || child.Holding.GetDemand() == nil {
		child.Holding = nil
	}
	resync.missing = newMissingRecords(v, child, resync.since, resync.startRevision)
	return resync
}

// Continues reports whether a view can send the rest of the resync. It must have the same epoch and the same
// scope hash.
func (r *Resync) Continues(v View) bool {
	// If a tombstone was pruned before the child got it, the child would keep the deleted record.
	prunedSinceLastPart := v.snap.prunedThrough != r.prunedThrough
	if prunedSinceLastPart && v.snap.prunedThrough > r.position.GetRevision() {
		return false
	}
	return r.position.GetEpoch() == v.snap.position.Epoch && r.position.GetScope() == v.hash
}

// Next returns the next part of the resync. The part has the newest changes if there are any, and otherwise
// older records. Next calls fits for one record after another, to ask whether the record fits into the part.
// The first record is always included.
func (r *Resync) Next(v View, fits func(*catalogv1.Record) bool) ResyncPart {
	records, at := v.batchThatFits(r.position.GetRevision(), fits)
	r.position = at
	r.prunedThrough = v.snap.prunedThrough
	hasChanges := len(records) > 0
	isUpToDate := at.Revision == v.snap.position.Revision

	// Search on for the older records that the child lacks. They are sent once all are known.
	isScanDone := r.missing.scan(v, r.startRevision)
	if isScanDone && !hasChanges {
		records = r.missing.takeNewest(v, fits)
	}

	// The child now has all older records above the newest one that is still pending.
	if isScanDone {
		r.since = r.missing.newestPending()
	}
	// But which records a partial catalog needs was computed for this snapshot only. So they count as progress only
	// once all are known, and the child has all changes up to the snapshot.
	isCertain := isScanDone && isUpToDate
	if v.partial != nil && !isCertain {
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

// holding describes the records of a child that has received this view up to the position at. It is empty if this
// catalog itself lacks some records of the view.
func (v View) holding(at *catalogv1.Position) *catalogv1.Holding {
	if !v.isExact {
		return &catalogv1.Holding{}
	}
	return &catalogv1.Holding{Revision: at.GetRevision(), Sum: at.GetSum(), Demand: v.scope, Partial: v.partial}
}
