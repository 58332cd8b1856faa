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
//
// Several rules guard against a registry that was wiped or restored from a backup. Its missing and older tags
// look like deletions and pushes, and must not be published. A site normally notices a restore by its "marker",
// a small image that it keeps in its registry for that purpose.
//
// Most rules are in this file. allowLapse is in expiry.go, and the rules of shadow mode are in shadow.go.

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
	// HadImage means that the tag is missing now, but had an image in this group when the active freeze
	// started. It is false if the tag exists.
	HadImage bool

	// Overwritten means that a delivery has overwritten a push that is not published yet.
	Overwritten bool
	// Announced means that the registry has just reported a push, but does not serve the pushed image yet.
	Announced bool
	// Deletion is the catalog's entry for a tag that has disappeared from this registry of headquarters,
	// although its record still exists. It is nil if the catalog lists no such entry. An entry is in one of
	// three states:
	//   - Restore is set: an operator wants the tag back.
	//   - Expires is set: the deletion is not propagated. The record expires once all registries of
	//     headquarters have deleted the tag.
	//   - Neither is set: the deletion is to be propagated to all sites.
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
	// ByMember means that another member has published Theirs, from the storage that both share. MemberWorks
	// means that the publishing member is running, and can use the storage.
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
	// IsIntact asks whether the registry is still intact, which means neither wiped nor restored.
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
	// PredatesTarget asks whether, by the registry's push times, Ours was pushed before the image of Theirs.
	// If so, Ours has probably come back from a backup.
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
	// Pause means that the caller decides again after Decision.Wait. A Wait of 0 means that the ref waits for
	// an announced push (Facts.Announced). The code that checks for that push queues the ref again.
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
	// Recall means that the base was lost, but the tag is known to have matched the record before it was
	// deleted. The caller stores the record as the base, and decides again.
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

	// Moves means that the verdict gives the tag a new state. Putting back the digest that this site last gave
	// the tag is not a move. A freeze forbids moves.
	Moves bool
	// Turn means that the verdict changes a shared storage, so only the member whose turn it is may act.
	Turn bool
	// Disputed means that the decision depends on how long the tag has pointed to Ours. The caller measures
	// that time, and passes it as Facts.DisputedFor.
	Disputed bool
	// Withdraw means that the caller must first withdraw Facts.Deletion from the catalog. That entry no longer
	// applies, usually because the tag is back.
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
		// The tag exists, so the catalog's entry for its deletion is outdated. Hide that entry from the rules.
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
// results are false. The caller of Decide then ignores the verdict, so a rule may treat a missing answer as
// "no".
func (d *decider) ask(q Question) (yes, answered bool) {
	yes, answered = d.Answers[q]
	if !answered {
		d.Next = Ask
		d.Question = q
	}
	return yes, answered
}

// pauseDisputed marks the tag as disputed, and makes the ref wait until it has been disputed for the given time.
func (d *decider) pauseDisputed(atLeast time.Duration) {
	d.Disputed = true
	if d.DisputedFor < atLeast {
		d.Next = Pause
		d.Wait = atLeast - d.DisputedFor
	}
}

// shouldExist reports whether the tag should exist at this site. That requires a record that is neither
// deleted nor expired (catalog.Optional), and a group that keeps the tag.
func (d *decider) shouldExist() bool {
	return d.Theirs != nil && !d.Theirs.GetDeleted() && !d.Unkept && !catalog.Optional(d.Theirs)
}

// reportsDeletion reports, for a missing tag, whether the verdict makes its deletion known: in the catalog, or
// in the site's report.
func (d *decider) reportsDeletion() bool {
	return d.Action == Unpublish || d.Action == Lapse || d.Action == Report
}

// republishOverwritten publishes a push that a delivery has overwritten, before anything else changes the tag.
func (d *decider) republishOverwritten() {
	if d.Overwritten {
		d.Next = Republish
	}
}

// restoreNewest overrides the setting that accepts deletions, which is meant for retention rules that delete
// old images. If an important image was deleted, it sets Warn, and decides as follows:
//   - The live release is always put back.
//   - The newest image is put back, unless it is the only image of its repository. Deleting the only image is
//     how a person removes a repository from a site.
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

// completePlatforms delivers an index again if the registry lacks some of the subscribed platforms. It applies
// only below headquarters, to an index whose tag already matches the record.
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

	// LacksPlatforms describes only this site's own deliveries. Without a base, another client may have pushed
	// the index, so ask the registry.
	lacksPlatforms := d.LacksPlatforms
	if d.Action == Adopt && !d.Base.Known {
		hasPlatforms, answered := d.ask(HasPlatforms)
		lacksPlatforms = answered && !hasPlatforms
	}
	if lacksPlatforms {
		d.Verdict = verdict(Deliver, "the registry lacks platforms that this site subscribes to")
	}
}

