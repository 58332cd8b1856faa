package reconcile

import (
	"slices"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// mergeExpired decides about a record that has expired, including one that has later become a tombstone (the
// record of a deletion). The verdict never changes the tag. As in Merge, ours is the tag in the registry,
// theirs is the record, and the base is what this site last delivered or published.
//
// A record expires only when all registries of headquarters have deleted its tag. So a tag that exists there
// again was either pushed, or restored from a backup. Only a push may be published.
func mergeExpired(in Input) Verdict {
	theirs := in.Theirs
	ours := in.Ours.Digest

	if in.Place == Headquarters && ours != "" {
		isRecordImage := ours == catalog.TagDigest(theirs)
		wasPublished := ours == theirs.GetTarget().GetDigest() || slices.Contains(theirs.GetHistory(), ours)

		// Two signs point to a new push: the push time is after the record's publication, or the tag or the
		// record has changed since this site stored its base. Neither counts if the registry was wiped or
		// restored (Distrusted).
		isAdopted := in.Base == in.Ours && in.BaseRevision == theirs.GetRevision()
		changedSinceBase := in.BaseRevision > 0 && !isAdopted
		isAfterRecord := in.pushedAfter(theirs.GetPublishedAt().AsTime())
		looksPushed := isAfterRecord || changedSinceBase
		isNew := looksPushed && !in.Distrusted

		switch {
		case isNew && isRecordImage:
			// The record's own image was pushed again. It is published whatever the settings are.
			return verdict(Publish, "pushed here after its deletion")
		case isNew, !wasPublished, in.Distrusted && !isRecordImage:
			// Another image is here: it is a new push, was never published, or is in a distrusted registry.
			// pushVerdict publishes it only if the settings allow that and the registry is trusted.
			return pushVerdict(in, "pushed here after its deletion")
		}
	}

	// There is nothing to publish. If the tag matches the record, at most the base needs an update.
	if ours != "" && ours == catalog.TagDigest(theirs) {
		return verdict(mergeEqual(in).Action, "as the catalog says")
	}
	return verdict(None, "it has expired")
}

// allowLapse is a rule of Decide. It lets a missing tag lapse: the tag stays deleted in this registry of
// headquarters, so that its record can expire. A tag lapses in three cases:
//   - It has lapsed already (Deletion has Expires).
//   - It was deleted here, and the deletion is not propagated (the verdict is Report).
//   - It would be delivered, but has lapsed in another registry of headquarters, and this registry is trusted.
//
// A tag never lapses if an operator wants it back (Deletion has Restore).
func (d *decider) allowLapse() {
	if !d.MayLapse || d.Ours.Digest != "" || !d.shouldExist() || d.Deletion.GetRestore() {
		return
	}

	followsOtherRegistry := d.Action == Deliver && d.LapsedElsewhere && !d.Distrusted
	if d.Deletion.GetExpires() || d.Action == Report || followsOtherRegistry {
		d.Verdict = verdict(Lapse, "deleted here")
	}
}
