package refs

import (
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file notes when things happened to a ref: when this site first saw a record, and when the tag was
// pushed. With these times, the agent can more often decide which of two pushes came later. They are only in
// memory, and the agent also works without them.

// seenRecord notes when this site first saw a revision of a ref's record.
type seenRecord struct {
	revision uint64
	at       time.Time
	// served means that the tag was seen to match the record.
	served bool
}

// NoteSeen notes the current time as the time at which this site first saw a record. It does nothing if this
// revision or a later one is already noted.
func (t *Table) NoteSeen(wanted *catalogv1.Record) {
	t.editNote(t.seenNotes, catalog.RefOf(wanted), func(e *entry) {
		if e.seen == nil || e.seen.revision < wanted.GetRevision() {
			e.seen = &seenRecord{revision: wanted.GetRevision(), at: t.deps.Env.Now()}
		}
	})
}

// SeenAt returns when this site first saw a record, or the zero time if that is not known.
func (t *Table) SeenAt(wanted *catalogv1.Record) time.Time {
	if s := t.get(catalog.RefOf(wanted)).seen; s != nil && s.revision == wanted.GetRevision() {
		return s.at
	}
	return time.Time{}
}

// MarkServed notes that the tag was seen to match a record. It is used in shadow mode, where the site does not
// store which digest it has delivered. It does nothing unless NoteSeen has noted the record.
func (t *Table) MarkServed(wanted *catalogv1.Record) {
	t.edit(catalog.RefOf(wanted), func(e *entry) {
		if s := e.seen; s != nil && s.revision == wanted.GetRevision() {
			e.seen = &seenRecord{revision: s.revision, at: s.at, served: true}
		}
	})
}

// WasServed reports whether MarkServed was called for a record.
func (t *Table) WasServed(wanted *catalogv1.Record) bool {
	s := t.get(catalog.RefOf(wanted)).seen
	return s != nil && s.revision == wanted.GetRevision() && s.served
}

// Push is a push to a ref, as the registry's notification reports it.
type Push struct {
	// At is the time of the push.
	At time.Time
	// Digest is the pushed digest. It is empty if it is not known.
	Digest string
	// Actor is the registry's name for the user who pushed. It is empty if it is not known.
	Actor string
	// ByAgent means that the push is treated as a put of this agent. The registry reports those like any other
	// push.
	ByAgent bool
}

// TimeOf returns when the tag's current digest, observed, was pushed. It returns the zero time if p pushed
// another digest, because the tag then had a later push without a notification.
func (p Push) TimeOf(observed string) time.Time {
	if p.Digest != "" && observed != "" && p.Digest != observed {
		return time.Time{}
	}
	return p.At
}

// ActorOf returns who pushed the tag's current digest, observed. It returns "" if that is not known.
func (p Push) ActorOf(observed string) string {
	if observed == "" || p.Digest != observed {
		return ""
	}
	return p.Actor
}

// notedPush is a push, together with the time at which its notification arrived.
type notedPush struct {
	Push
	// notifiedAt is used only for its monotonic clock reading.
	notifiedAt time.Time
}

// age returns how long ago the notification arrived. It uses the monotonic clock, which is never set back.
func (p *notedPush) age() time.Duration { return time.Since(p.notifiedAt) }

// correctPushTimes corrects the times of an entry's pushes if the clock was set back after they were noted.
// With a time in the future, a push would hide later pushes, and would seem newer than later deliveries.
func (t *Table) correctPushTimes(e *entry) {
	e.lastPush = t.withCorrectedTime(e.lastPush)
	e.clientPush = t.withCorrectedTime(e.clientPush)
}

// withCorrectedTime returns p, or a corrected copy if its push time is later than the arrival of its
// notification, which is impossible. It returns nil if p is nil.
func (t *Table) withCorrectedTime(p *notedPush) *notedPush {
	if p == nil {
		return nil
	}

	now := t.deps.Env.Now().Round(0) // strips the monotonic reading, so that times of day are compared
	arrivedAt := now.Add(-p.age())
	// The two clocks are never read at the same instant, so allow a second of difference.
	if p.At.Sub(arrivedAt) <= time.Second {
		return p
	}

	corrected := *p
	corrected.At = arrivedAt
	return &corrected
}

// NotePush notes the notification of a push. Notifications can arrive out of order, so a ref has three notes:
//
//   - lastPush is the push with the latest push time.
//   - clientPush is the same, but leaves out the puts of this agent.
//   - lastNotified is the push whose notification arrived last.
func (t *Table) NotePush(ref catalog.Ref, p Push) {
	t.editNote(t.pushNotes, ref, func(e *entry) {
		t.correctPushTimes(e)
		if e.lastPush == nil || p.At.After(e.lastPush.At) {
			e.lastPush = &notedPush{p, time.Now()}
		}
		e.lastNotified = &notedPush{p, time.Now()}

		if p.ByAgent {
			return
		}
		// Unlike for lastPush, the later notification wins if two pushes have the same time.
		if e.clientPush == nil || !p.At.Before(e.clientPush.At) {
			e.clientPush = &notedPush{p, time.Now()}
		}
	})
}

// NotifiedSince reports whether the last notification for a ref is about digest, and arrived after the time
// since. It uses only this agent's clock, and not that of the registry.
func (t *Table) NotifiedSince(ref catalog.Ref, digest string, since time.Time) bool {
	p := t.get(ref).lastNotified
	if p == nil || p.Digest != digest {
		return false
	}
	// notifiedAt is from the monotonic clock, and since is a time of day. So compare their ages.
	return p.age() < t.deps.Env.Now().Sub(since)
}

// ownPutNotificationWindow is how long after the start of a delivery a notification can be attributed to the
// delivery's put.
const ownPutNotificationWindow = time.Minute

// HasJustPut reports whether this site has just delivered digest under a ref, and no notification has arrived
// since. A client may use the agent's account, so only the first notification can be attributed to the
// delivery.
func (t *Table) HasJustPut(ref catalog.Ref, digest string) bool {
	st, err := t.Stored(ref)
	if err != nil {
		return false // a worker then reads the tag, and reports the store's error
	}
	isDelivered := digest != "" && st.Base == digest && t.Pending(ref) == nil
	if !isDelivered {
		return false
	}

	deliveryAge := t.deps.Env.Since(st.At)
	if deliveryAge < 0 || deliveryAge >= ownPutNotificationWindow {
		return false
	}
	last := t.get(ref).lastNotified
	return last == nil || last.age() > deliveryAge
}

// LastPush returns the last notified push to a ref, or the zero value if none is known.
func (t *Table) LastPush(ref catalog.Ref) (last Push) {
	if t.get(ref).lastPush == nil {
		return Push{}
	}

	// The note may have been dropped since the check above, so check again under the lock.
	t.edit(ref, func(e *entry) {
		t.correctPushTimes(e)
		if e.lastPush != nil {
			last = e.lastPush.Push
		}
	})
	return last
}

// ForgetPush forgets all noted pushes of digest to a ref.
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

// dispute notes since when a tag has pointed to a digest that this site can't explain. A notification, a new
// record or the end of a deletion may explain it soon.
type dispute struct {
	digest string
	since  time.Time
}

// SetDisputed notes whether a tag's current digest, observed, is unexplained. The dispute starts with the
// first such call for a digest.
func (t *Table) SetDisputed(ref catalog.Ref, observed string, disputed bool) {
	t.edit(ref, func(e *entry) {
		if !disputed {
			e.dispute = nil
		} else if e.dispute == nil || e.dispute.digest != observed {
			e.dispute = &dispute{digest: observed, since: time.Now()}
		}
	})
}

// DisputedFor returns for how long the digest observed has been unexplained, or 0 if it is not disputed.
func (t *Table) DisputedFor(ref catalog.Ref, observed string) time.Duration {
	if d := t.get(ref).dispute; d != nil && d.digest == observed {
		return time.Since(d.since)
	}
	return 0
}

// NoteDeleted notes that the registry has deleted the image of a ref. It returns false if the last noted
// deletion was of the same digest, so that the caller can warn only once.
func (t *Table) NoteDeleted(ref catalog.Ref, digest string) (isFirst bool) {
	t.editNote(t.deletionNotes, ref, func(e *entry) {
		isFirst = e.deletedDigest != digest
		e.deletedDigest = digest
	})
	return isFirst
}
