package reconcile

import (
	"slices"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// mergeExpired decides about a record that has expired, or has become a tombstone (the record of a deletion)
// after that. No tag is changed for such a record. As in Merge, ours is the tag in the registry, theirs is the
// record, and the base is what this site last delivered or published.
//
// A record expires only when all registries of headquarters have deleted its tag. So if the tag exists there
// again, it was pushed, unless it can come from a backup. Distrusted means that the registry was wiped or
// restored.
func mergeExpired(in Input) Verdict {
	theirs := in.Theirs
	ours := in.Ours.Digest

	if in.Place == Headquarters && ours != "" {
		isRecordImage := ours == catalog.TagDigest(theirs)
		wasPublished := ours == theirs.GetTarget().GetDigest() || slices.Contains(theirs.GetHistory(), ours)

		// The tag is new if it was pushed after the record was published. It is also new if this site has a
		// base from a record, and the tag or the record has changed since then.
		isAdopted := in.Base == in.Ours && in.BaseRevision == theirs.GetRevision()
		changedSinceBase := in.BaseRevision > 0 && !isAdopted
		isAfterRecord := in.pushedAfter(theirs.GetPublishedAt().AsTime())
		looksPushed := isAfterRecord || changedSinceBase
		isNew := looksPushed && !in.Distrusted

		switch {
		case isNew && isRecordImage:
			return verdict(Publish, "pushed here after its deletion")

			// Unlike the case above, pushVerdict publishes only if the settings allow it and the registry is
			// trusted.
		case isNew, !wasPublished, in.Distrusted && !isRecordImage:
			return pushVerdict(in, "pushed here after its deletion")
		}
	}

	if ours != "" && ours == catalog.TagDigest(theirs) {
		return verdict(mergeEqual(in).Action, "as the catalog says")
	}
	return verdict(None, "it has expired")
}

// allowLapse is a rule of Decide. It lets a tag lapse if its deletion is not propagated: the tag stays deleted
// in this registry of headquarters, so that its record can expire. Also, a registry that never had the image
// does not fetch it after another registry of headquarters has deleted it.
//
// A deletion that the catalog lists has Restore set if an operator wants the tag back, and Expires if the tag
// has lapsed already.
func (d *decider) allowLapse() {
	if !d.MayLapse || d.Ours.Digest != "" || !d.shouldExist() || d.Deletion.GetRestore() {
		return
	}

	followsOtherRegistry := d.Action == Deliver && d.LapsedElsewhere && !d.Distrusted
	if d.Deletion.GetExpires() || d.Action == Report || followsOtherRegistry {
		d.Verdict = verdict(Lapse, "deleted here")
	}
}
