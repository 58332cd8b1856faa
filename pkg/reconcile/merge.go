package reconcile

import (
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// Place is the position of a site in the tree.
type Place int

// The places.
const (
	// Headquarters is where pushes become records.
	Headquarters Place = iota
	// Below is every place that follows the records of headquarters.
	Below
)

// Side is one side of the merge: the digest of a tag, now or earlier.
type Side struct {
	// Known is false if the digest could not be determined or was lost.
	Known bool
	// Digest of the tag. Empty means that the tag does not exist.
	Digest string
}

// Input is everything that the decision on one ref at one site depends on.
type Input struct {
	// Place is the site's position in the tree.
	Place Place
	// Ours is the current state of the tag in the registry.
	Ours Side
	// Base is what this site last delivered, published or found equal to the record. It is known and absent
	// after this site has carried out a tombstone. It is unknown if it was lost or never stored.
	Base Side
	// BaseRevision is the revision of the record from which Base came, or 0 if it came from none. It is valid
	// within one epoch; it is 0 for a base from an epoch from which the catalog does not descend.
	BaseRevision uint64
	// Intent is the digest that was stored before the tag was written, as long as it is unknown whether the
	// write happened. If the registry shows it, it is used as the base.
	Intent string
	// IntentRevision is the revision of the record for which the intent was stored.
	IntentRevision uint64
	// Theirs is the catalog's record, which may be a tombstone. It is nil if the ref is not in the catalog.
	Theirs *catalogv1.Record
	// BaseIsNewer means that headquarters was restored from a backup, and that Theirs has an older image than the base.
	BaseIsNewer bool
	// HistoryFull means that Theirs is a deletion, and that its history may have dropped digests.
	HistoryFull bool
	// Own means that Theirs was published by this site, or by one whose registry shares its storage, so this
	// registry had that content. It then replaces an older base, because the response to the publish may have
	// been lost.
	Own bool
	// PublishMatch means that pushes to the repository are published automatically.
	PublishMatch bool
	// Existing means that the tag is older than the fanout installation, and that such tags are to be
	// ignored.
	Existing bool
	// Unkept means that the group, below headquarters, keeps only newer tags of the repository.
	Unkept bool
	// Stays means that this site must not remove an unkept tag yet, for example because the newer ones have not arrived.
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
	// TheirsSeen is when this site first saw Theirs, according to the same clock as PushedAt. It is zero if
	// that is unknown. A later push is newer than Theirs, whatever the clocks of other sites.
	TheirsSeen time.Time
	// TheirsShown means that this site has seen the tag show Theirs, even if it stored no base. Ours came later.
	TheirsShown bool
	// ClockBound is the maximum difference between the clocks of two sites.
	ClockBound time.Duration
}

// Drift holds the settings drift.changed and drift.deleted: "repair" (the default), "report" or "accept".
type Drift struct {
	Changed, Deleted string
}

// Action is what a verdict requires.
type Action int

// The actions.
const (
	// None: do nothing and store nothing.
	None Action = iota
	// Adopt: the registry is correct; store its digest and the record's revision as the base.
	Adopt
	// Deliver: set the tag to the record's target.
	Deliver
	// Publish: propose the registry's content as a new record.
	Publish
	// Unpublish: propose a tombstone for the deletion.
	Unpublish
	// Remove: delete the tag from the registry, because of a tombstone.
	Remove
	// Trim: delete a tag that this site delivered from the registry, and forget it.
	Trim
	// Conflict: deliver the record; keep the registry's content under a hold tag and list it.
	Conflict
	// Report: the registry differs from the catalog; report it and change nothing.
	Report
	// Accept: the registry differs from the catalog, and the settings accept that.
	Accept
	// Foreign: the ref does not belong to the catalog; change nothing.
	Foreign
	// Lapse: the tag stays deleted in this registry of headquarters; list that, so that the record can expire.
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

// Verdict is the decision on a ref at a site.
type Verdict struct {
	// Action to take.
	Action Action
	// Reason for people to read.
	Reason string
	// Referrers means that the tag is correct, but the record is newer than the base and has referrers that
	// the registry may lack. Make a plan and carry it out before storing the base.
	Referrers bool
}

func verdict(a Action, reason string) Verdict { return Verdict{Action: a, Reason: reason} }

// Merge is the three-way merge for one ref at one site. The first matching row of the table below applies. O is
// the tag in the registry (ours), B the base, and T the tag according to the record (theirs); − means absent, ?
// unknown, and HQ headquarters. "Before" and "after" compare times of pushes and allow for differences between
// the clocks: both times are known, and differ by more than ClockBound. A push after this site first saw T is
// also after T. If the time of T's push is unknown, O can be after its publication, but never before it.
//
// If the registry shows the intent, B = O. If the record is this site's own and newer than B, and O ≠ T, then
// B = T.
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
// Merge compares only the tag. The publisher finds referrers that were added in this registry since, by
// comparing the closure of an unchanged target with the record's.
func Merge(in Input) Verdict {
	if !in.Ours.Known {
		return verdict(None, "the registry was not checked")
	}
	if in.Intent != "" && in.Ours.Digest == in.Intent {
		in.Base = in.Ours
		in.BaseRevision = max(in.BaseRevision, in.IntentRevision)
	}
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
	if catalog.Optional(theirs) {
		return mergeExpired(in)
	}
	if in.Ours.Digest == catalog.TagDigest(theirs) {
		return mergeEqual(in)
	}
	if in.BaseIsNewer {
		return verdict(Report, "the catalog here is older than the content of this site")
	}
	if catalog.IsPin(theirs) && !theirs.GetDeleted() {
		return verdict(Deliver, "it is pinned")
	}
	if in.Own && in.Base.Known && theirs.GetRevision() > in.BaseRevision {
		in.Base = Side{Known: true, Digest: catalog.TagDigest(theirs)}
		in.BaseRevision = theirs.GetRevision()
	}
	if theirs.GetDeleted() {
		return mergeTombstone(in)
	}
	if in.Base.Known && in.Base.Digest == in.Ours.Digest {
		if in.Place == Headquarters && in.Existing && in.BaseRevision == 0 && in.Ours.Digest != "" &&
			!in.Distrusted && !slices.Contains(theirs.GetHistory(), in.Ours.Digest) {
			return verdict(Conflict, "set here before fanout was installed")
		}
		return verdict(Deliver, "the catalog has a newer version")
	}
	if in.Distrusted {
		if in.Place == Headquarters && in.PublishMatch && in.Ours.Digest != "" &&
			!slices.Contains(theirs.GetHistory(), in.Ours.Digest) {
			return verdict(Conflict, "the registry was wiped or restored, and has a version that was never "+
				"published")
		}
		return verdict(Deliver, "the registry was wiped or restored")
	}
	if in.Place == Below {
		return mergeBelow(in)
	}
	switch {
	case !in.Base.Known:
		return mergeBaseLost(in)
	case in.Base.Digest == theirs.GetTarget().GetDigest():
		return mergeChangedHere(in)
	}
	return mergeAllDiffer(in)
}

func mergeUnlisted(in Input) Verdict {
	switch {
	case in.Place == Headquarters && in.BaseRevision > 0:
		return verdict(None, "the catalog here is older than the content of this site")
	case in.Ours.Digest == "":
		return verdict(None, "neither here nor in the catalog")
	case in.Place == Below:
		return verdict(Foreign, "not in the catalog")
	}
	return pushVerdict(in, "pushed here")
}

func mergeUnkept(in Input) Verdict {
	deliveredHere := in.Base == in.Ours && in.BaseRevision > 0
	switch {
	case in.Ours.Digest == "" || !deliveredHere:
		return verdict(None, "newer tags are kept")
	case in.Stays:
		return verdict(None, "nothing has replaced it here")
	}
	return verdict(Trim, "newer tags are kept")
}

func mergeEqual(in Input) Verdict {
	theirs := in.Theirs
	if in.Base == in.Ours && in.BaseRevision == theirs.GetRevision() {
		return verdict(None, "as the catalog says")
	}
	v := verdict(Adopt, "as the catalog says")
	v.Referrers = !theirs.GetDeleted() && len(theirs.GetReferrers()) > 0
	return v
}

// pushVerdict decides on a tag that was set at headquarters and does not contradict the catalog.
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

func mergeTombstone(in Input) Verdict {
	theirs := in.Theirs
	ours := in.Ours.Digest
	wasPublished := ours == theirs.GetTarget().GetDigest() || slices.Contains(theirs.GetHistory(), ours)
	// A site that has already carried out this tombstone knows that the tag was set again later. A site that
	// saw the tag missing before the tombstone does not.
	isApplied := in.Base.Known && in.Base.Digest == "" && in.BaseRevision == theirs.GetRevision()
	switch {
	case in.Base.Known && in.Base.Digest == ours && in.BaseRevision > 0:
		return verdict(Remove, "deleted at headquarters")
	case in.Distrusted && wasPublished:
		return verdict(Remove, "deleted at headquarters, before the registry was restored")
	case in.Place == Below && !wasPublished && !in.Base.Known && in.HistoryFull: // a live record would have replaced it, too
		return driftVerdict(in.Drift.Changed, Remove, "deleted at headquarters")
	case in.Place == Below && !wasPublished:
		return verdict(Foreign, "deleted at headquarters; the version here was never in the catalog")
	case in.Place == Below && isApplied:
		return driftVerdict(in.Drift.Changed, Remove, "set here after its deletion at headquarters")
	case in.Place == Below:
		return verdict(Remove, "deleted at headquarters")
	case isApplied:
		return pushVerdict(in, "pushed here after its deletion")
	case wasPublished && !in.pushedAfter(theirs.GetPublishedAt().AsTime()):
		return verdict(Remove, "deleted at headquarters")
	}
	return pushVerdict(in, "pushed here, deleted elsewhere")
}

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

func driftVerdict(setting string, repair Action, reason string) Verdict {
	switch setting {
	case "", "repair":
		return verdict(repair, reason+": repaired")
	case "accept":
		return verdict(Accept, reason+": accepted")
	}
	return verdict(Report, reason)
}

func mergeBaseLost(in Input) Verdict {
	theirs := in.Theirs
	ours := in.Ours.Digest
	switch {
	case ours == "":
		return verdict(Deliver, "missing here")
	case slices.Contains(theirs.GetHistory(), ours):
		return verdict(Deliver, "an older version is here")
	case !in.PublishMatch:
		return verdict(Conflict, "set here, in a repository that is not published")
	case in.Existing:
		return verdict(Conflict, "set here before fanout was installed")
	case in.pushedBefore(theirs.GetPushedAt().AsTime()):
		return verdict(Deliver, "the version here was pushed earlier")
	case in.pushedAfter(latestPush(theirs)), in.Own, in.TheirsShown:
		return verdict(Publish, "pushed here")
	}
	// A missing base says nothing about the order. The tag may be new on both sides, or both pushes may have
	// come while this site was down.
	return unorderedVerdict(in)
}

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
	case in.pushedAfter(latestPush(theirs)):
		return verdict(Publish, "pushed here later than elsewhere")
	case in.pushedBefore(theirs.GetPushedAt().AsTime()):
		return verdict(Deliver, "pushed elsewhere later than here")
	case slices.Contains(theirs.GetHistory(), ours):
		return verdict(Deliver, "an older version is here")
	}
	return unorderedVerdict(in)
}

