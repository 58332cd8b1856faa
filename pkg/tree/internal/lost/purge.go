package lost

import (
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// InOrder returns a child's lost records in the order in which it sends them. No call may have records of both batches.
//
// The first batch begins with the purges that have taken effect, so that no image returns with the other records. The
// second has the suspended purges. They would take effect if they arrived before the records that keep their images.
// Headquarters may know such a purge already, so those records also come before the others, which may drop the image.
// snap is the child's catalog.
func InOrder(snap *catalog.Snapshot, records []*catalogv1.Record) [2][]*catalogv1.Record {
	var effective, suspending, others, suspended []*catalogv1.Record
	for _, rec := range records {
		switch {
		case isSuspended(rec):
			suspended = append(suspended, rec)
		case catalog.IsPurge(rec):
			effective = append(effective, rec)
		case suspendsPurge(snap, rec):
			suspending = append(suspending, rec)
		default:
			others = append(others, rec)
		}
	}
	return [2][]*catalogv1.Record{slices.Concat(pinsFirst(effective), suspending, others), pinsFirst(suspended)}
}

func isSuspended(purge *catalogv1.Record) bool {
	return len(purge.GetLifecycle().GetPurgeSuspended()) > 0
}

// suspendsPurge reports whether a record gives some group an image whose purge is suspended in snap.
func suspendsPurge(snap *catalog.Snapshot, rec *catalogv1.Record) bool {
	digests := []string{catalog.TagDigest(rec)}
	for _, release := range rec.GetReleases() {
		if len(release.GetGroups()) > 0 {
			digests = append(digests, release.GetTarget().GetDigest())
		}
	}

	return slices.ContainsFunc(digests, func(digest string) bool {
		if digest == "" {
			return false
		}
		pin, _ := snap.Get(catalog.PinRef(rec.GetRepository(), digest))
		return isSuspended(pin)
	})
}

// pinsFirst sorts purges. Those of pins prove the purge of an image that a tag still has in the backup.
func pinsFirst(purges []*catalogv1.Record) []*catalogv1.Record {
	// PinnedDigest is empty for any other tag, so a descending order puts those last.
	slices.SortStableFunc(purges, func(x, y *catalogv1.Record) int {
		return strings.Compare(catalog.PinnedDigest(y.GetTag()), catalog.PinnedDigest(x.GetTag()))
	})
	return purges
}

// Purge returns the change that repeats a lost purge, and the author of the purge. rec is a verified
// record from a child, and snap is the restored catalog. The result is nil if rec proves no purge, and if snap has
// a later decision or the purge itself.
func (r Records) Purge(snap *catalog.Snapshot, rec *catalogv1.Record) (_ *catalogv1.Unpublish, actor string) {
	history := recovery.HistoryOf(snap)
	isEpochOfRecord := func(a *catalogv1.Ancestor) bool { return a.GetPosition().GetEpoch() == ChangeOf(rec).Epoch }
	i := slices.IndexFunc(history.Ancestors, isEpochOfRecord)
	if i < 0 || rec.GetRevision() <= history.Ancestors[i].GetPosition().GetRevision() {
		return nil, "" // the record is not a lost change
	}

	// The restored tags suspend a purge until they are purged, too. So only the child's record shows that it had taken effect.
	if catalog.IsPurge(rec) && !isSuspended(rec) {
		r.purged[catalog.RefOf(rec)] = true
	}

	// The record may be newer than the purge, if a corrected image was pushed afterwards. So the purge is dated one
	// revision before the record.
	decided := ChangeOf(rec)
	decided.Revision--

	// Another child may have returned a later record, or a person has chosen an image since the restore.
	restored, _ := snap.Get(catalog.RefOf(rec))
	hasChangedSinceRestore := restored.GetRevision() > history.Ancestors[i].GetPosition().GetRevision()
	isOutdated := hasChangedSinceRestore && history.Compare(lastDecision(history, restored), decided) >= 0
	if isOutdated || catalog.IsPurge(restored) || wasPushedAgain(snap, restored, decided) {
		return nil, ""
	}

	proof := r.proofOfPurge(snap, restored, rec)
	if proof == nil {
		return nil, ""
	}

	purge := &catalogv1.Unpublish{
		Repository: rec.GetRepository(),
		Tag:        rec.GetTag(),
		Expect:     restored.GetRevision(),
		Purge:      true,
		Target:     rec.GetTarget(),
		Decided:    decided,
	}
	return purge, proof.GetPublishedBy()
}

// isEndOfPurge reports whether a record is what a push leaves when it ends the purge of its image: a plain tombstone
// under the ref of the image's pin. rec may be nil.
func isEndOfPurge(rec *catalogv1.Record) bool {
	return catalog.PinnedDigest(rec.GetTag()) != "" && catalog.Tombstone(rec) && !catalog.IsPurge(rec)
}

// wasPushedAgain reports whether a push has ended the purge of a restored record's image, after the given change.
func wasPushedAgain(snap *catalog.Snapshot, restored *catalogv1.Record, purge *catalogv1.Decision) bool {
	if restored == nil {
		return false
	}

	history := recovery.HistoryOf(snap)
	for _, image := range catalog.Content(restored) {
		pin, _ := snap.Get(catalog.PinRef(restored.GetRepository(), image.Descriptor.GetDigest()))
		if isEndOfPurge(pin) && history.Compare(lastDecision(history, pin), purge) > 0 {
			return true
		}
	}
	return false
}

// proofOfPurge returns the record which proves that a ref must be purged in the restored catalog snap, or nil if
// there is none. restored is the ref's record in snap, and may be nil. returned is its record from a child.
func (r Records) proofOfPurge(snap *catalog.Snapshot, restored, returned *catalogv1.Record) *catalogv1.Record {
	isPurgedPin := catalog.Purges(returned, catalog.PinnedDigest(returned.GetTag()))
	if isPurgedPin {
		return returned
	}
	if restored == nil {
		return nil
	}

	// A tag is purged only if its image in the backup is a purged one. The backup may have another image under
	// the tag, which has not leaked.
	for _, image := range catalog.Content(restored) {
		digest := image.Descriptor.GetDigest()
		if catalog.Purges(returned, digest) {
			return returned
		}

		// The image may have been purged through its pin. That counts if the purge has taken effect, and the child's
		// tag no longer has the image.
		pinRef := catalog.PinRef(returned.GetRepository(), digest)
		pin, _ := snap.Get(pinRef)
		hasDigest := func(t catalog.Target) bool { return t.Descriptor.GetDigest() == digest }
		isPurged := r.purged[pinRef] && catalog.Purges(pin, digest)
		if isPurged && !slices.ContainsFunc(catalog.Content(returned), hasDigest) {
			return pin
		}
	}
	return nil
}
