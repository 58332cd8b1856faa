package reconcile

import (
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
		isNew := in.looksPushedAfterExpiry()

		switch {
		case isNew && isRecordImage:
			// The record's own image was pushed again. It is published whatever the settings are.
			return verdict(Publish, "pushed here after its deletion")
		case isNew, !in.oursWasPublished(), in.Distrusted && !isRecordImage:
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

// looksPushedAfterExpiry reports whether the tag of an expired record seems to come from a new push.
func (in Input) looksPushedAfterExpiry() bool {
	// In a registry that was wiped or restored, nothing is a sign of a push.
	if in.Distrusted {
		return false
	}
	if in.wasPushedAfter(in.Theirs.GetPublishedAt().AsTime()) {
		return true
	}

	// The time of the push proves nothing, so compare with the base. If the tag or the record has changed since
	// this site stored a base from a record, that counts as a push.
	isAdopted := in.Base == in.Ours && in.BaseRevision == in.Theirs.GetRevision()
	return in.baseIsFromRecord() && !isAdopted
}

// allowLapse is a rule of Decide. It lets a missing tag lapse: the tag stays deleted in this registry of
// headquarters, so that its record can expire.
func (d *decider) allowLapse() {
	if !d.MayLapse || d.Ours.Digest != "" || !d.shouldExist() {
		return
	}
	if d.Deletion.GetRestore() {
		return // an operator wants the tag back
	}

	hasLapsed := d.Deletion.GetExpires()
	isDeletedOnlyHere := d.Action == Report // the deletion is not propagated
	followsOtherRegistry := d.Action == Deliver && d.LapsedElsewhere && !d.Distrusted
	if hasLapsed || isDeletedOnlyHere || followsOtherRegistry {
		d.Verdict = verdict(Lapse, "deleted here")
	}
}
