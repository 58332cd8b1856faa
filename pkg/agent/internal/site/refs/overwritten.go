package refs

import (
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Registries have no compare-and-set, so a put of a tag can overwrite a push that this site never saw. Only the push's
// notification reveals it. That may come after further revisions were delivered, and the stored state describes only the
// last of them. So a site of headquarters remembers since when it has seen nothing but its own puts under a tag.

// ownPuts is a series of puts of a tag, between which this site saw nobody else change it.
type ownPuts struct {
	since    time.Time // of the first put
	replaced string    // the digest that the tag showed before it
	// unnotified has the digests of the last puts that no notification has been taken for, oldest first.
	unnotified []string
}

// maxUnnotified bounds ownPuts.unnotified. With most registries, nothing ever takes a digest from it.
const maxUnnotified = 4

// mayHaveOverwritten reports whether a push came during the series. The time of a push is not exact: it is from the
// registry's clock, and Harbor reports only whole seconds.
func (o *ownPuts) mayHaveOverwritten(p Push) bool {
	return p.Digest != o.replaced && p.At.After(o.since.Add(-causes.MaxClockDifference))
}

// notePut starts or continues the series of a tag that shows one digest, and is about to get another.
func (t *Table) notePut(ref catalog.Ref, st Stored, observed, next string) {
	if !t.deps.Headquarters {
		return
	}
	t.editNote(t.pushNotes, ref, func(e *entry) {
		series := ownPuts{since: t.deps.Env.Now(), replaced: observed}
		if e.ownPuts != nil && st.IsOwn(observed) {
			series = *e.ownPuts
		}
		digests := append(withoutDigest(series.unnotified, next), next) // a put that has failed is repeated
		series.unnotified = digests[max(0, len(digests)-maxUnnotified):]
		e.ownPuts = &series
	})
}

// TakeOwnPut reports whether a notification that does not name its sender is that of a put by this site. Only the first one
// of a digest is, since a client may push the same image afterwards.
func (t *Table) TakeOwnPut(ref catalog.Ref, digest string) (isOwn bool) {
	t.edit(ref, func(e *entry) {
		isOwn = e.ownPuts != nil && slices.Contains(e.ownPuts.unnotified, digest)
		if isOwn {
			series := *e.ownPuts
			series.unnotified = withoutDigest(series.unnotified, digest)
			e.ownPuts = &series
		}
	})
	return isOwn
}

// withoutDigest returns a copy of a list that lacks a digest.
func withoutDigest(digests []string, digest string) []string {
	return slices.DeleteFunc(slices.Clone(digests), func(d string) bool { return d == digest })
}

// noteDelivered ends the series if somebody else has made the tag show a record. It also forgets a client's push that the
// catalog has had, because the history of a record is short.
func (t *Table) noteDelivered(wanted *catalogv1.Record, previous Stored) {
	t.edit(catalog.RefOf(wanted), func(e *entry) {
		if !previous.IsOwn(catalog.TagDigest(wanted)) {
			e.ownPuts = nil
		}
		if p := e.clientPush; p != nil && (p.Digest == previous.Base || p.IsIn(wanted)) {
			e.clientPush = nil
		}
	})
}

// IsIn reports whether the pushed digest is the target of a record, or in its history.
func (p Push) IsIn(rec *catalogv1.Record) bool {
	return p.Digest == rec.GetTarget().GetDigest() || slices.Contains(rec.GetHistory(), p.Digest)
}

// PushDuringDelivery returns the last reported push that this site's changes of a tag may have overwritten, or the zero
// value.
func (t *Table) PushDuringDelivery(ref catalog.Ref, st Stored) Push {
	last := t.LastPush(ref) // first, because it also corrects the time of clientPush
	if e := t.get(ref); e.ownPuts != nil && e.clientPush != nil && e.ownPuts.mayHaveOverwritten(e.clientPush.Push) {
		return e.clientPush.Push
	}
	if last.At.After(st.At) { // this needs no series, so it also works after a restart
		return last
	}
	return Push{}
}
