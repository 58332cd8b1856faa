package reconcile

import (
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file decides what to do about one ref at one site, by a three-way merge as in git. "Ours" is the tag in
// the site's registry, "theirs" is the catalog's record, and the "base" is what the site last delivered or
// published. The base shows which side has changed. For example, with the images 1, 2 and 3 at headquarters:
//
//	base  ours  theirs
//	1     1     2       only the catalog has changed: deliver 2
//	1     2     1       somebody has pushed here: publish 2
//	1     2     3       both have changed: the later push wins, or it is a conflict
//
// A record is either "live", or a "tombstone", which records a deletion. Its target is its image, and its
// history has the digests of its earlier targets. A live record has "expired" once all registries of
// headquarters have deleted its tag. A "pin" is the record of an image that was published by its digest.
//
// The table at Merge lists all cases. The functions merge* below each implement one part of that table.

// Place is the position of a site in the tree.
type Place int

// The places.
const (
	// Headquarters is the top group, where pushes become records.
	Headquarters Place = iota
	// Below is any other group. It follows the records of headquarters.
	Below
)

// Side is one side of the merge: the digest of a tag, now or earlier.
type Side struct {
	// Known is false if the digest could not be determined or was lost.
	Known bool
	// Digest is the digest that the tag points to. It is empty if the tag does not exist.
	Digest string
}

// Input is everything on which the decision about one ref at one site depends.
type Input struct {
	// Place is the site's position in the tree.
	Place Place

	// Ours is the current state of the tag in the registry.
	Ours Side
	// Base is the state of the tag that this site last delivered, published or found equal to the record.
	// After this site has carried out a tombstone, it is known and has no digest. It is unknown if it was lost
	// or never stored.
	Base Side
	// BaseRevision is the revision of the record from which Base came, or 0 if Base came from no record.
	// Revisions are valid only within one epoch of the catalog. So BaseRevision is also 0 if the catalog does
	// not descend from the base's epoch.
	BaseRevision uint64
	// Intent is the digest that this site stored just before it wrote the tag. Intent stays set while the
	// outcome of that write is unknown. If the tag points to Intent, the write has happened, and Intent
	// becomes the base.
	Intent string
	// IntentRevision is the revision of the record for which the intent was stored.
	IntentRevision uint64

	// Theirs is the catalog's record, which may be a tombstone (the record of a deletion). It is nil if the
	// ref is not in the catalog.
	Theirs *catalogv1.Record
	// BaseIsNewer means that headquarters was restored from a backup, and that Theirs has an older image than the base.
	BaseIsNewer bool
	// HistoryFull means that Theirs is a tombstone whose history has reached its maximum length, so older
	// digests may be missing from it.
	HistoryFull bool
	// Own means that Theirs was published by this site, or by a site that shares its storage. So this registry
	// has had the image of Theirs, and Merge uses Theirs in place of an older base. The base can be older if
	// the response to the publication was lost.
	Own bool

	// PublishMatch means that pushes to the repository are published automatically.
	PublishMatch bool
	// Existing means that the tag is older than the fanout installation, and that such tags are to be
	// ignored.
	Existing bool
	// Unkept means that the group is below headquarters, and keeps only newer tags of the repository.
	Unkept bool
	// Stays means that this site must not yet remove a tag that the group no longer keeps, for example because
	// the newer tags have not arrived.
	Stays bool
	// Distrusted means that the registry was wiped or restored from a backup. Its tags are then neither
	// published nor unpublished.
	Distrusted bool

	// Deletes is the setting publish.deletes: "ignore" (the default) or "propagate".
	Deletes string
	// Drift defines how local changes below headquarters are handled.
	Drift Drift

	// PushedAt is when Ours was pushed, as the registry has reported. It is zero if that is unknown.
	PushedAt time.Time
	// TheirsSeen is when this site first saw Theirs, by the same clock as PushedAt. It is zero if that is
	// unknown. A push after this time is newer than Theirs, however wrong the clocks of other sites are.
	TheirsSeen time.Time
	// TheirsShown means that this site has seen its registry serve the image of Theirs under the tag, even if
	// it stored no base. So Ours came later.
	TheirsShown bool
	// ClockBound is the maximum difference between the clocks of two sites.
	ClockBound time.Duration
}

// Drift holds the settings drift.changed and drift.deleted, which decide what happens to a tag that somebody
// has changed or deleted below headquarters. Each is "repair" (the default), "report" or "accept".
type Drift struct {
	Changed, Deleted string
}

// Action is the operation that a verdict requires.
type Action int

// The actions.
const (
	// None does nothing and stores nothing.
	None Action = iota
	// Adopt stores the registry's digest and the record's revision as the base, because the registry is
	// already correct.
	Adopt
	// Deliver sets the tag to the record's target.
	Deliver
	// Publish proposes the registry's content as a new record.
	Publish
	// Unpublish proposes a tombstone, because the tag was deleted.
	Unpublish
	// Remove deletes the tag from the registry, because its record is a tombstone.
	Remove
	// Trim deletes a tag that this site has delivered and the group no longer keeps, and forgets its base.
	Trim
	// Conflict delivers the record. It keeps the registry's image under a hold tag, and lists it as a
	// conflict.
	Conflict
	// Report reports that the registry differs from the catalog, and changes nothing.
	Report
	// Accept changes nothing, because the settings accept that the registry differs from the catalog.
	Accept
	// Foreign changes nothing, because the tag does not belong to the catalog.
	Foreign
	// Lapse leaves the tag deleted in this registry of headquarters. It lists the deletion in the catalog, so
	// that the record can expire.
	Lapse
)

var actionNames = [...]string{"none", "adopt", "deliver", "publish", "unpublish", "remove", "trim", "conflict",
	"report", "accept", "foreign", "lapse"}

// String returns the name of the action.
func (a Action) String() string {
	if a < 0 || int(a) >= len(actionNames) {
		return "unknown"
	}
	return actionNames[a]
}

// Verdict is the result of Merge for a ref at a site.
type Verdict struct {
	// Action is the action to take.
	Action Action
	// Reason explains the verdict to a person.
	Reason string
	// Referrers means that the tag is correct, but that the record is newer than the base and has referrers,
	// such as signatures, that the registry may lack. The caller must upload them (see NewPlan) before it
	// stores the base.
	Referrers bool
}

func verdict(a Action, reason string) Verdict { return Verdict{Action: a, Reason: reason} }

// Merge is the three-way merge for one ref at one site. The first matching row of the table below applies. The table
// uses these abbreviations:
//
//	O    ours: the tag in the registry
//	B    the base
//	T    theirs: the tag according to the record
//	−    the tag is absent
//	?    the state is unknown
//	HQ   the site belongs to headquarters
//
// "Publishable" stands for Input.PublishMatch, "existing" for Input.Existing, "distrusted" for
// Input.Distrusted, and "it stays" for Input.Stays.
//
// "Before" and "after" compare the times of pushes, and allow for differences between the clocks: both times must be
// known, and differ by more than ClockBound. A push after this site first saw T is also after T. If the time of T's push
// is unknown, O can be after T's publication, but never before T.
//
// Two corrections of the base come first. If the tag points to the intent, then B = O. If the record is this site's own
// and newer than B, and O ≠ T, then B = T.
//
//	any place
//	  O ?                                                none       the registry was not checked
//	  record older than that of the base                 none       the catalog here is outdated
//	  no record, but the base came from one, HQ          none       the catalog here is outdated
//	  record is live and the tag is not kept
//	    it stays                                         none       nothing has replaced it here
//	    B = O exists, from a record                      trim
//	    else                                             none       missing, or not from this site
//	  record has expired
//	    HQ, O was pushed since                           like a push, see below
//	    O = T                                            none or adopt
//	    else                                             none
//	  O = T, B = T, same revision                        none
//	  O = T, else                                        adopt      with referrers, if the record has some
//	  no record, O −                                     none
//	  B is newer than a restored T                       report     whatever the settings are
//	  record is a pin, O ≠ T                             deliver    whatever the settings are
//	no record, O exists
//	  HQ, publishable, not existing, not distrusted      publish
//	  else                                               foreign
//	record is live, O ≠ T
//	  B = O exists, HQ, existing, from no record, not in
//	    the record's history, not distrusted             conflict
//	  B = O                                              deliver
//	  distrusted, HQ, publishable, O exists and is not
//	    in the record's history                          conflict
//	  distrusted, else                                   deliver
//	  B ?, below                                         deliver
//	  B ?, O −                                           deliver
//	  B ?, HQ, publishable, not existing, O in the
//	    record's history, pushed since this site saw T   publish
//	  B ?, O in the record's history                     deliver    outdated
//	  B ?, HQ, not publishable or existing               conflict
//	  B ?, HQ, O before T                                deliver
//	  B ?, HQ, O after T, or this registry showed T      publish
//	  B ?, HQ, else                                      conflict
//	  B = T, HQ, O −, deletes propagate, publishable     unpublish
//	  B = T, HQ, O −, else                               report     stays absent here
//	  B = T, HQ, O exists, publishable                   publish
//	  B = T, HQ, O exists, else                          report
//	  B = T, below                                       deliver, report or accept, according to
//	                                                     drift.deleted (O −) or drift.changed
//	  all differ, below                                  deliver
//	  all differ, HQ, O −                                deliver    a push outweighs a deletion
//	  all differ, HQ, not publishable, O in the history  deliver    outdated
//	  all differ, HQ, not publishable                    conflict
//	  all differ, HQ, O after T                          publish
//	  all differ, HQ, O before T                         deliver
//	  all differ, HQ, O in the record's history          deliver    outdated
//	  all differ, HQ, else                               conflict
//	record is a tombstone, O exists; "published" means that O is its target or in its history
//	  B = O, from a record                               remove
//	  distrusted, O published                            remove
//	  B − by this tombstone, below, O published          remove, report or accept, according to drift.changed
//	  B − by this tombstone, HQ                          like a push, see below
//	  HQ, O published, O after the tombstone             like a push
//	  O published                                        remove
//	  HQ, else                                           like a push
//	  below, B ?, the history is full                    remove, report or accept, according to drift.changed
//	  below, else                                        foreign    it was never in the catalog
//	  like a push: publish if publishable, not existing and not distrusted, else foreign
//
// Merge compares only the tag. It does not detect referrers that were added to an unchanged image in this registry. The
// publisher finds those by comparing the image's manifests and referrers with those of the record.
func Merge(in Input) Verdict {
	if !in.Ours.Known {
		return verdict(None, "the registry was not checked")
	}

	// If the tag points to the intent, this site's last write has happened.
	if in.Intent != "" && in.Ours.Digest == in.Intent {
		in.Base = in.Ours
		in.BaseRevision = max(in.BaseRevision, in.IntentRevision)
	}

	// Handle the cases in which the three sides need not be compared.
	theirs := in.Theirs
	if theirs == nil {
		return mergeUnlisted(in)
	}
	if theirs.GetRevision() < in.BaseRevision {
		return verdict(None, "the catalog here is older than the content of this site")
	}
	if in.Unkept && !theirs.GetDeleted() {
		return mergeUnkept(in)
	}
	// A record is optional once it has expired.
	if catalog.Optional(theirs) {
		return mergeExpired(in)
	}
	if in.Ours.Digest == catalog.TagDigest(theirs) {
		return mergeEqual(in)
	}
	if in.BaseIsNewer {
		return verdict(Report, "the catalog here is older than the content of this site")
	}
	// A pin names its image by digest, so no other image can be right, whatever the settings are.
	if catalog.IsPin(theirs) && !theirs.GetDeleted() {
		return verdict(Deliver, "it is pinned")
	}

	// This site has published the record, but has not stored it as the base. Use the record as the base.
	if in.Own && in.Base.Known && theirs.GetRevision() > in.BaseRevision {
		in.Base = Side{Known: true, Digest: catalog.TagDigest(theirs)}
		in.BaseRevision = theirs.GetRevision()
	}
	if theirs.GetDeleted() {
		return mergeTombstone(in)
	}
	return mergeLive(in)
}

// mergeLive decides about a tag that differs from its live record. The base shows which side has changed.
func mergeLive(in Input) Verdict {
	switch {
	case in.Base.Known && in.Base.Digest == in.Ours.Digest:
		return mergeChangedInCatalog(in)
	case in.Distrusted:
		return mergeDistrusted(in)
	case in.Place == Below:
		return mergeBelow(in)
	case !in.Base.Known:
		return mergeBaseLost(in)
	case in.Base.Digest == in.Theirs.GetTarget().GetDigest():
		return mergeChangedHere(in)
	}
	return mergeAllDiffer(in)
}

// mergeChangedInCatalog decides about a tag that still matches the base, while its live record has changed.
func mergeChangedInCatalog(in Input) Verdict {
	// A tag from before fanout may have an image that was never published. A conflict keeps that image.
	predatesFanout := in.Place == Headquarters && in.Existing && !in.baseIsFromRecord()
	if predatesFanout && !in.Distrusted && in.hasUnpublishedImage() {
		return verdict(Conflict, "set here before fanout was installed")
	}
	return verdict(Deliver, "the catalog has a newer version")
}

// mergeDistrusted decides about a tag in a registry that was wiped or restored. A changed tag is no sign of a
// push there, so the live record is delivered.
func mergeDistrusted(in Input) Verdict {
	// The tag may have an image that could have been published but never was. A conflict keeps that image.
	if in.Place == Headquarters && in.PublishMatch && in.hasUnpublishedImage() {
		return verdict(Conflict, "the registry was wiped or restored, and has a version that was never "+
			"published")
	}
	return verdict(Deliver, "the registry was wiped or restored")
}

// hasUnpublishedImage reports whether the tag exists, and points to an image that is not in the history of Theirs. The
// caller has checked that the image is not the target of Theirs.
func (in Input) hasUnpublishedImage() bool {
	return in.Ours.Digest != "" && !slices.Contains(in.Theirs.GetHistory(), in.Ours.Digest)
}

// mergeUnlisted decides about a ref that has no record in the catalog.
func mergeUnlisted(in Input) Verdict {
	switch {
	case in.Place == Headquarters && in.baseIsFromRecord():
		return verdict(None, "the catalog here is older than the content of this site")
	case in.Ours.Digest == "":
		return verdict(None, "neither here nor in the catalog")
	case in.Place == Below:
		return verdict(Foreign, "not in the catalog")
	}
	return pushVerdict(in, "pushed here")
}

// mergeUnkept decides about a live record whose tag the group does not keep. Only a tag that this site has
// delivered is removed.
func mergeUnkept(in Input) Verdict {
	deliveredHere := in.Base == in.Ours && in.baseIsFromRecord()
	switch {
	case in.Ours.Digest == "" || !deliveredHere:
		return verdict(None, "newer tags are kept")
	case in.Stays:
		return verdict(None, "nothing has replaced it here")
	}
	return verdict(Trim, "newer tags are kept")
}

// mergeEqual decides about a tag that matches its record. At most the base has to be updated.
func mergeEqual(in Input) Verdict {
	theirs := in.Theirs
	if in.Base == in.Ours && in.BaseRevision == theirs.GetRevision() {
		return verdict(None, "as the catalog says")
	}
	v := verdict(Adopt, "as the catalog says")
	v.Referrers = !theirs.GetDeleted() && len(theirs.GetReferrers()) > 0
	return v
}

// pushVerdict decides about a tag that was pushed at headquarters and does not contradict the catalog. reason
// is used if the tag is published.
func pushVerdict(in Input, reason string) Verdict {
	switch {
	case in.Distrusted:
		return verdict(Foreign, "the registry was wiped or restored, so its tags are not published")
	case !in.PublishMatch:
		return verdict(Foreign, "the repository is not published")
	case in.Existing:
		return verdict(Foreign, "the tag is older than the fanout installation")
	}
	return verdict(Publish, reason)
}

// mergeTombstone decides about a tag that exists although its record is a tombstone. The tag is either left
// over from before the deletion, and is removed, or was set again later.
func mergeTombstone(in Input) Verdict {
	ours := in.Ours.Digest

	// The tag is unchanged since this site delivered or published it.
	if in.Base.Known && in.Base.Digest == ours && in.baseIsFromRecord() {
		return verdict(Remove, "deleted at headquarters")
	}
	// In a distrusted registry, the deleted image counts as restored from a backup.
	if in.Distrusted && in.oursWasPublished() {
		return verdict(Remove, "deleted at headquarters, before the registry was restored")
	}

	if in.Place == Below {
		return mergeTombstoneBelow(in)
	}
	return mergeTombstoneAtHeadquarters(in)
}

// mergeTombstoneBelow continues mergeTombstone for a site below headquarters.
func mergeTombstoneBelow(in Input) Verdict {
	if !in.oursWasPublished() {
		if !in.Base.Known && in.HistoryFull {
			// The image may have been published so long ago that the history has dropped it. So treat it as drift.
			return driftVerdict(in.Drift.Changed, Remove, "deleted at headquarters")
		}
		return verdict(Foreign, "deleted at headquarters; the version here was never in the catalog")
	}

	if in.isTombstoneApplied() {
		return driftVerdict(in.Drift.Changed, Remove, "set here after its deletion at headquarters")
	}
	// The tag is left over from before the deletion.
	return verdict(Remove, "deleted at headquarters")
}

// mergeTombstoneAtHeadquarters continues mergeTombstone for a site of headquarters.
func mergeTombstoneAtHeadquarters(in Input) Verdict {
	if in.isTombstoneApplied() {
		// The tag was set after the site had removed it.
		return pushVerdict(in, "pushed here after its deletion")
	}
	if in.oursWasPublished() && !in.wasPushedAfter(in.Theirs.GetPublishedAt().AsTime()) {
		// The image is a published one, and nothing shows that it was pushed after the deletion.
		return verdict(Remove, "deleted at headquarters")
	}
	return pushVerdict(in, "pushed here, deleted elsewhere")
}

// isTombstoneApplied reports whether this site has already carried out the tombstone Theirs. A missing tag in
// the base proves that only if the base has the tombstone's revision.
func (in Input) isTombstoneApplied() bool {
	return in.Base.Known && in.Base.Digest == "" && in.BaseRevision == in.Theirs.GetRevision()
}

// oursWasPublished reports whether Ours is the target of Theirs, or one of its earlier targets.
func (in Input) oursWasPublished() bool {
	ours := in.Ours.Digest
	return ours == in.Theirs.GetTarget().GetDigest() || slices.Contains(in.Theirs.GetHistory(), ours)
}

// baseIsFromRecord reports whether the base came from a record in the catalog's current epoch, or in one from
// which the catalog descends.
func (in Input) baseIsFromRecord() bool { return in.BaseRevision > 0 }

// mergeBelow decides, below headquarters, about a tag that differs from both its live record and the base.
func mergeBelow(in Input) Verdict {
	switch {
	case !in.Base.Known:
		return verdict(Deliver, "what this site delivered before is not known")
	case in.Base.Digest != catalog.TagDigest(in.Theirs):
		return verdict(Deliver, "changed here and at headquarters")
	case in.Ours.Digest == "":
		return driftVerdict(in.Drift.Deleted, Deliver, "deleted here")
	}
	return driftVerdict(in.Drift.Changed, Deliver, "changed here")
}

// driftVerdict returns the verdict about a local change according to a setting of Drift. repairAction is the
// action that reverts the change.
func driftVerdict(setting string, repairAction Action, reason string) Verdict {
	switch setting {
	case "", "repair":
		return verdict(repairAction, reason+": repaired")
	case "accept":
		return verdict(Accept, reason+": accepted")
	}
	return verdict(Report, reason)
}

// mergeBaseLost decides, at headquarters, about a tag that differs from its live record when the base is
// unknown.
func mergeBaseLost(in Input) Verdict {
	theirs := in.Theirs
	ours := in.Ours.Digest

	// An earlier image is usually left over from a delivery that this site has forgotten, and that may be later than
	// the push of Theirs. But no such delivery is later than the time at which this site saw Theirs.
	isEarlierImage := slices.Contains(theirs.GetHistory(), ours)
	isPushedAgain := isEarlierImage && in.wasPushedSinceSeen()

	switch {
	case ours == "":
		return verdict(Deliver, "missing here")
	case isPushedAgain && in.PublishMatch && !in.Existing:
		return verdict(Publish, "pushed here")
	case isEarlierImage:
		return verdict(Deliver, "an older version is here")
	case !in.PublishMatch:
		return verdict(Conflict, "set here, in a repository that is not published")
	case in.Existing:
		return verdict(Conflict, "set here before fanout was installed")
	case in.wasPushedBefore(theirs.GetPushedAt().AsTime()):
		return verdict(Deliver, "the version here was pushed earlier")
	case in.wasPushedAfter(latestPush(theirs)), in.Own, in.TheirsShown:
		// Ours came later: either the push times show it, or this registry has had the image of Theirs before.
		return verdict(Publish, "pushed here")
	}

	// Without a base, the order of the two pushes is unknown. The tag may be new on both sides, or both pushes
	// may have happened while this site was down.
	return unorderedVerdict(in)
}

// mergeChangedHere decides, at headquarters, about a tag that has changed in this registry while its record
// still matches the base.
func mergeChangedHere(in Input) Verdict {
	switch {
	case in.Ours.Digest == "" && in.Deletes == "propagate" && in.PublishMatch:
		return verdict(Unpublish, "deleted here")
	case in.Ours.Digest == "":
		return verdict(Report, "deleted here only, because deletions are not propagated: unpublish it, or "+
			"push it again")
	case in.PublishMatch:
		return verdict(Publish, "pushed here")
	}
	return verdict(Report, "changed here, in a repository that is not published")
}

// mergeAllDiffer decides, at headquarters, about a tag that has changed both in this registry and in the
// catalog.
func mergeAllDiffer(in Input) Verdict {
	theirs := in.Theirs
	ours := in.Ours.Digest
	switch {
	case ours == "":
		return verdict(Deliver, "deleted here, pushed elsewhere")
	case !in.PublishMatch && slices.Contains(theirs.GetHistory(), ours):
		return verdict(Deliver, "an older version is here")
	case !in.PublishMatch:
		return verdict(Conflict, "changed here, in a repository that is not published, and published elsewhere")
	case in.wasPushedAfter(latestPush(theirs)):
		return verdict(Publish, "pushed here later than elsewhere")
	case in.wasPushedBefore(theirs.GetPushedAt().AsTime()):
		return verdict(Deliver, "pushed elsewhere later than here")
	case slices.Contains(theirs.GetHistory(), ours):
		return verdict(Deliver, "an older version is here")
	}
	return unorderedVerdict(in)
}

// unorderedVerdict returns the verdict about two pushes of which either may be the later one. It is a
// conflict, so that neither push is lost.
func unorderedVerdict(in Input) Verdict {
	if !isKnownTime(in.PushedAt) || !isKnownTime(in.Theirs.GetPushedAt().AsTime()) {
		return verdict(Conflict, "pushed here and elsewhere, in an unknown order")
	}
	return verdict(Conflict, "pushed here and elsewhere at about the same time")
}

// latestPush returns the latest time at which the target of a record can have been pushed. If the time of the
// push is unknown, that is the time of the publication. Such a bound can prove that another push came later,
// but not that it came earlier. So wasPushedBefore gets the record's exact push time in this file.
func latestPush(rec *catalogv1.Record) time.Time {
	if at := rec.GetPushedAt().AsTime(); isKnownTime(at) {
		return at
	}
	return rec.GetPublishedAt().AsTime()
}

// wasPushedAfter reports whether Ours was certainly pushed after the time at, which is the push or publication
// time of Theirs. That is certain in two cases:
//   - Ours was pushed after this site first saw Theirs. Both times come from the same clock.
//   - Ours was pushed more than ClockBound after at.
func (in Input) wasPushedAfter(at time.Time) bool {
	if in.wasPushedSinceSeen() {
		return true
	}
	return isKnownTime(in.PushedAt) && isKnownTime(at) && in.PushedAt.Sub(at) > in.ClockBound
}

// wasPushedSinceSeen reports whether Ours was pushed after this site first saw Theirs.
func (in Input) wasPushedSinceSeen() bool {
	return isKnownTime(in.PushedAt) && isKnownTime(in.TheirsSeen) && in.PushedAt.After(in.TheirsSeen)
}

// wasPushedBefore reports whether Ours was certainly pushed before the time at. It allows for differences between
// the clocks.
func (in Input) wasPushedBefore(at time.Time) bool {
	return isKnownTime(in.PushedAt) && isKnownTime(at) && at.Sub(in.PushedAt) > in.ClockBound
}

// isKnownTime reports whether a time is set. An unset time is the zero time, or the start of 1970 if it was
// converted from a missing protobuf timestamp.
func isKnownTime(t time.Time) bool { return !t.IsZero() && !t.Equal(time.Unix(0, 0)) }
