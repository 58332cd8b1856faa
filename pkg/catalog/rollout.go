package catalog

import (
	"cmp"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A rollout is one promotion in progress. It moves some refs, its "items", to new images. Its plan divides the
// groups into waves, which get these images one after another. Only headquarters stores rollouts.
//
// A rollout works by changing records. A record has a "base", which is its own image, and a stack of "layers"
// (Record.Releases). Each layer has an image and names some groups. A group serves the image of the top layer
// that names it, or else the base. For example, app/web:live has the base v1, and a rollout adds a layer with
// v2. When that layer names hq/gd, hq/gd serves v2, while all other groups still serve v1.
//
// A rollout "controls" its refs until it ends, or until a later rollout "covers" a ref by putting a layer
// above.
//
// This file has the constants of rollouts and the functions that read them. Three commands change a rollout:
// see rollout_start.go, rollout_steer.go and rollout_observe.go. After each of them, the machine advances the
// rollout as far as it can: see rollout_advance.go. "The model of rollouts" in DESIGN.md has an overview.

// These are the phases of a rollout.
const (
	RolloutPending          = "pending"
	RolloutStaging          = "staging"
	RolloutRunning          = "running"
	RolloutSoaking          = "soaking"
	RolloutAwaitingApproval = "awaiting-approval"
	RolloutAwaitingWindow   = "awaiting-window"
	RolloutPaused           = "paused"
	RolloutSucceeded        = "succeeded"
	RolloutFailed           = "failed"
	RolloutAborted          = "aborted"
	RolloutRollingBack      = "rolling-back"
	RolloutRolledBack       = "rolled-back"
)

// These are the phases of a wave.
const (
	WavePending          = "pending"
	WaveAwaitingWindow   = "awaiting-window"
	WaveAwaitingApproval = "awaiting-approval"
	WaveChecking         = "checking"
	WaveRunning          = "running"
	WaveSoaking          = "soaking"
	WaveSucceeded        = "succeeded"
	WaveFailed           = "failed"
	WaveSkipped          = "skipped"
)

// These are the phases of a group in a rollout. The usual order is pending (its wave has not opened), staging
// (it waits for the content), staged (it has the content), running (its tags are moving) and succeeded. The
// rollout does not wait for a group in the phase offline.
const (
	GroupPending     = "pending"
	GroupStaging     = "staging"
	GroupStaged      = "staged"
	GroupRunning     = "running"
	GroupSucceeded   = "succeeded"
	GroupFailed      = "failed"
	GroupSkipped     = "skipped"
	GroupOffline     = "offline"
	GroupRollingBack = "rolling-back"
	GroupRolledBack  = "rolled-back"
)

// These are the states in which the leader of headquarters can observe a group: see catalogv1.ObservedGroup.
const (
	ObservedStaged    = "staged"
	ObservedDelivered = "delivered"
	ObservedPending   = "pending"
	ObservedFailed    = "failed"
	ObservedOffline   = "offline"
	ObservedFrozen    = "frozen"
)

// These are the results of a gate.
const (
	GateWaiting = "waiting"
	GatePassed  = "passed"
	GateFailed  = "failed"
)

// These are the values of a wave's on_failure and on_offline.
const (
	OnFailurePause    = "pause"
	OnFailureAbort    = "abort"
	OnFailureRollback = "rollback"
	OnOfflineWait     = "wait"
	OnOfflineSkip     = "skip"
	OnOfflineFail     = "fail"
)

const (
	// maxActive is the maximum number of rollouts that run at the same time.
	maxActive = 256
	// maxEnded is the maximum number of ended rollouts that can still be rolled back: see limitEnded.
	maxEnded = 100
	// maxSteps is the maximum number of steps in the history of a rollout.
	maxSteps = 200
	// maxReceipts is the maximum number of sites in one group for which a rollout stores a receipt. A receipt
	// confirms that a site has got the rollout's images, or has returned to its earlier ones.
	maxReceipts = 256
)

func lessRollout(a, b *catalogv1.Rollout) bool { return a.Id < b.Id }

// Ended reports whether a rollout has ended. It may still be rolled back.
func Ended(r *catalogv1.Rollout) bool {
	switch r.GetPhase() {
	case RolloutSucceeded, RolloutFailed, RolloutAborted, RolloutRolledBack:
		return true
	}
	return false
}

// rollout returns the rollout with an ID, or nil if it is archived or does not exist.
func (s *state) rollout(id string) *catalogv1.Rollout {
	r, _ := s.rollouts.Get(&catalogv1.Rollout{Id: id})
	return r
}

// Rollout returns the rollout with an ID, or nil if it is archived or does not exist. See also
// [Snapshot.FindRollout].
func (s *Snapshot) Rollout(id string) *catalogv1.Rollout { return s.rollout(id) }

// Rollouts returns the running rollouts and the last ended ones, ordered by their start.
func (s *Snapshot) Rollouts() []*catalogv1.Rollout {
	out := s.rollouts.Items()
	slices.SortStableFunc(out, func(a, b *catalogv1.Rollout) int {
		return cmp.Or(a.Started.AsTime().Compare(b.Started.AsTime()), strings.Compare(a.Id, b.Id))
	})
	return out
}

// ActiveRollout returns the rollout that controls a ref, or nil if there is none. A rollout still controls its
// refs while it is being rolled back.
func (s *Snapshot) ActiveRollout(ref Ref) *catalogv1.Rollout { return s.activeRolloutAt(ref) }

func (s *state) activeRolloutAt(ref Ref) *catalogv1.Rollout {
	rec, _ := s.get(ref)
	return s.activeRolloutOf(rec)
}

// Changes reports whether promoting an item would change anything. It would in these cases:
//
//   - The ref has no record, or a running rollout controls it.
//   - A group of the plan serves another image.
//   - The plan is for all groups, and the groups that join later would get another image.
//   - The item adds referrers to the image.
func (s *Snapshot) Changes(plan *catalogv1.Plan, item *catalogv1.RolloutItem) bool {
	rec, _ := s.get(itemRef(item))
	if rec == nil || s.activeRolloutOf(rec) != nil {
		return true
	}

	for _, w := range plan.GetWaves() {
		for _, g := range w.GetGroups() {
			if servedDigest(rec, g) != item.GetTarget().GetDigest() {
				return true
			}
		}
	}
	if plan.GetAllGroups() && s.digestForNewGroups(rec) != item.GetTarget().GetDigest() {
		return true
	}

	// All groups of the plan have the image, so only new referrers are a change.
	for _, c := range Content(rec) {
		if sameTarget(c.Descriptor, item.GetTarget()) {
			return len(uniteDescriptors(c.Referrers, item.GetReferrers())) > len(c.Referrers)
		}
	}
	return true
}

// digestForNewGroups returns the image that a record gives to the groups that join later. That is the image of the
// latest rollout that is meant for all groups and still accepts new groups (TakesIn), or else the base.
func (s *state) digestForNewGroups(rec *catalogv1.Record) string {
	for _, l := range slices.Backward(rec.GetReleases()) {
		r := s.rollout(l.Rollout)
		if s.groupRules().isForAllGroups(s, r) && TakesIn(r) {
			return l.Target.GetDigest()
		}
	}
	return TagDigest(rec)
}

// activeRolloutOf returns the running rollout that controls a record, or nil if there is none. A running
// rollout has a layer in the record of each of its refs, even before it reaches a group. But it does not
// control a ref that a later rollout covers.
func (s *state) activeRolloutOf(rec *catalogv1.Record) *catalogv1.Rollout {
	for _, l := range rec.GetReleases() {
		r := s.rollout(l.Rollout)
		if r != nil && !Ended(r) && !s.isCovered(itemOf(r, RefOf(rec))) {
			return r
		}
	}
	return nil
}

// itemOf returns the item of a rollout for a ref, or nil if it has none.
func itemOf(r *catalogv1.Rollout, ref Ref) *catalogv1.RolloutItem {
	for _, it := range r.GetItems() {
		if itemRef(it) == ref {
			return it
		}
	}
	return nil
}

// groupOf returns the state of a group in a rollout, or nil if the rollout's plan does not have the group.
func groupOf(r *catalogv1.Rollout, path string) *catalogv1.RolloutGroup {
	for _, g := range r.GetGroups() {
		if g.Group == path {
			return g
		}
	}
	return nil
}

func hasGroup(r *catalogv1.Rollout, path string) bool { return groupOf(r, path) != nil }

// publisherPrefix begins Record.PublishedBy if a rollout has changed the record. The ID of the rollout
// follows.
const publisherPrefix = "rollout/"

// RolloutPublisher returns the publisher of the records that a rollout changes.
func RolloutPublisher(id string) string { return publisherPrefix + id }

// RolloutOfPublisher returns the ID of the rollout that a record's publisher names, or "" if it names none.
func RolloutOfPublisher(publisher string) string {
	if id, ok := strings.CutPrefix(publisher, publisherPrefix); ok {
		return id
	}
	return ""
}
