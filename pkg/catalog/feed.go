package catalog

import catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

// Feed decides which records a parent sends on one stream to a child group. Its methods take a View, which is
// the part of the parent's catalog that the child subscribes to. It is not safe for concurrent use.
//
//   - Usually the child needs only the changes after its position, the point in the history that it has reached.
//     Call Changes, send the records, and call Sent.
//   - Otherwise it needs a resync, which sends all records that it lacks in several parts. Call Resume, and Begin
//     if that returns false. Then call Next for each part, until a part has End set.
//
// A child may have a "partial catalog", which stores only the records that decide which tags it keeps. Its
// view then has the field partial, and its changes are computed from the last view that it has received.
type Feed struct {
	// At is the position that the child has once it has received everything that was sent.
	At *catalogv1.Position
	// Child describes the records that the child has once it has received everything that was sent.
	Child Child
	// Progress is the progress of a resync that the child has not finished, or nil. Resume tries to continue that
	// resync, and clears the field.
	Progress *catalogv1.ResyncProgress

	// resync is the resync that is being sent, or nil.
	resync *Resync
	// lastView is the last view that the child has received completely. It shows which older records the child
	// has, and is set only for a child with a partial catalog.
	lastView View
}

// Changes returns the next changes for a child that follows a view, and the position that the child reaches
// with them. fits reports for one record after another whether it fits into the message. If the child needs a
// resync instead, ok is false. The caller must call Sent after it has sent the records.
func (f *Feed) Changes(v View, fits func(*catalogv1.Record) bool) (
	records []*catalogv1.Record, reached *catalogv1.Position, ok bool,
) {
	if hasFullCatalog := v.partial == nil; hasFullCatalog {
		records, reached = v.batchThatFits(f.At.GetRevision(), fits)
		return records, reached, true
	}

	// A child with a partial catalog that has reached the view's revision has that whole view.
	if f.At.GetRevision() == v.snap.position.Revision {
		f.lastView = v
	}
	records, ok = v.partialUpdate(f.lastView, f.At.GetRevision(), fits)
	return records, v.Position(), ok
}

// Sent notes that the child has been sent all records of a view up to a position. That also ends any resync.
func (f *Feed) Sent(v View, at *catalogv1.Position) {
	f.At = at
	f.Progress = nil
	f.resync = nil
	f.Child.Refs = nil // This list of the refs that the child has is out of date now.

	// Holding describes the records that the child has completely, which can shorten a later resync. It is nil
	// for a child that can't use it, so update it only if it is set.
	if f.Child.Holding != nil {
		f.Child.Holding = v.holding(at)
	}

	f.lastView = View{}
	if v.partial != nil {
		f.lastView = v
	}
}

// Resume reports whether there is a resync that the view can continue with Next. If it returns false, the
// caller must start a new resync with Begin.
func (f *Feed) Resume(v View) bool {
	if f.Progress != nil {
		f.resync = v.resumeFor(f.Progress, f.Child)
		f.Progress = nil
	}
	if f.resync != nil && !f.resync.Continues(v) {
		f.resync = nil
		f.Child.Refs = nil // The abandoned resync has given the child more refs, so this list is out of date.
	}
	return f.resync != nil
}

// Begin starts a resync of a view, with the given ID.
func (f *Feed) Begin(v View, id string) { f.resync = v.resyncFor(id, f.At, f.Child) }

// Next returns the ID of the current resync and its next part. It counts the part as sent, so the caller must
// send it. fits is as for Changes.
func (f *Feed) Next(v View, fits func(*catalogv1.Record) bool) (string, ResyncPart) {
	id := f.resync.ID
	part := f.resync.Next(v, fits)

	p := part.Position
	if part.End {
		f.Sent(v, p)
		return id, part
	}

	// Until the resync ends, the scope in the child's position names the resync.
	f.At = &catalogv1.Position{Epoch: p.Epoch, Revision: p.Revision, Sum: p.Sum, Scope: ResyncScope(id)}
	return id, part
}
