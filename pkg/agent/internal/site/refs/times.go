package refs

import (
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// When things happened to a ref. With these times the order of pushes is known more often. Without them, the
// agent works all the same.

// seenRecord is when this site first saw a revision.
type seenRecord struct {
	revision uint64
	at       time.Time
	served   bool // the tag was seen to show it
}

// NoteSeen notes that this site has a record now.
func (t *Table) NoteSeen(wanted *catalogv1.Record) {
	t.editNote(t.seenNotes, catalog.RefOf(wanted), func(e *entry) {
		if e.seen == nil || e.seen.revision < wanted.GetRevision() {
			e.seen = &seenRecord{revision: wanted.GetRevision(), at: t.deps.Env.Now()}
		}
	})
}

// SeenAt returns when this site first saw a record, or zero if that is not known.
func (t *Table) SeenAt(wanted *catalogv1.Record) time.Time {
	if s := t.get(catalog.RefOf(wanted)).seen; s != nil && s.revision == wanted.GetRevision() {
		return s.at
	}
	return time.Time{}
}

// MarkServed notes that the tag shows a record, where no base is stored.
func (t *Table) MarkServed(wanted *catalogv1.Record) {
	t.edit(catalog.RefOf(wanted), func(e *entry) {
		if s := e.seen; s != nil && s.revision == wanted.GetRevision() {
			e.seen = &seenRecord{revision: s.revision, at: s.at, served: true}
		}
	})
}

// WasServed reports whether MarkServed has noted a record.
func (t *Table) WasServed(wanted *catalogv1.Record) bool {
	s := t.get(catalog.RefOf(wanted)).seen
	return s != nil && s.revision == wanted.GetRevision() && s.served
}

// Push is a push to a ref, as the registry's notification reports it.
type Push struct {
	At     time.Time
	Digest string // empty: not known
	Actor  string // who pushed it, as the registry names them; empty: not known
	// ByAgent means that the push is taken for a put of this agent, which the registry reports, too.
	ByAgent bool
}

// TimeOf returns when the digest was pushed that the tag shows now, or zero if that is not known. If the push
// was of another digest, there was a later one without a notification.
func (p Push) TimeOf(observed string) time.Time {
	if p.Digest != "" && observed != "" && p.Digest != observed {
		return time.Time{}
	}
	return p.At
}

// ActorOf returns who pushed the digest that the tag shows now, or "" if that is not known.
func (p Push) ActorOf(observed string) string {
	if observed == "" || p.Digest != observed {
		return ""
	}
	return p.Actor
}

// notedPush is a push with the time at which its notification came.
type notedPush struct {
	Push
	notifiedAt time.Time // only its monotonic reading is used
}

// correctPushTimes corrects the times of an entry's pushes if the clock was set back since. No push is later than its
// notification. With a time that is too late, it would hide later pushes and seem newer than later deliveries.
func (t *Table) correctPushTimes(e *entry) {
	e.lastPush, e.clientPush = t.withCorrectedTime(e.lastPush), t.withCorrectedTime(e.clientPush)
}

func (t *Table) withCorrectedTime(p *notedPush) *notedPush {
	if p == nil {
		return nil
	}
	arrivedAt := t.deps.Env.Now().Round(0).Add(-time.Since(p.notifiedAt))
	if p.At.Sub(arrivedAt) <= time.Second { // the two clocks are never read at the same moment
		return p
	}
	corrected := *p
	corrected.At = arrivedAt
	return &corrected
}

// NotePush notes a push, unless a later one is known.
func (t *Table) NotePush(ref catalog.Ref, p Push) {
	t.editNote(t.pushNotes, ref, func(e *entry) {
		t.correctPushTimes(e)
		if e.lastPush == nil || p.At.After(e.lastPush.At) {
			e.lastPush = &notedPush{p, time.Now()}
		}
		e.lastNotified = &notedPush{p, time.Now()}
		isLatest := e.clientPush == nil || !p.At.Before(e.clientPush.At)
		if isLatest && !p.ByAgent {
			e.clientPush = &notedPush{p, time.Now()}
		}
	})
}

// NotifiedSince reports whether the last notification of a ref is about a digest, and came after a time of this agent's
// clock. The registry's clock has no part in that.
func (t *Table) NotifiedSince(ref catalog.Ref, digest string, since time.Time) bool {
	p := t.get(ref).lastNotified
	return p != nil && p.Digest == digest && time.Since(p.notifiedAt) < t.deps.Env.Now().Sub(since)
}

// ownPutNotificationWindow is the time after the start of a delivery in which a notification can count as that of its put.
const ownPutNotificationWindow = time.Minute

// HasJustPut reports whether this site has just delivered a digest under a ref, and no notification has come since. A
// client may use the agent's account, so only the first notification can be taken for that of the delivery.
func (t *Table) HasJustPut(ref catalog.Ref, digest string) bool {
	st, err := t.Stored(ref)
	if err != nil {
		return false // the worker reads the tag, and reports the store's error
	}
	isDelivered := digest != "" && st.Base == digest && t.Pending(ref) == nil
	if !isDelivered {
		return false
	}
	age := t.deps.Env.Since(st.At)
	last := t.get(ref).lastNotified
	isFirst := last == nil || time.Since(last.notifiedAt) > age
	return isFirst && age >= 0 && age < ownPutNotificationWindow
}

// LastPush returns the last push of a ref. It is the zero value if none is known.
func (t *Table) LastPush(ref catalog.Ref) (last Push) {
	if t.get(ref).lastPush == nil {
		return Push{}
	}
	t.edit(ref, func(e *entry) {
		t.correctPushTimes(e)
		if e.lastPush != nil {
			last = e.lastPush.Push
		}
	})
	return last
}

// ForgetPush forgets the push of a digest.
func (t *Table) ForgetPush(ref catalog.Ref, digest string) {
	t.edit(ref, func(e *entry) {
		if e.lastPush != nil && e.lastPush.Digest == digest {
			e.lastPush = nil
		}
		if e.clientPush != nil && e.clientPush.Digest == digest {
			e.clientPush = nil
		}
		if e.lastNotified != nil && e.lastNotified.Digest == digest {
			e.lastNotified = nil
		}
	})
}

// dispute is since when a tag shows something that this site cannot explain yet. A notification, a record or
// the end of a deletion may explain it in a moment.
type dispute struct {
	digest string
	since  time.Time
}

// SetDisputed notes whether what a tag shows is unexplained. The time counts from the first call for a digest.
func (t *Table) SetDisputed(ref catalog.Ref, observed string, disputed bool) {
	t.edit(ref, func(e *entry) {
		if !disputed {
			e.dispute = nil
		} else if e.dispute == nil || e.dispute.digest != observed {
			e.dispute = &dispute{observed, time.Now()}
		}
	})
}

// DisputedFor returns how long what a tag shows has been unexplained.
func (t *Table) DisputedFor(ref catalog.Ref, observed string) time.Duration {
	if d := t.get(ref).dispute; d != nil && d.digest == observed {
		return time.Since(d.since)
	}
	return 0
}

// NoteDeleted reports whether it is news that the registry deleted an image under a ref.
func (t *Table) NoteDeleted(ref catalog.Ref, digest string) (isFirst bool) {
	t.editNote(t.deletionNotes, ref, func(e *entry) {
		isFirst = e.deletedDigest != digest
		e.deletedDigest = digest
	})
	return isFirst
}
