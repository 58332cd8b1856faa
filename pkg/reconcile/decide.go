package reconcile

import (
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// Facts is everything that is known of one ref at one site, before any costly request.
type Facts struct {
	Input

	// Swept means that only a sweep asked for the ref. A sweep finds work and does not do it.
	Swept bool
	// Shadow means that something else fills the repository, and the agent only compares.
	Shadow bool
	// Frozen means that a freeze keeps the tag as it is.
	Frozen bool
	// HadImage means that the tag is missing, and had an image in this group when that freeze started.
	HadImage bool

	// Overwritten means that a delivery has replaced a push which is not published.
	Overwritten bool
	// Announced means that the registry has just reported a push that it does not show yet.
	Announced bool
	// Deletion is this site's deletion of the ref that the catalog lists, or nil.
	Deletion *catalogv1.Deletion
	// MayLapse means that a tag may stay deleted in this registry of headquarters, so that its record expires.
	// LapsedElsewhere means that it does so in some registry of headquarters.
	MayLapse, LapsedElsewhere bool
	// DeletionReported means that the registry has reported that the tag was deleted. ImageDeleted means that the
	// report also named the image of Theirs.
	DeletionReported, ImageDeleted bool

	// HasPushTimes means that the registry can tell since when a tag shows its image.
	HasPushTimes bool

	// Index means that the target of Theirs is an index of platforms.
	Index bool
	// LacksPlatforms means that this site delivered fewer platforms of it than it subscribes to now.
	LacksPlatforms bool
	// Incomplete means that something under the tag was found lost.
	Incomplete bool

	// Newest means that Theirs is the newest image of its repository that the group shows, or a signature of it. Only
	// means that the group shows no other image there. Live is like Newest for the image that a rollout put there last.
	// They count only if the tag is missing and the settings accept that.
	Newest, Only, Live bool

	// SignsHeld means that Theirs is a signature of an image that the site holds. It counts only if the tag is missing.
	SignsHeld bool

	// Shared means that other members of the group use the same storage.
	Shared bool
	// UpToDate means that this site has every record that its group knows of. It counts only with Shared.
	UpToDate bool
	// ByMember means that another member has published Theirs from the storage that it shares with this site.
	// MemberWorks means that this member runs, and can use the storage.
	ByMember, MemberWorks bool

	// DisputedFor is how long the decisions on Ours have had Disputed set.
	DisputedFor time.Duration
	// NotificationDelay is how long the notification of a push may take. DeletionTime is how long the registry
	// may take to delete a tag. RecordDelay is how long a record may take that another member has delivered.
	NotificationDelay, DeletionTime, RecordDelay time.Duration

	// Answers has the answers to the questions that Decide has asked so far.
	Answers map[Question]bool
}

// Question is a fact that costs requests to the registry, so that Decide asks for it only when it matters.
type Question int

// The questions.
const (
	// HasPlatforms: does the registry have all platforms of the index that this site subscribes to?
	HasPlatforms Question = iota + 1
	// IsListed: does the registry list the tag, although that shows nothing?
	IsListed
	// IsIntact: is it still true that the registry was neither wiped nor restored?
	IsIntact
	// ChangedByUser: does other content show that the tag's state does not come from a backup?
	ChangedByUser
	// HasReferrers: does the registry list all referrers of the record?
	HasReferrers
	// LeftWithImage: does the repository lack the manifest that the tag signs, too?
	LeftWithImage
	// HasTarget: does the repository have the manifest of Theirs, under whatever tag?
	HasTarget
	// PredatesTarget: does the registry say that the tag has shown Ours since before it showed Theirs?
	PredatesTarget
)

// Next is the next step for a ref.
type Next int

// The next steps.
const (
	// Act: carry out the verdict.
	Act Next = iota
	// Ask: answer the question, and decide again.
	Ask
	// Requeue: a sweep has found work. Leave it to a regular worker.
	Requeue
	// Pause: decide again after the wait. Without a wait, the check of the announced push brings the ref back.
	Pause
	// StandBy: another member may have changed the shared storage. Try again later.
	StandBy
	// Freeze: deliver only the content, and leave the tag. A missing tag gets the image that it had.
	Freeze
	// Watch: only report the verdict, since the repository is in shadow mode.
	Watch
	// Republish: publish the push that was overwritten.
	Republish
	// Recall: store that the registry showed the record before its deletion, and decide again.
	Recall
	// Distrust: note that the registry was wiped or restored, and decide again.
	Distrust
)

// Decision is what to do about a ref now.
type Decision struct {
	Next Next
	Verdict
	Question Question      // with Ask
	Wait     time.Duration // with Pause

	// Moves means that the tag will show something else than this site last made it show.
	Moves bool
	// Turn means that only the member whose turn it is may act on the shared storage.
	Turn bool
	// Disputed means that the decision depends on how long the tag has shown Ours.
	Disputed bool
	// Withdraw means that the tag is back, so its listed deletion must be withdrawn first.
	Withdraw bool
	// Warn means that an image was deleted here that people would miss.
	Warn bool
	// Forget means that the stored state of the ref no longer says anything.
	Forget bool
}

// Publishes reports whether an action proposes a record or a tombstone.
func (a Action) Publishes() bool { return a == Publish || a == Unpublish }

// Changes reports whether an action changes the registry, the catalog or the base.
func (a Action) Changes() bool { return a != None && a != Report && a != Accept && a != Foreign }

// Decide returns the next step for a ref. It starts with the verdict of Merge and applies the rules below in
// order, until one of them sets another step than Act. Rules that ask come after those that may make the
// question unnecessary.
func Decide(f Facts) Decision {
	d := decider{Facts: f, Decision: Decision{Verdict: Merge(f.Input)}}
	if f.Ours.Digest != "" {
		d.Withdraw = f.Deletion != nil
		d.Deletion = nil
	}
	rules := []func(){
		d.republishOverwritten, d.resumeListedDeletion, d.restoreNewest, d.completePlatforms, d.allowLapse, d.keepHeldSignature, d.refillFrozen, d.requeueSwept, d.awaitAnnouncedPush,
		d.repairLosses, d.resolveEarlierImage, d.checkIntact, d.detectMissedRestore, d.awaitPushTime, d.applyFreeze, d.coordinateSharedStorage,
	}
	if f.Shadow {
		rules = []func(){d.republishOverwritten, d.recallUnseenDeletion, d.watchUnlessPublishing, d.requeueSwept, d.awaitAnnouncedPush, d.checkIntact, d.requireUserChange}
	}
	for _, rule := range rules {
		rule()
		if d.Next != Act {
			break
		}
	}
	return d.Decision
}

// decider applies the rules to a decision.
type decider struct {
	Facts
	Decision
}

// ask returns the answer to a question. If there is none yet, the next step is to ask.
func (d *decider) ask(q Question) (yes, answered bool) {
	yes, answered = d.Answers[q]
	if !answered {
		d.Next = Ask
		d.Question = q
	}
	return yes, answered
}

// pause lets the ref wait until the tag has been as it is for some time.
func (d *decider) pause(atLeast time.Duration) {
	d.Disputed = true
	if d.DisputedFor < atLeast {
		d.Next = Pause
		d.Wait = atLeast - d.DisputedFor
	}
}

// isLive reports whether the tag should exist at this site.
func (d *decider) isLive() bool {
	return d.Theirs != nil && !d.Theirs.GetDeleted() && !d.Unkept && !catalog.Optional(d.Theirs)
}

// republishOverwritten publishes a push that a delivery has replaced, before anything else changes the tag.
func (d *decider) republishOverwritten() {
	if d.Overwritten {
		d.Next = Republish
	}
}

// restoreNewest puts back the newest image and the live release, although deletions are accepted: that setting is for retention
// rules, and those are meant for old images. The only image of a repository stays deleted, since that is how a person
// removes a repository from a site.
func (d *decider) restoreNewest() {
	d.Warn = d.Action == Accept && d.Ours.Digest == "" && (d.Newest || d.Live)
	if !d.Warn {
		return
	}
	if d.Live {
		d.Verdict = verdict(Deliver, "the live release was deleted here, and is put back")
	} else if !d.Only {
		d.Verdict = verdict(Deliver, "the newest image was deleted here, and is put back")
	}
}

// completePlatforms delivers an index again if the registry lacks platforms of it. Where another client may have pushed
// the index, only the registry knows.
func (d *decider) completePlatforms() {
	if d.Action != None && d.Action != Adopt || d.Place == Headquarters || !d.isLive() || !d.Index ||
		d.Ours.Digest != catalog.TagDigest(d.Theirs) {
		return
	}
	lacksPlatforms := d.LacksPlatforms
	if d.Action == Adopt && !d.Base.Known {
		has, answered := d.ask(HasPlatforms)
		lacksPlatforms = answered && !has
	}
	if lacksPlatforms {
		d.Verdict = verdict(Deliver, "the registry lacks platforms that this site subscribes to")
	}
}

// keepHeldSignature keeps the record of a signature that the registry has collected with a held image. Both may come back. The
// deletion of a signature alone counts like any other.
func (d *decider) keepHeldSignature() {
	deleted := d.Action == Unpublish || d.Action == Lapse || d.Action == Report
	if !deleted || !d.SignsHeld || d.Ours.Digest != "" || d.Deletion.GetRestore() {
		return
	}
	if leftWithImage, _ := d.ask(LeftWithImage); leftWithImage {
		d.Verdict = verdict(Accept, "deleted with its image; both are held")
		d.Withdraw = d.Deletion != nil
	}
}

// resumeListedDeletion continues a deletion that this site has listed before it lost its store. The catalog drops that entry when
// the tag gets another image, so the registry has shown the image of Theirs.
func (d *decider) resumeListedDeletion() {
	propagates := d.Deletion != nil && !d.Deletion.GetRestore() && !d.Deletion.GetExpires()
	if propagates && !d.Base.Known && d.isLive() {
		d.Next = Recall
	}
}

// refillFrozen gives a new or wiped registry a frozen tag, even if the catalog has deleted it since, or newer tags have taken
// its place.
func (d *decider) refillFrozen() {
	lost := d.Base.Digest == "" || d.Distrusted
	if d.HadImage && lost && !d.isLive() {
		d.Verdict = verdict(Deliver, "the frozen group had this tag")
	}
}

// requeueSwept leaves work to a regular worker, since only few workers serve the sweep.
func (d *decider) requeueSwept() {
	if d.Swept && d.Action.Changes() {
		d.Next = Requeue
		d.Disputed = d.DisputedFor > 0
	}
}

// awaitAnnouncedPush publishes nothing while the registry still shows what was there before a push.
func (d *decider) awaitAnnouncedPush() {
	if (d.Action.Publishes() || d.Action == Lapse) && d.Announced {
		d.Next = Pause
	}
}

// repairLosses delivers an image again of which the registry lost something. A tag that is listed and shows nothing
// has lost its manifest, unless the registry is just deleting it.
func (d *decider) repairLosses() {
	isOutdated := d.Theirs.GetRevision() < d.BaseRevision || d.BaseIsNewer
	if !d.isLive() || isOutdated || d.Action == Lapse && d.Deletion.GetExpires() {
		return
	}
	if d.Ours.Digest != "" {
		if d.Incomplete && d.Ours.Digest == catalog.TagDigest(d.Theirs) {
			d.Verdict = verdict(Deliver, "something under it was lost")
		}
		return
	}
	deleted := d.Action == Unpublish || d.Action == Lapse || d.Action == Report || d.Action == Accept
	if d.Action == Deliver || !deleted && !d.Incomplete {
		return
	}
	if listed, _ := d.ask(IsListed); listed {
		d.Verdict = verdict(Deliver, "the tag is there, and its manifest was lost")
		d.pause(d.DeletionTime)
	}
}

// memberDelay is how long a site leaves a tag to the members that have seen more of it. It covers the time in which they
// notice a restore, and take a delivery over.
const memberDelay = 2 * time.Minute

// resolveEarlierImage decides about a shared storage that shows an earlier image, where this site has never seen the one that another
// member has published. Either somebody has pushed the earlier image again, or the storage was restored from a backup. This
// site's marker can't tell, since the backup may be newer than all that the site has seen.
func (d *decider) resolveEarlierImage() {
	ours := d.Ours.Digest
	theirs := d.Theirs
	isTheirsUnseen := d.ByMember && !d.TheirsShown && d.BaseRevision < theirs.GetRevision()
	isEarlier := ours == d.Base.Digest || slices.Contains(theirs.GetHistory(), ours)
	if !isTheirsUnseen || !isEarlier || ours == "" {
		return
	}
	withoutBase := d.Action == Deliver && !d.Base.Known && ours != catalog.TagDigest(theirs)
	mayPublish := d.PublishMatch && !d.Distrusted
	if d.Action != Publish && !(withoutBase && mayPublish) {
		return
	}

	if notified := isKnownTime(d.PushedAt) && !d.pushedBefore(latestPush(theirs)); notified {
		d.Verdict = verdict(Publish, "pushed here")
		return
	}
	if d.isLive() {
		// A push leaves the image that it replaces in the repository.
		if has, _ := d.ask(HasTarget); !has {
			d.Verdict = verdict(Deliver, "the registry was wiped or restored")
			return
		}
	}
	d.Disputed = true
	if d.MemberWorks || d.DisputedFor < memberDelay { // the marker of that member can tell
		d.Next = StandBy
	}
}

// checkIntact publishes nothing from a registry that was wiped or restored a moment ago, whose content looks like
// deletions and older pushes. A new ref with a notification is a push in any case. Neither does a frozen site take
// such a loss for the deletion that waits for the thaw.
func (d *decider) checkIntact() {
	listsDeletion := d.Action == Lapse && !d.Deletion.GetExpires()
	forgetsFrozen := d.Action == Adopt && d.HadImage
	trustsRegistry := d.Action.Publishes() || listsDeletion || forgetsFrozen
	isNewPush := d.Action == Publish && d.Theirs == nil && !d.PushedAt.IsZero()
	if !trustsRegistry || isNewPush {
		return
	}
	if intact, answered := d.ask(IsIntact); answered && !intact {
		d.Next = Distrust
	}
}

// detectMissedRestore does not publish an image that a backup has brought back, where the marker has missed the restore. This site saw
// the tag show Theirs. So a push would be newer than that, while a backup has the time of the earlier push.
func (d *decider) detectMissedRestore() {
	if d.Action != Publish || !d.HasPushTimes || !d.isLive() {
		return
	}
	hadTheirs := d.Base.Digest == catalog.TagDigest(d.Theirs)
	notified := isKnownTime(d.PushedAt) && !d.pushedBefore(latestPush(d.Theirs))
	if !hadTheirs || notified {
		return
	}
	predates, _ := d.ask(PredatesTarget)
	if !predates {
		return
	}
	if !slices.Contains(d.Theirs.GetHistory(), d.Ours.Digest) {
		// An unknown image may be a push to a registry whose clock is behind. A push leaves the image that it replaces.
		hasTarget, answered := d.ask(HasTarget)
		if hasTarget || !answered {
			return
		}
	}
	d.Distrusted = true
	d.Verdict = Merge(d.Input)
}

// awaitPushTime waits for the notification that says when the tag was pushed, since that may resolve the conflict.
func (d *decider) awaitPushTime() {
	if d.Action == Conflict && d.PushedAt.IsZero() {
		d.pause(d.NotificationDelay)
	}
}

// applyFreeze keeps a tag from moving. To restore what this site last made it show is no move.
func (d *decider) applyFreeze() {
	switch want := catalog.TagDigest(d.Theirs); d.Action {
	case Deliver, Conflict:
		d.Moves = d.Ours.Digest != want && !(d.Base.Known && d.Base.Digest == want)
	case Remove, Trim:
		d.Moves = true
	}
	refills := d.HadImage && d.Action == Deliver && !d.isLive()
	if d.Frozen && (d.Moves || refills) {
		d.Next = Freeze
	}
}

// coordinateSharedStorage lets one member at a time change a shared storage. A tag that this site did not put there may show a
// record that it has not received yet, and must not be turned back.
func (d *decider) coordinateSharedStorage() {
	if !d.Shared {
		return
	}
	switch d.Action {
	case Deliver, Conflict, Remove, Report:
		d.Turn = d.Action != Report
		if ours := d.Ours.Digest; ours == d.Base.Digest || d.Intent != "" && ours == d.Intent {
			return
		}
		d.Disputed = true
		if d.DisputedFor < d.RecordDelay || !d.UpToDate {
			d.Next = StandBy
		}
	case Adopt:
		if d.Referrers {
			has, _ := d.ask(HasReferrers) // another member may have delivered them
			d.Referrers = !has
			d.Turn = !has
		}
	}
}
