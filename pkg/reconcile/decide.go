package reconcile

import (
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file decides the next step for one ref at one site.
//
// Merge compares three digests: Ours is the tag in the site's registry, Theirs is the catalog's record, and
// Base is what the site last delivered or published. Its verdict is an action, such as Deliver or Publish.
// Decide then applies rules for what Merge does not know, such as a freeze, a restored registry, or a storage
// that several members share. A rule may change the verdict, or put another step before it, such as a pause.
//
// Decide does no I/O. If a rule needs a fact that costs a request, Decide returns the step Ask. The caller
// puts the answer into Facts.Answers, and calls Decide again.

// Facts is everything that is known about one ref at one site without costly requests. It extends the input of
// Merge.
type Facts struct {
	Input

	// Swept means that the ref is examined only because of a sweep, the regular comparison of the registry
	// with the catalog. A sweep finds work, but leaves it to regular workers.
	Swept bool
	// Shadow means that the repository is in shadow mode: another tool fills it, and the agent only compares.
	Shadow bool
	// Frozen means that a freeze keeps the tag as it is.
	Frozen bool
	// HadImage means that the tag is missing, but had an image in this group when the active freeze started.
	HadImage bool

	// Overwritten means that a delivery has overwritten a push that is not published yet.
	Overwritten bool
	// Announced means that the registry has just reported a push, but does not serve the pushed image yet.
	Announced bool
	// Deletion is the catalog's entry that reports that the tag has disappeared from this registry of
	// headquarters, while its record still exists. It is nil if the catalog lists none.
	//
	// Restore in the entry means that an operator wants the tag back. Expires means that the deletion is not
	// propagated, and that the record expires once all registries of headquarters have deleted the tag. With
	// neither, the deletion is to be propagated to all sites.
	Deletion *catalogv1.Deletion
	// MayLapse means that the tag may "lapse": it stays deleted in this registry of headquarters, so that its
	// record can expire. LapsedElsewhere means that it has lapsed in some registry of headquarters.
	MayLapse, LapsedElsewhere bool
	// DeletionReported means that the registry has reported the deletion of the tag. ImageDeleted means that
	// this report also named the image of Theirs.
	DeletionReported, ImageDeleted bool

	// HasPushTimes means that the registry can report since when a tag has pointed to its image.
	HasPushTimes bool

	// Index means that the target of Theirs is an index of platforms.
	Index bool
	// LacksPlatforms means that this site has delivered fewer platforms of the index than it subscribes to
	// now.
	LacksPlatforms bool
	// Incomplete means that the registry was found to have lost content of the tag's image.
	Incomplete bool

	// Newest, Only and Live matter only if the tag is missing, and the settings accept deletions.
	//
	//   - Newest: Theirs is the newest image of its repository in this group, or a signature of that image.
	//   - Only: the group has no other image in the repository.
	//   - Live: Theirs is the image that a rollout has released last, or a signature of that image.
	Newest, Only, Live bool

	// SignsHeld means that Theirs is a signature of an image that the site holds, to protect it from garbage
	// collection. It matters only if the tag is missing.
	SignsHeld bool

	// Shared means that other members of the group use the same storage.
	Shared bool
	// UpToDate means that this site has every record that its group has. It matters only if Shared is set.
	UpToDate bool
	// ByMember means that another member has published Theirs from the storage that it shares with this site.
	// MemberWorks means that this other member is running, and can use the storage.
	ByMember, MemberWorks bool

	// DisputedFor is how long the tag has been disputed with its current digest. A tag is disputed while the
	// decision waits for more information, such as a notification or a record. The caller measures the time
	// since the decisions began to have Decision.Disputed set.
	DisputedFor time.Duration
	// NotificationDelay is how long the notification of a push may take to arrive. DeletionTime is how long
	// the registry may take to delete a tag. RecordDelay is how long a record may take to reach this site
	// after another member has delivered it.
	NotificationDelay, DeletionTime, RecordDelay time.Duration

	// Answers has the answers to the questions that Decide has asked so far.
	Answers map[Question]bool
}

// Question is a fact that costs requests to the registry. Decide asks for it only when it affects the
// decision.
type Question int

// The questions.
const (
	// HasPlatforms asks whether the registry has all platforms of the index that this site subscribes to.
	HasPlatforms Question = iota + 1
	// IsListed asks whether the registry still lists the tag, although it serves no manifest for it.
	IsListed
	// IsIntact asks whether it is still true that the registry was neither wiped nor restored.
	IsIntact
	// ChangedByUser asks whether other content of the registry proves that the state of the tag does not come
	// from a backup.
	ChangedByUser
	// HasReferrers asks whether the registry lists all referrers of the record, such as its signatures.
	HasReferrers
	// LeftWithImage asks, for a missing signature tag, whether the repository also lacks the manifest that the
	// tag signs.
	LeftWithImage
	// HasTarget asks whether the repository has the manifest of Theirs, under any tag or none.
	HasTarget
	// PredatesTarget asks whether, by the registry's push times, the tag has pointed to Ours since before it
	// pointed to Theirs.
	PredatesTarget
)

// Next is the next step for a ref.
type Next int

// The next steps.
const (
	// Act means that the caller carries out the verdict.
	Act Next = iota
	// Ask means that the caller answers Decision.Question, and calls Decide again.
	Ask
	// Requeue means that a sweep has found work, which the caller leaves to a regular worker.
	Requeue
	// Pause means that the caller decides again after Decision.Wait. If that is 0, the ref waits for an
	// announced push, and the check of that push queues the ref again.
	Pause
	// StandBy means that another member may have changed the shared storage. The caller tries again later.
	StandBy
	// Freeze means that the caller delivers only the content, and leaves the tag as it is. A missing tag gets
	// the image that it had before the freeze.
	Freeze
	// Watch means that the caller only reports the verdict, since the repository is in shadow mode.
	Watch
	// Republish means that the caller publishes the push that was overwritten.
	Republish
	// Recall means that the caller stores that the tag matched the record before it was deleted, and decides
	// again.
	Recall
	// Distrust means that the caller notes that the registry was wiped or restored, and decides again.
	Distrust
)

// Decision is the result of Decide: the next step for a ref, and the verdict to which that step applies.
type Decision struct {
	Next Next
	Verdict
	// Question is set if Next is Ask.
	Question Question
	// Wait is set if Next is Pause.
	Wait time.Duration

	// Moves means that the verdict changes the tag to another state than the one that this site last gave it.
	// A freeze forbids that.
	Moves bool
	// Turn means that the verdict changes a shared storage, so only the member whose turn it is may act.
	Turn bool
	// Disputed means that the decision depends on how long the tag has pointed to Ours. The caller measures
	// that time, and passes it as Facts.DisputedFor.
	Disputed bool
	// Withdraw means that the deletion which the catalog lists for the tag no longer applies, usually because
	// the tag is back. It must be withdrawn first.
	Withdraw bool
	// Warn means that an important image was deleted at this site: the newest one, or the live release.
	Warn bool
	// Forget means that the stored state of the ref is no longer valid.
	Forget bool
}

// Publishes reports whether an action proposes a change of the catalog: a record, or a tombstone, which is the
// record of a deletion.
func (a Action) Publishes() bool { return a == Publish || a == Unpublish }

// Changes reports whether an action changes the registry, the catalog or the base.
func (a Action) Changes() bool { return a != None && a != Report && a != Accept && a != Foreign }

// Decide returns the next step for a ref. It starts with the verdict of Merge, and applies a list of rules in
// order. Each rule may change the verdict. The first rule that sets a step other than Act ends the decision.
func Decide(f Facts) Decision {
	d := decider{Facts: f, Decision: Decision{Verdict: Merge(f.Input)}}
	if f.Ours.Digest != "" {
		// The tag exists, so a listed deletion is outdated.
		d.Withdraw = f.Deletion != nil
		d.Deletion = nil
	}

	// A rule that asks a question comes after the rules that may make the question unnecessary.
	rules := []func(){
		d.republishOverwritten,
		d.resumeListedDeletion,
		d.restoreNewest,
		d.completePlatforms,
		d.allowLapse,
		d.keepHeldSignature,
		d.refillFrozen,
		d.requeueSwept,
		d.awaitAnnouncedPush,
		d.repairLosses,
		d.resolveEarlierImage,
		d.checkIntact,
		d.detectMissedRestore,
		d.awaitPushTime,
		d.applyFreeze,
		d.coordinateSharedStorage,
	}
	if f.Shadow {
		rules = []func(){
			d.republishOverwritten,
			d.recallUnseenDeletion,
			d.watchUnlessPublishing,
			d.requeueSwept,
			d.awaitAnnouncedPush,
			d.checkIntact,
			d.requireUserChange,
		}
	}

	for _, rule := range rules {
		rule()
		if d.Next != Act {
			break
		}
	}
	return d.Decision
}

// decider holds the facts and the decision while Decide runs. Each rule is a method that reads the facts and
// may change the decision.
type decider struct {
	Facts
	Decision
}

// ask returns the answer to a question. If there is no answer yet, it sets the next step to Ask, and both
// results are false.
func (d *decider) ask(q Question) (yes, answered bool) {
	yes, answered = d.Answers[q]
	if !answered {
		d.Next = Ask
		d.Question = q
	}
	return yes, answered
}

// pause marks the tag as disputed, and makes the ref wait until it has been disputed for the given time.
func (d *decider) pause(atLeast time.Duration) {
	d.Disputed = true
	if d.DisputedFor < atLeast {
		d.Next = Pause
		d.Wait = atLeast - d.DisputedFor
	}
}

// shouldExist reports whether the tag should exist at this site. That is so if it has a record that is neither
// deleted nor expired (catalog.Optional), and the group does not keep only newer tags.
func (d *decider) shouldExist() bool {
	return d.Theirs != nil && !d.Theirs.GetDeleted() && !d.Unkept && !catalog.Optional(d.Theirs)
}

// republishOverwritten publishes a push that a delivery has overwritten, before anything else changes the tag.
func (d *decider) republishOverwritten() {
	if d.Overwritten {
		d.Next = Republish
	}
}

// restoreNewest puts back the newest image or the live release, even though the settings accept deletions.
// That setting is meant for retention rules, which are meant to delete old images. But the only image of a
// repository stays deleted, since that is how a person removes a repository from a site.
func (d *decider) restoreNewest() {
	isAcceptedDeletion := d.Action == Accept && d.Ours.Digest == ""
	isImportant := d.Newest || d.Live
	d.Warn = isAcceptedDeletion && isImportant
	if !d.Warn {
		return
	}

	if d.Live {
		d.Verdict = verdict(Deliver, "the live release was deleted here, and is put back")
	} else if !d.Only {
		d.Verdict = verdict(Deliver, "the newest image was deleted here, and is put back")
	}
}

// completePlatforms delivers an index again if the registry lacks some of the subscribed platforms.
func (d *decider) completePlatforms() {
	if d.Action != None && d.Action != Adopt {
		return
	}
	if d.Place == Headquarters || !d.shouldExist() || !d.Index {
		return
	}
	if d.Ours.Digest != catalog.TagDigest(d.Theirs) {
		return
	}

	// Without a base, another client may have pushed the index. Then only the registry has the answer.
	lacksPlatforms := d.LacksPlatforms
	if d.Action == Adopt && !d.Base.Known {
		hasPlatforms, answered := d.ask(HasPlatforms)
		lacksPlatforms = answered && !hasPlatforms
	}
	if lacksPlatforms {
		d.Verdict = verdict(Deliver, "the registry lacks platforms that this site subscribes to")
	}
}

// keepHeldSignature keeps the record of a signature that the registry has deleted together with its image, if
// a hold protects that image. Both may come back. If only the signature was deleted, that counts like any
// other deletion.
func (d *decider) keepHeldSignature() {
	isDeletionVerdict := d.Action == Unpublish || d.Action == Lapse || d.Action == Report
	if !isDeletionVerdict || !d.SignsHeld || d.Ours.Digest != "" || d.Deletion.GetRestore() {
		return
	}

	if leftWithImage, _ := d.ask(LeftWithImage); leftWithImage {
		d.Verdict = verdict(Accept, "deleted with its image; both are held")
		d.Withdraw = d.Deletion != nil
	}
}

// resumeListedDeletion continues a deletion that this site had listed in the catalog before it lost its local
// state, including the base. The catalog drops such an entry when the tag gets another image. So the entry
// proves that the tag pointed to the image of Theirs, which can be stored as the base again.
func (d *decider) resumeListedDeletion() {
	isPropagating := d.Deletion != nil && !d.Deletion.GetRestore() && !d.Deletion.GetExpires()
	if isPropagating && !d.Base.Known && d.shouldExist() {
		d.Next = Recall
	}
}

// refillFrozen delivers a frozen tag to a new or wiped registry. It does so even if the catalog has deleted
// the tag since the freeze started, or newer tags have taken its place.
func (d *decider) refillFrozen() {
	isNewOrWiped := d.Base.Digest == "" || d.Distrusted
	if d.HadImage && isNewOrWiped && !d.shouldExist() {
		d.Verdict = verdict(Deliver, "the frozen group had this tag")
	}
}

// requeueSwept leaves the work that a sweep has found to a regular worker, since only a few workers serve the
// sweep.
func (d *decider) requeueSwept() {
	if d.Swept && d.Action.Changes() {
		d.Next = Requeue
		d.Disputed = d.DisputedFor > 0
	}
}

// awaitAnnouncedPush prevents publishing while the registry still serves the state from before an announced
// push.
func (d *decider) awaitAnnouncedPush() {
	changesCatalog := d.Action.Publishes() || d.Action == Lapse
	if changesCatalog && d.Announced {
		d.Next = Pause
	}
}

// repairLosses delivers an image again if the registry has lost a part of it.
func (d *decider) repairLosses() {
	isOutdated := d.Theirs.GetRevision() < d.BaseRevision || d.BaseIsNewer
	hasLapsed := d.Action == Lapse && d.Deletion.GetExpires()
	if !d.shouldExist() || isOutdated || hasLapsed {
		return
	}

	if d.Ours.Digest != "" {
		if d.Incomplete && d.Ours.Digest == catalog.TagDigest(d.Theirs) {
			d.Verdict = verdict(Deliver, "something under it was lost")
		}
		return
	}

	// The tag seems to be missing. If the registry still lists it, it has lost only the manifest, unless it is
	// deleting the tag right now. The pause gives such a deletion time to finish.
	isDeletionVerdict := d.Action == Unpublish || d.Action == Lapse || d.Action == Report || d.Action == Accept
	mayBeLoss := isDeletionVerdict || d.Incomplete
	if d.Action == Deliver || !mayBeLoss {
		return
	}
	if listed, _ := d.ask(IsListed); listed {
		d.Verdict = verdict(Deliver, "the tag is there, and its manifest was lost")
		d.pause(d.DeletionTime)
	}
}

// memberDelay is how long a site leaves the decision about a tag to another member that has more information.
// It covers the time in which that member notices a restore, and takes over a delivery.
const memberDelay = 2 * time.Minute

// resolveEarlierImage handles a tag in a shared storage that points to an earlier image, when this site has
// never seen the newer image that another member has published from that storage.
//
// Either somebody has pushed the earlier image again, or the storage was restored from a backup. This site's
// marker, the image with which it normally detects a restore, does not help: the backup may be newer than
// everything that this site has seen.
func (d *decider) resolveEarlierImage() {
	ours := d.Ours.Digest
	theirs := d.Theirs
	isTheirsUnseen := d.ByMember && !d.TheirsShown && d.BaseRevision < theirs.GetRevision()
	isEarlierImage := ours == d.Base.Digest || slices.Contains(theirs.GetHistory(), ours)
	if !isTheirsUnseen || !isEarlierImage || ours == "" {
		return
	}

	deliversWithoutBase := d.Action == Deliver && !d.Base.Known && ours != catalog.TagDigest(theirs)
	mayPublish := d.PublishMatch && !d.Distrusted
	mayBePush := deliversWithoutBase && mayPublish
	if d.Action != Publish && !mayBePush {
		return
	}

	if d.hasNotifiedPush() {
		d.Verdict = verdict(Publish, "pushed here")
		return
	}

	if d.shouldExist() {
		// While the question is unanswered, ask has set the step Ask, so the caller does not act on this
		// verdict.
		if hasTarget, _ := d.ask(HasTarget); !hasTarget {
			d.Verdict = verdict(Deliver, "the registry was wiped or restored")
			return
		}
	}

	// It is still unclear. Leave the decision to the other member, whose marker can detect a restore.
	d.Disputed = true
	if d.MemberWorks || d.DisputedFor < memberDelay {
		d.Next = StandBy
	}
}

// hasNotifiedPush reports whether the registry has reported a push of Ours that may be later than the push of Theirs.
func (d *decider) hasNotifiedPush() bool {
	return isKnownTime(d.PushedAt) && !d.pushedBefore(latestPush(d.Theirs))
}

// checkIntact makes sure that the registry was not just wiped or restored, before a verdict relies on its
// content. After such a loss, the content looks like deletions and pushes of older images, which must not be
// published. And a frozen site must not mistake the loss for a deletion that waits for the end of the freeze.
// A new ref with a notification needs no check, since it is a push in any case.
func (d *decider) checkIntact() {
	// These verdicts also rely on the registry. A new Lapse lists a deletion in the catalog, and an Adopt
	// stores that a frozen tag is missing.
	listsDeletion := d.Action == Lapse && !d.Deletion.GetExpires()
	adoptsMissingFrozenTag := d.Action == Adopt && d.HadImage
	reliesOnRegistry := d.Action.Publishes() || listsDeletion || adoptsMissingFrozenTag
	isNewPush := d.Action == Publish && d.Theirs == nil && !d.PushedAt.IsZero()
	if !reliesOnRegistry || isNewPush {
		return
	}

	if intact, answered := d.ask(IsIntact); answered && !intact {
		d.Next = Distrust
	}
}

// detectMissedRestore prevents publishing an image that a backup has brought back, in case the marker has not
// revealed the restore. It applies if the base is the image of Theirs, so the tag has pointed to that image
// here. A real push would then have a later push time, while a restored tag has the time of its earlier push.
func (d *decider) detectMissedRestore() {
	if d.Action != Publish || !d.HasPushTimes || !d.shouldExist() {
		return
	}

	hadTheirs := d.Base.Digest == catalog.TagDigest(d.Theirs)
	if !hadTheirs || d.hasNotifiedPush() {
		return
	}

	predates, _ := d.ask(PredatesTarget)
	if !predates {
		return
	}
	if !slices.Contains(d.Theirs.GetHistory(), d.Ours.Digest) {
		// An unknown image may be a push to a registry whose clock is behind. In that case the replaced image
		// is still in the repository.
		hasTarget, answered := d.ask(HasTarget)
		if hasTarget || !answered {
			return
		}
	}

	// The registry was restored. Merge again with that fact.
	d.Distrusted = true
	d.Verdict = Merge(d.Input)
}

// awaitPushTime delays a conflict until the notification with the time of the push may have arrived, since
// that time may resolve the conflict.
func (d *decider) awaitPushTime() {
	if d.Action == Conflict && d.PushedAt.IsZero() {
		d.pause(d.NotificationDelay)
	}
}

// applyFreeze sets Moves, and keeps a frozen tag from moving. Putting back the digest that this site last gave
// the tag is not a move.
func (d *decider) applyFreeze() {
	want := catalog.TagDigest(d.Theirs)
	switch d.Action {
	case Deliver, Conflict:
		restoresBase := d.Base.Known && d.Base.Digest == want
		d.Moves = d.Ours.Digest != want && !restoresBase
	case Remove, Trim:
		d.Moves = true
	}

	if !d.Frozen {
		return
	}
	refills := d.HadImage && d.Action == Deliver && !d.shouldExist()
	if d.Moves || refills {
		d.Next = Freeze
	}
}

// coordinateSharedStorage lets only one member at a time change a shared storage.
func (d *decider) coordinateSharedStorage() {
	if !d.Shared {
		return
	}

	switch d.Action {
	case Deliver, Conflict, Remove, Report:
		d.Turn = d.Action != Report
		// The intent is the digest that this site noted just before it last wrote the tag.
		pointsToIntent := d.Intent != "" && d.Ours.Digest == d.Intent
		if d.Ours.Digest == d.Base.Digest || pointsToIntent {
			return
		}

		// This site has not put the tag. Another member may have delivered a record that this site has not
		// received yet, and that delivery must not be reverted.
		d.Disputed = true
		if d.DisputedFor < d.RecordDelay || !d.UpToDate {
			d.Next = StandBy
		}
	case Adopt:
		if d.Referrers {
			hasReferrers, _ := d.ask(HasReferrers) // another member may have delivered them
			d.Referrers = !hasReferrers
			d.Turn = !hasReferrers
		}
	}
}