// unorderedVerdict is the verdict on two pushes of which either may be the later one. Neither is dropped.
func unorderedVerdict(in Input) Verdict {
	if !isKnownTime(in.PushedAt) || !isKnownTime(in.Theirs.GetPushedAt().AsTime()) {
		return verdict(Conflict, "pushed here and elsewhere, in an unknown order")
	}
	return verdict(Conflict, "pushed here and elsewhere at about the same time")
}

// latestPush returns the latest time at which the target of a record can have been pushed.
func latestPush(rec *catalogv1.Record) time.Time {
	if at := rec.GetPushedAt().AsTime(); isKnownTime(at) {
		return at
	}
	return rec.GetPublishedAt().AsTime()
}

// pushedAfter reports whether ours was pushed after the time at, allowing for differences between the clocks.
func (in Input) pushedAfter(at time.Time) bool {
	if isKnownTime(in.PushedAt) && isKnownTime(in.TheirsSeen) && in.PushedAt.After(in.TheirsSeen) {
		return true
	}
	return isKnownTime(in.PushedAt) && isKnownTime(at) && in.PushedAt.Sub(at) > in.ClockBound
}

func (in Input) pushedBefore(at time.Time) bool {
	return isKnownTime(in.PushedAt) && isKnownTime(at) && at.Sub(in.PushedAt) > in.ClockBound
}

// isKnownTime reports whether a timestamp was set. An unset one is the zero time, or 1970 if it comes from a
// missing message.
func isKnownTime(t time.Time) bool { return !t.IsZero() && !t.Equal(time.Unix(0, 0)) }
