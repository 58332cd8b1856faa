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
	switch in.Ours.Digest {
	case "":
		return verdict(None, "it has expired")
	case catalog.TagDigest(in.Theirs):
		return mergeExpiredSameImage(in)
	}
	return mergeExpiredOtherImage(in)
}

// mergeExpiredSameImage decides about a tag that points to the image of its expired record.
func mergeExpiredSameImage(in Input) Verdict {
	if in.Place == Headquarters && in.looksPushedAfterExpiry() {
		// The record's own image was pushed again. It is published whatever the settings are.
		return verdict(Publish, "pushed here after its deletion")
	}
	// At most the base needs an update. Only the action is used, so that no referrers are uploaded.
	return verdict(mergeEqual(in).Action, "as the catalog says")
}

// mergeExpiredOtherImage decides about a tag that points to another image than its expired record.
func mergeExpiredOtherImage(in Input) Verdict {
	if in.Place != Headquarters {
		return verdict(None, "it has expired")
	}

	// An image that was published earlier, and shows no sign of a push, is merely left over.
	isLeftOver := in.oursWasPublished() && !in.looksPushedAfterExpiry()
	if isLeftOver && !in.Distrusted {
		return verdict(None, "it has expired")
	}
	// pushVerdict publishes the image only if the settings allow that. If the registry is distrusted (wiped or
	// restored), it marks the tag as foreign instead.
	return pushVerdict(in, "pushed here after its deletion")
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

	// The time of the push proves nothing, so only a base that came from a record can give a sign.
	if !in.baseIsFromRecord() {
		return false
	}
	// If the tag or the record has changed since this site stored that base, that counts as a push.
	return in.Base != in.Ours || in.BaseRevision != in.Theirs.GetRevision()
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
	if d.BaseIsNewer {
		return // after a restore, the tag is missing because it waits for a person
	}

	// The tag lapses if the catalog already lists it as lapsed here, or if the merge would only report its
	// deletion. It also lapses instead of being delivered if another registry of headquarters has let it lapse,
	// unless this registry was wiped or restored.
	hasLapsed := d.Deletion.GetExpires()
	isDeletedOnlyHere := d.Action == Report
	followsOtherRegistry := d.Action == Deliver && d.LapsedElsewhere && !d.Distrusted
	if hasLapsed || isDeletedOnlyHere || followsOtherRegistry {
		d.Verdict = verdict(Lapse, "deleted here")
	}
}
