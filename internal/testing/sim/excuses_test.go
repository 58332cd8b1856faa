package sim

import (
	"github.com/fanout-io/fanout/internal/testing/sim/marks"
)

// This file lists all exceptions of the simulation with their reasons. A batch prints how often each one was used. A
// check that is repeated counts each time.

// excuse is a reason for which a check accepts what it would otherwise reject, or for which an action is left out.
type excuse string

var excuses []excuse

func newExcuse(text string) excuse {
	excuses = append(excuses, excuse(text))
	return excuse(text)
}

// excused counts the use of an excuse if it applies, and reports whether it does. Call it only for what would fail
// without it. It may be called anywhere.
func (s *sim) excused(e excuse, applies bool) bool {
	if applies {
		s.countExcuse(e)
	}
	return applies
}

// countExcuse counts an excuse where it makes later checks weaker.
func (s *sim) countExcuse(e excuse) { s.mark(marks.Excuse, string(e)) }

// These need a drawn fault or action that explains them. Without one, the run fails.
var (
	errorByFault     = newExcuse("explained: a call fails during a fault in its group, or soon after it")
	newsDelayed      = newExcuse("explained: a second fault above a site delays the news of the first, until it is noticed itself")
	refusalByAction  = newExcuse("explained: a command is refused, since another action has changed its tag or image")
	unknownRef       = newExcuse("explained: where does not find a ref that its group has not got")
	pauseByFault     = newExcuse("explained: a rollout pauses, since a group has failed during a fault there or above")
	pauseByAction    = newExcuse("explained: a rollout pauses, since another action has changed one of its tags")
	reportsLost      = newExcuse("explained: a rollout waits for a person, since a fault has taken all reports of a canary that fell silent")
	failureAccepted  = newExcuse("explained: a rollout succeeds without a group whose failure a person has accepted")
	notBackByFault   = newExcuse("explained: a rollback ends without a group that had a fault or a freeze")
	notBackByAction  = newExcuse("explained: a rollback ends without headquarters, where another action has changed the tag")
	notBackBeforeFix = newExcuse("explained: a promotion supersedes a rollback, which names the groups that have not gone back yet")
	leftoverTag      = newExcuse("explained: a purge or a rollback names a group that has dropped the repository, or forgotten the tag")
	purgeKept        = newExcuse("explained: a purge does not complete, since another tag or a new push has the image")
	removalsApproved = newExcuse("explained: a lower keep from headquarters removes ten tags or more, and is approved")
	deletionHeld     = newExcuse("explained: the deletion of a promoted tag, or of too many tags, waits for a person")
	pushOvertaken    = newExcuse("explained: a push of an earlier image loses to an overlapping order")
	conflictSettled  = newExcuse("explained: a push that overlaps another order is listed as a conflict")
	rollbackOverlaps = newExcuse("explained: a rollback that overlaps other orders returns to another earlier image")
	reportMissed     = newExcuse("explained: a fault keeps a member from hearing that an image runs")
	bytesAfterPurge  = newExcuse("explained: a blob that a purge has removed may cross a link again")
	bytesOnDemand    = newExcuse("explained: a blob that subscribe.keep has removed may cross a link again for a client")
	pullOverlaps     = newExcuse("explained: a pull fails, and its site does not know the last change of the repository or the logins")
	pullBrokenOff    = newExcuse("explained: a fault above breaks off a layer after its headers, so only the next pull gets the reason")
	purgeUnderWay    = newExcuse("explained: a tag is removed or incomplete, since its image is being purged")
)

