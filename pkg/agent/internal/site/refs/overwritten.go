package refs

import (
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Registries have no compare-and-set. So when this site puts a tag, it can overwrite a client's push that it
// has never seen. For example, the site reads that the tag points to A, a client pushes B, and the site then
// puts C.
//
// Only the registry's notification of the push reveals B. The notification may arrive after further revisions
// were delivered, and the stored state describes only the last of them. So a site of headquarters also
// remembers since when it has seen only its own puts of a tag.

// ownPuts is a series of puts of one tag by this site, during which it saw nobody else change the tag.
type ownPuts struct {
	// since is the time of the first put.
	since time.Time
	// replaced is the digest that the tag pointed to before the first put.
	replaced string
	// unnotified has the digests of the last puts whose notifications TakeOwnPut has not matched yet, oldest
	// first.
	unnotified []string
}

// maxUnnotified is the maximum length of ownPuts.unnotified. The limit is needed because with most registries
// no digest is ever removed from the list.
const maxUnnotified = 4

// mayHaveOverwritten reports whether a push may have happened during the series. It allows for some
// inaccuracy: the time of a push comes from the registry's clock, and Harbor reports only whole seconds.
func (o *ownPuts) mayHaveOverwritten(p Push) bool {
	if p.Digest == o.replaced {
		return false // the site has seen this image before its first put
	}
	return p.At.After(o.since.Add(-causes.MaxClockDifference))
}

// notePut starts or continues the series of own puts of a tag. The tag points to observed, and is about to be
// moved to next.
func (t *Table) notePut(ref catalog.Ref, st Stored, observed, next string) {
	if !t.deps.Headquarters {
		return
	}

	t.editNote(t.pushNotes, ref, func(e *entry) {
		series := ownPuts{since: t.deps.Env.Now(), replaced: observed}
		// The series continues if the tag is still as this site has left it.
		if e.ownPuts != nil && st.IsOwn(observed) {
			series = *e.ownPuts
		}

		// A failed put is repeated, so the digest may already be in the list.
		digests := append(withoutDigest(series.unnotified, next), next)
		if excess := len(digests) - maxUnnotified; excess > 0 {
			digests = digests[excess:]
		}
		series.unnotified = digests
		e.ownPuts = &series
	})
}

// TakeOwnPut matches a notification about a digest with a put of this site, and isOwn is true if there is such a put.
// It is meant for notifications that do not name their sender.
//
// A put that has matched is forgotten, since a client may push the same image afterwards.
func (t *Table) TakeOwnPut(ref catalog.Ref, digest string) (isOwn bool) {
	t.edit(ref, func(e *entry) {
		isOwn = e.ownPuts != nil && slices.Contains(e.ownPuts.unnotified, digest)
		if isOwn {
			series := *e.ownPuts // a copy, since readers may share the old value
			series.unnotified = withoutDigest(series.unnotified, digest)
			e.ownPuts = &series
		}
	})
	return isOwn
}

// withoutDigest returns a copy of digests without the given digest.
func withoutDigest(digests []string, digest string) []string {
	return slices.DeleteFunc(slices.Clone(digests), func(d string) bool { return d == digest })
}

// noteDelivered updates the notes about pushes after a tag was found to match a record. previous is the state
// that was stored before.
func (t *Table) noteDelivered(wanted *catalogv1.Record, previous Stored) {
	t.edit(catalog.RefOf(wanted), func(e *entry) {
		// If somebody else has moved the tag, the series of own puts ends.
		if !previous.IsOwn(catalog.TagDigest(wanted)) {
			e.ownPuts = nil
		}

		// Forget a client's push once it is published. A record lists only its last few digests, so a push that
		// stayed noted would later look unpublished.
		push := e.clientPush
		if push == nil {
			return
		}
		wasAppliedLast := push.Digest == previous.Base
		if wasAppliedLast || push.IsIn(wanted) {
			e.clientPush = nil
		}
	})
}

// IsIn reports whether the pushed digest is the target of a record, or one of the former targets in its
// history.
func (p Push) IsIn(rec *catalogv1.Record) bool {
	return p.Digest == rec.GetTarget().GetDigest() || slices.Contains(rec.GetHistory(), p.Digest)
}

// PushDuringDelivery returns the last notified push that this site may have overwritten when it changed the
// tag. It returns the zero value if there is none.
func (t *Table) PushDuringDelivery(ref catalog.Ref, st Stored) Push {
	// LastPush must be called first. If the clock was set back, it corrects the times of all noted pushes,
	// including clientPush, the last push that was not a put of this site.
	last := t.LastPush(ref)
	e := t.get(ref)
	if e.ownPuts != nil && e.clientPush != nil && e.ownPuts.mayHaveOverwritten(e.clientPush.Push) {
		return e.clientPush.Push
	}

	// A push after this site last stored the tag's state may have been overwritten, too. This check needs no
	// series of puts, so it also works after a restart.
	if last.At.After(st.At) {
		return last
	}
	return Push{}
}
