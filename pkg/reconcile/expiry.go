package reconcile

import (
	"slices"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// mergeExpired decides about a record that has expired, or has become a tombstone after that. No tag is
// changed for such a record.
//
// A record expires only when all registries of headquarters have deleted its tag. So if the tag exists there
// again, it was pushed, unless it can come from a backup.
func mergeExpired(in Input) Verdict {
	theirs := in.Theirs
	ours := in.Ours.Digest

	if in.Place == Headquarters && ours != "" {
		isRecordImage := ours == catalog.TagDigest(theirs)
		wasPublished := ours == theirs.GetTarget().GetDigest() || slices.Contains(theirs.GetHistory(), ours)

		// The tag is new if it was pushed after the record, or if this site has a base that does not match the tag and
		// the record.
		isAdopted := in.Base == in.Ours && in.BaseRevision == theirs.GetRevision()
		changedSinceBase := in.BaseRevision > 0 && !isAdopted
		isAfterRecord := in.pushedAfter(theirs.GetPublishedAt().AsTime())
		looksPushed := isAfterRecord || changedSinceBase
		isNew := looksPushed && !in.Distrusted

		switch {
		case isNew && isRecordImage:
			return verdict(Publish, "pushed here after its deletion")
		case isNew, !wasPublished, in.Distrusted && !isRecordImage:
			return pushVerdict(in, "pushed here after its deletion")
		}
	}

	if ours != "" && ours == catalog.TagDigest(theirs) {
		return verdict(mergeEqual(in).Action, "as the catalog says")
	}
	return verdict(None, "it has expired")
}

// allowLapse lets a tag stay deleted in a registry of headquarters if its deletion is not propagated. Also, a
// registry that never had the image does not fetch it after another registry of headquarters has deleted it.
func (d *decider) allowLapse() {
	if !d.MayLapse || d.Ours.Digest != "" || !d.shouldExist() || d.Deletion.GetRestore() {
		return
	}

	followsOtherRegistry := d.Action == Deliver && d.LapsedElsewhere && !d.Distrusted
	if d.Deletion.GetExpires() || d.Action == Report || followsOtherRegistry {
		d.Verdict = verdict(Lapse, "deleted here")
	}
}