// These are exceptions to guarantees. docs/reference/guarantees.md states each of them.
var (
	copyDestroyed     = newExcuse("guarantee 1: publish counts a complete copy that a fault has just destroyed")
	forgottenTag      = newExcuse("guarantee 2: an agent that has lost its data does not clean up an unwanted tag or hold from before")
	falseConflict     = newExcuse("guarantee 2: an agent that has lost its data takes a very old image for a rival")
	onlyInBackup      = newExcuse("guarantee 2: the moves of a tag that only the lost headquarters had are not checked")
	budgetsApplied    = newExcuse("guarantee 2: the budgets are applied again after a restore")
	policiesConfirmed = newExcuse("guarantee 2: after a restore, a person confirms that a promoted repository had no policy")
	changeLost        = newExcuse("guarantee 1: a change is lost with headquarters before a province has it")
	ownImageUnknown   = newExcuse("guarantee 3: a new headquarters shows what the groups have returned, and not its own last image")
	backAfterLoss     = newExcuse("guarantee 3: a lone city with a fallback parent loses its data, and may go back")
	pinUnsigned       = newExcuse("guarantee 4: the pin of an earlier image that headquarters has lost has no referrers")
	bytesAfterLoss    = newExcuse("guarantee 5: a fault lets the blobs that a group lacks cross its link again")
	forgottenCity     = newExcuse("guarantee 8: a province that has lost its data is synced without what only a city needs")
	provinceUnheard   = newExcuse("guarantee 8: after a restore, a city is synced at its fallback parent before its province has answered")
	lossUnnoticed     = newExcuse("guarantee 8: a report does not know yet that a fault has removed a tag")
	frozenSynced      = newExcuse("guarantee 8: a frozen site is synced, although a tag waits for the thaw")
	newMachineAhead   = newExcuse("guarantee 9: a frozen agent that has lost its data puts an image that had not arrived yet")
	gapUnnoticed      = newExcuse("guarantee 9: a soak counts the time until headquarters notices that the canary is unreachable")
	freezeBypassed    = newExcuse("guarantee 9: a city that follows its fallback parent misses its province's freeze or thaw")
	runningWiped      = newExcuse("guarantee 11: a running image need not return after a fault has removed it")
	lostImageKept     = newExcuse("guarantee 11: subscribe.keep counts an image that has just left the registry")
)

// The model can't tell right from wrong in these cases.
var (
	reportOverlaps    = newExcuse("model: a report is older than the last change of a tag")
	trimmedTag        = newExcuse("model: which ordinary tags subscribe.keep leaves out is checked only at the end")
	lowerKeep         = newExcuse("model: a removal is right only by an earlier, lower subscribe.keep")
	uncertainOrder    = newExcuse("model: an image counts as newer, since the order of two images is not certain")
	uncertainRelease  = newExcuse("model: a city keeps a promoted or pinned image that it may no longer need")
	keptAsExpired     = newExcuse("model: a city keeps the other tags of an image that it also shows by an expired tag")
	expiredTag        = newExcuse("model: a site need not get a tag that has expired, or that its retention has deleted")
	demandChanges     = newExcuse("model: it is not known whether a changed subscription has reached a site")
	tombstoneStays    = newExcuse("model: a group keeps the tombstones of a repository that it has dropped")
	undoUnchecked     = newExcuse("model: the hold for an undo is not checked with keep, short holds or a dropped repository")
	registryCompletes = newExcuse("model: after a wipe or a collection, the registry itself refuses incomplete images")
)

// The generator leaves these out or delays them. DESIGN.md lists what it never draws.
var (
	lockMissed    = newExcuse("left out: an action still waits for its locks at the end")
	noImage       = newExcuse("left out: an action finds no image that it can use")
	noRivals      = newExcuse("left out: rival pushes need two registries")
	lastCopy      = newExcuse("left out: a wipe or a collection at the last copy of an image, which nobody could restore")
	clientPushes  = newExcuse("left out: a collection during a client's push, which would break that push")
	masterAvoided = newExcuse("delayed: a client avoids a master that is behind, unless the load balancer sends a new image there")
	dropDelayed   = newExcuse("delayed: a city drops a repository only when headquarters has its images back")
	lossDelayed   = newExcuse("delayed: a loss of data waits until the pushes at its site are published")
)