// keepHeldSignature handles a missing signature of a held image. If the registry has deleted the signature
// together with the image, the record is kept, because both may come back. If only the signature was deleted,
// the verdict stays as it is.
func (d *decider) keepHeldSignature() {
	isMissingSignature := d.SignsHeld && d.Ours.Digest == ""
	if !isMissingSignature || !d.reportsDeletion() {
		return
	}
	if d.Deletion.GetRestore() {
		return // an operator wants the tag back
	}

	if leftWithImage, _ := d.ask(LeftWithImage); leftWithImage {
		d.Verdict = verdict(Accept, "deleted with its image; both are held")
		d.Withdraw = d.Deletion != nil
	}
}

// resumeListedDeletion handles a site that has listed a deletion in the catalog, and has then lost its base.
//
// The catalog drops such an entry when the tag gets another image. So the entry proves that the tag last
// pointed to the image of Theirs. The step Recall stores that image as the base again, and the deletion
// continues.
func (d *decider) resumeListedDeletion() {
	isPropagating := d.Deletion != nil && !d.Deletion.GetRestore() && !d.Deletion.GetExpires()
	if isPropagating && !d.Base.Known && d.shouldExist() {
		d.Next = Recall
	}
}

// refillFrozen delivers a frozen tag to a new or wiped registry, although the tag should no longer exist. The
// catalog may have deleted the tag during the freeze, or newer tags may have replaced it. The freeze keeps the
// tag in both cases.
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
		// Keep a running dispute, so that the caller continues to measure its time.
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

// repairLosses delivers an image again if the registry has lost a part of it. There are two cases:
//   - The tag is correct, but content of its image was lost.
//   - The tag seems to be missing, but the registry still lists it, so only its manifest was lost.
func (d *decider) repairLosses() {
	// Do not repair with a record that is older than the site's content, or undo a deletion that has lapsed.
	isOutdated := d.Theirs.GetRevision() < d.BaseRevision || d.BaseIsNewer
	hasLapsed := d.Action == Lapse && d.Deletion.GetExpires()
	if !d.shouldExist() || isOutdated || hasLapsed {
		return
	}

	if d.Ours.Digest == "" {
		d.repairLostManifest()
		return
	}
	if d.Incomplete && d.Ours.Digest == catalog.TagDigest(d.Theirs) {
		d.Verdict = verdict(Deliver, "something under it was lost")
	}
}

// repairLostManifest delivers a tag that seems to be missing, but that the registry still lists. A registry
// also lists a tag while it is deleting it, so a pause first gives such a deletion time to finish.
func (d *decider) repairLostManifest() {
	if d.Action == Deliver {
		return // the tag is delivered anyway
	}
	// The question is worth a request only if the verdict takes the tag for deleted, or if a loss is known.
	countsAsDeleted := d.reportsDeletion() || d.Action == Accept
	if !countsAsDeleted && !d.Incomplete {
		return
	}

	if listed, _ := d.ask(IsListed); listed {
		d.Verdict = verdict(Deliver, "the tag is there, and its manifest was lost")
		d.pauseDisputed(d.DeletionTime)
	}
}

// memberDelay is how long a site leaves the decision about a tag to another member that has more information.
// It covers the time in which that member notices a restore, and takes over a delivery.
const memberDelay = 2 * time.Minute

// resolveEarlierImage handles this situation in a shared storage: another member has published Theirs, this
// site has never seen that image, and the tag now points to an earlier image.
//
// Either somebody has pushed the earlier image again, or the storage was restored from a backup. This site
// normally detects a restore with its marker image. That does not help here, because the backup may be newer
// than everything that this site has seen. So the rule looks for other evidence:
//   - The registry has reported the push: publish the earlier image.
//   - The repository lacks the image of Theirs: the storage was restored, so deliver Theirs.
//   - There is no evidence: stand by, so that the other member decides.
func (d *decider) resolveEarlierImage() {
	isTheirsUnseen := d.ByMember && !d.TheirsShown && d.BaseRevision < d.Theirs.GetRevision()
	if !isTheirsUnseen || !d.pointsToEarlierImage() || !d.mayBePushToPublish() {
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

	// There is no evidence. Leave the decision to the other member, whose marker can detect a restore. This
	// site acts on its own verdict only if that member is down or can't use the storage, and memberDelay has
	// passed.
	d.Disputed = true
	if d.MemberWorks || d.DisputedFor < memberDelay {
		d.Next = StandBy
	}
}

// pointsToEarlierImage reports whether the tag exists, and has the image of the base or one from the history
// of Theirs.
func (d *decider) pointsToEarlierImage() bool {
	ours := d.Ours.Digest
	if ours == "" {
		return false
	}
	return ours == d.Base.Digest || slices.Contains(d.Theirs.GetHistory(), ours)
}

// mayBePushToPublish reports whether an earlier image under the tag may be a new push that must be published.
func (d *decider) mayBePushToPublish() bool {
	if d.Action == Publish {
		return true
	}
	if !d.PublishMatch || d.Distrusted {
		return false // pushes to this repository are not published now
	}
	// Without a base, Merge takes an earlier image for outdated and chooses Deliver, although it may be a push.
	return d.Action == Deliver && !d.Base.Known && d.Ours.Digest != catalog.TagDigest(d.Theirs)
}

// hasNotifiedPush reports whether the registry has reported a push of Ours that may be later than the push of Theirs.
func (d *decider) hasNotifiedPush() bool {
	return isKnownTime(d.PushedAt) && !d.wasPushedBefore(latestPush(d.Theirs))
}

// checkIntact asks whether the registry was just wiped or restored, if the verdict relies on the registry's
// content. If so, the next step is Distrust.
//
// A wipe or a restore looks like deletions and pushes of older images, which must not be published. At a
// frozen site, it also looks like a deletion that waits for the end of the freeze.
func (d *decider) checkIntact() {
	if !d.reliesOnIntactRegistry() {
		return
	}
	if intact, answered := d.ask(IsIntact); answered && !intact {
		d.Next = Distrust
	}
}

// reliesOnIntactRegistry reports whether the verdict would be wrong after a wipe or a restore.
func (d *decider) reliesOnIntactRegistry() bool {
	switch d.Action {
	case Publish:
		// A new ref with a notification is a push in any case.
		isNotifiedNewRef := d.Theirs == nil && !d.PushedAt.IsZero()
		return !isNotifiedNewRef
	case Unpublish:
		return true
	case Lapse:
		// Lapse lists the deletion in the catalog, unless it is listed already.
		return !d.Deletion.GetExpires()
	case Adopt:
		// With HadImage, Adopt stores that a frozen tag is missing.
		return d.HadImage
	}
	return false
}

// detectMissedRestore prevents publishing an image that a backup has brought back, in case the marker image
// has not revealed the restore.
//
// It applies if the tag has pointed to the image of Theirs here, and now points to another image. The push
// time tells the two causes apart: a real push is later than Theirs, whereas a restored tag has its old push
// time.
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
		// Ours was never published, so it may be a real push to a registry whose clock is behind. A push leaves
		// the image of Theirs in the repository, so keep the verdict if that image is still there.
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
		d.pauseDisputed(d.NotificationDelay)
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
	// A verdict of refillFrozen also gets the step Freeze, which gives the tag its image from before the
	// freeze.
	refills := d.HadImage && d.Action == Deliver && !d.shouldExist()
	if d.Moves || refills {
		d.Next = Freeze
	}
}

// coordinateSharedStorage lets only one member at a time change a shared storage. It sets Turn for a verdict
// that writes, and stands by if another member may have set the tag.
func (d *decider) coordinateSharedStorage() {
	if !d.Shared {
		return
	}

	switch d.Action {
	case Deliver, Conflict, Remove:
		d.Turn = true
		d.standByForOtherDelivery()
	case Report:
		d.standByForOtherDelivery()
	case Adopt:
		if d.Referrers {
			// Another member may have delivered the referrers. Upload them, and wait for the turn, only if
			// they are missing.
			hasReferrers, _ := d.ask(HasReferrers)
			d.Referrers = !hasReferrers
			d.Turn = !hasReferrers
		}
	}
}

// standByForOtherDelivery handles a tag in a shared storage that somebody else has set. Another member may
// have delivered a record that this site has not received yet. That delivery must not be reverted, so the site
// stands by until such a record has had time to arrive, and the site is up to date.
func (d *decider) standByForOtherDelivery() {
	// The intent is the digest that this site noted just before it last wrote the tag.
	pointsToIntent := d.Intent != "" && d.Ours.Digest == d.Intent
	if d.Ours.Digest == d.Base.Digest || pointsToIntent {
		return // the tag is as this site left it
	}

	d.Disputed = true
	if d.DisputedFor < d.RecordDelay || !d.UpToDate {
		d.Next = StandBy
	}
}
