package catalog

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// When headquarters is restored from a backup, its groups may have newer records and settings than the backup. In a
// recovery, headquarters collects these from the groups and "takes them back" into its catalog. It publishes nothing
// while the recovery is pending, that is, until the restore is finished. This file has the changes of a recovery.
//
// A record that is taken back comes with a decision: the epoch and the revision in which its image was chosen. If a
// person must choose among several images, the tag is "undecided". Each of these "candidates" is stored as a layer of
// the record (an entry of Record.Releases), with a special rollout ID. A layer with an empty rollout ID is a staged
// push. internal/rules/recovery/DESIGN.md has the model.

// maxRecoveryBytes is the maximum size of a catalogv1.Recovery.
const maxRecoveryBytes = 256 << 10

// Recovery returns the group's state concerning a restore of headquarters, or nil if it stores none.
func (s *Snapshot) Recovery() *catalogv1.Recovery { return s.recovery }

// setRecovery replaces the group's Recovery, if it still equals set.Expect.
func (m *Machine) setRecovery(set *catalogv1.SetRecovery) *Refusal {
	size := proto.Size(set.GetRecovery())
	switch {
	case m.level < feature.Recovery:
		return refuse(ErrUnknown, "a member of this group is too old to store a recovery: upgrade its agent")
	case !proto.Equal(set.GetExpect(), m.recovery):
		return refuse(ErrConflict, "the state of the restore has changed since it was read")
	case size > maxRecoveryBytes:
		return refuse(ErrInvalid, "a recovery of %d bytes, at most %d are kept", size, maxRecoveryBytes)
	}

	m.recovery = proto.CloneOf(set.GetRecovery())
	m.enterOwnRange() // The succession may have grown.
	return nil
}

// restoreAccess replaces the settings in the access table with restored ones, except for the people, the
// budgets and the authority. Unlike other changes of the table, it does not mark the changed settings as new. Each
// setting keeps its entry in Access.Origins, which shows how old the setting is.
func (m *Machine) restoreAccess(request *catalogv1.RestoreAccess, actor string) *Refusal {
	switch {
	case m.level < feature.Recovery:
		return refuse(ErrUnknown, "a member of this group is too old to store a recovery: upgrade its agent")
	case !m.isHeadquarters:
		return refuse(ErrNotHeadquarters, "settings are applied at headquarters only")
	case request.GetAccess() == nil:
		return refuse(ErrInvalid, "the settings to restore are missing")
	case request.Expect != 0 && request.Expect != m.access.GetVersion():
		return refuse(ErrConflict, "the settings have changed since they were read")
	}

	next := proto.CloneOf(request.Access)
	next.People = m.access.GetPeople()
	next.Budgets = m.access.GetBudgets()
	next.Authority = m.access.GetAuthority()

	next.Version = m.access.GetVersion() + 1
	next.Epoch = m.position.GetEpoch()
	next.ChangedBy = actor
	next.ChangedAt = m.now()
	next.Signature = nil

	if err := validateAccess(next); err != nil {
		return err
	}
	m.putAccess(next)
	return nil
}

// checkMayPublish refuses a change of records while headquarters does not serve its groups, because its restore
// is not finished, or because another headquarters has replaced it.
func (s *state) checkMayPublish() *Refusal {
	switch {
	case recovery.IsReplaced(s.recovery):
		return refuse(ErrNotHeadquarters, "the headquarters at %s has replaced this one: push there", s.recovery.Successor)
	case recovery.IsPending(s.recovery):
		return refuse(ErrNoEpoch, "the restore of headquarters is not finished: run 'fanoutctl restore --finish'")
	}
	return nil
}

// AwaitingPolicy returns the patterns of the repositories whose pushes wait, because a restore may have lost their policy.
func (s *Snapshot) AwaitingPolicy() []string {
	if s.hasLostVerifier(s.Level()) {
		return []string{"**"} // the pattern for all repositories
	}

	hasPolicy := func(repository string) bool { return s.policyFor(repository) != nil }
	return slices.DeleteFunc(slices.Clone(s.recovery.GetHeld()), hasPolicy)
}

// checkPolicyKnown refuses a push to a repository that may have lost its policy in a restore. That policy
// might have staged the push, which would otherwise reach all groups at once.
func (s *state) checkPolicyKnown(repository string) *Refusal {
	// Held has the patterns of the repositories whose policies may be lost.
	if s.policyFor(repository) != nil || !MatchPatterns(s.recovery.GetHeld(), nil /* exclude */, repository) {
		return nil
	}
	return refuse(ErrHeld, "%s may have lost its policy in the restore of headquarters: apply that policy, or run "+
		"'fanoutctl restore --finish --without-policies'", repository)
}

// takeBack replaces a restored record with a later one that the groups have returned. It returns the refs that
// changed.
func (m *Machine) takeBack(request *catalogv1.TakeBack) ([]Ref, *Refusal) {
	ref := RefOf(request.GetRecord())
	stored, _ := m.get(ref)
	if err := m.checkTakeBack(request, stored); err != nil {
		return nil, err
	}

	returned := proto.CloneOf(request.Record)
	returned.Origin = "" // No registry of this headquarters may treat the record as its own push.
	returned.Signature = nil

	e := m.newEdit(returned.PublishedBy)
	if m.level >= feature.RevisionRanges && returned.Revision > stored.GetRevision() {
		e.lostRecord = proto.CloneOf(returned)
	}
	if request.Undecided {
		return e.addCandidates(stored, returned, request.Decided)
	}

	if len(request.Reached) > 0 && m.level >= feature.RecoverWaves {
		return e.addReachedGroups(ref, request)
	}

	rec := returned
	restored := e.mutableRecord(ref)
	if restored != nil && request.KeepRollouts {
		// The restored record gives all groups the returned image already, so its rollouts stay.
		rec = withRolloutsOf(restored, returned)
	} else {
		// The restored rollouts end, and can no longer be rolled back.
		e.abortRollouts(restored)
		e.settleAll(restored)
	}
	if err := validateRecord(rec); err != nil {
		return nil, err
	}

	e.records[ref] = rec
	e.touched[ref] = true                  // The record gets a new revision even if it is unchanged.
	e.lostDigests = request.Record.History // These digests go into the record's history.
	e.recordPushDecision(stored, returned, request.Decided)
	e.recordDecision(ref, proto.CloneOf(request.Decided))
	return e.commit(ref), nil
}

// recordPushDecision gives the decision to the staged push in returned, unless stored has that image. Otherwise the
// push would count as made after the restore, and a rollout that replaces it would wait for its content, which may be lost.
func (e *edit) recordPushDecision(stored, returned *catalogv1.Record, decision *catalogv1.Decision) {
	i := layerIndex(returned, noRollout)
	if i < 0 || e.machine.level < feature.RecoverStagedPushes {
		return
	}

	digest := returned.Releases[i].Target.GetDigest()
	if !slices.Contains(servedDigests(stored), digest) {
		e.recordDecision(RefOf(returned), &catalogv1.Decision{Digest: digest, Epoch: decision.Epoch, Revision: decision.Revision})
	}
}

// checkTakeBack checks that a request is valid and may replace stored, the current record of its ref or nil.
func (m *Machine) checkTakeBack(request *catalogv1.TakeBack, stored *catalogv1.Record) *Refusal {
	if !m.isHeadquarters || m.recovery == nil || recovery.IsReplaced(m.recovery) {
		return refuse(ErrStale, "this is no restored headquarters")
	}
	// After the restore has finished, new pushes can change the record. So a group's late answer may then replace
	// it only if the request names the record's current revision.
	isFinished := !recovery.IsPending(m.recovery)
	if isFinished && stored != nil && request.GetExpect() != stored.Revision {
		return refuse(ErrConflict, "%s has a record, and the restore is finished", RefOf(stored))
	}
	if request.GetRecord() == nil || request.GetDecided() == nil {
		return refuse(ErrInvalid, "a record to take back is incomplete")
	}
	if err := validateRecord(request.Record); err != nil {
		return err
	}

	// At the newer feature levels, the leader checks for purged images, since the machine would refuse too many.
	// A purge does not apply while another tag has the image. But older groups return purges first, so the image looks
	// purged until that tag is back.
	if m.level >= feature.RecoverKeptImages {
		return nil
	}
	for _, image := range Content(request.Record) {
		if err := m.checkNotPurged(RefOf(request.Record), image.Descriptor.GetDigest()); err != nil {
			return err
		}
	}
	return nil
}

// addReachedGroups names further groups in the layer of a restored rollout. The rollout stays paused. It takes its
// progress from its layers, so these groups keep the image if it is resumed or aborted.
func (e *edit) addReachedGroups(ref Ref, request *catalogv1.TakeBack) ([]Ref, *Refusal) {
	rec := e.mutableRecord(ref)
	rollout := e.machine.activeRolloutOf(rec)
	if rollout == nil || isRollingBack(rollout) {
		return nil, refuse(ErrStale, "%s has no rollout that moves forward", ref)
	}

	layer := rec.Releases[layerIndex(rec, rollout.Id)]
	layer.Groups = sortedOnce(slices.Concat(layer.Groups, request.Reached))
	rec.Origin = ""
	if err := validateRecord(rec); err != nil {
		return nil, err
	}

	e.recordDecision(ref, proto.CloneOf(request.Decided))
	return e.commit(ref), nil
}

// addCandidates takes back a tag for which a person must choose among several images, the candidates.
//   - stored is the current record, or nil.
//   - returned is the record that the groups have returned. It has a layer for each candidate. These layers
//     replace the earlier candidates and the staged push in stored.
//   - decision names the change in which the candidates were chosen.
func (e *edit) addCandidates(stored, returned *catalogv1.Record, decision *catalogv1.Decision) ([]Ref, *Refusal) {
	ref := RefOf(returned)
	rec := e.mutableRecord(ref)
	if rec == nil {
		// A new record starts as a deleted tag, so that only the layers of the candidates have images.
		rec = copyRecord(returned)
		rec.Deleted = true
		rec.Releases = nil
	}

	e.abortRollouts(rec)
	e.settleAll(rec)
	expireOnlyBase(stored, rec) // The candidates must not inherit an expiry.

	isReplaced := func(l *layer) bool { return l.Rollout == noRollout || recovery.IsCandidate(l) }
	rec.Releases = slices.DeleteFunc(rec.Releases, isReplaced)
	rec.Releases = append(rec.Releases, returned.Releases...)
	rec.Origin = ""
	if err := validateRecord(rec); err != nil {
		return nil, err
	}

	e.noteLostPromotion(rec, stored, returned)
	e.recordCandidateDecisions(stored, returned, decision)
	e.records[ref] = rec
	e.touched[ref] = true
	e.lostDigests = returned.History
	return e.commit(ref), nil
}

// recordCandidateDecisions gives the decision to each candidate in returned. An image that stored has already keeps
// its own decision, unless that is older.
func (e *edit) recordCandidateDecisions(stored, returned *catalogv1.Record, decision *catalogv1.Decision) {
	ref := RefOf(returned)
	history := e.machine.recoveryHistory()
	for _, candidate := range returned.Releases {
		digest := candidate.Target.GetDigest()
		isStored := stored != nil && slices.Contains(servedDigests(stored), digest)
		if isStored && history.Compare(history.DecisionFor(stored, digest), decision) >= 0 {
			continue
		}
		e.recordDecision(ref, &catalogv1.Decision{Digest: digest, Epoch: decision.Epoch, Revision: decision.Revision})
	}
}

// Undecided returns the records for which a person must choose an image after a restore, ordered by ref.
func (s *Snapshot) Undecided() (records []*catalogv1.Record) {
	// The index "whole" is sorted by rollout ID, and the IDs of all candidates share a prefix.
	s.records.whole.Ascend(wholeRecord{rollout: recovery.CandidatePrefix}, func(w wholeRecord) bool {
		if !strings.HasPrefix(w.rollout, recovery.CandidatePrefix) {
			return false
		}
		// A later rollout decides the tag, unless it ends without success.
		if recovery.IsUndecided(w.rec) || s.lastRolloutGaveUp(w.rec) {
			records = append(records, w.rec)
		}
		return true
	})

	slices.SortFunc(records, func(a, b *catalogv1.Record) int { return RefOf(a).Compare(RefOf(b)) })
	return records
}

// lastRolloutGaveUp reports whether the last rollout of a record has ended without success.
func (s *Snapshot) lastRolloutGaveUp(rec *catalogv1.Record) bool {
	r := s.rollout(recovery.LastRollout(rec).GetRollout())
	return r != nil && Ended(r) && r.Phase != RolloutSucceeded
}

// withRolloutsOf merges a later record into a restored record that keeps its own target and its rollouts. It
// modifies and returns restored, which gets the staged push and the referrers of later.
func withRolloutsOf(restored, later *catalogv1.Record) *catalogv1.Record {
	restored.Releases = slices.DeleteFunc(restored.Releases, func(l *layer) bool { return l.Rollout == noRollout })
	for _, l := range restored.Releases {
		if !later.Deleted && sameTarget(l.Target, later.Target) {
			l.Referrers = uniteDescriptors(l.Referrers, later.Referrers)
		}
	}

	restored.Releases = append(restored.Releases, later.Releases...)
	restored.Origin = ""
	restored.PushedAt = later.PushedAt
	return restored
}

// abortRollouts aborts the running rollouts of a restored record, because the groups have a later record.
func (e *edit) abortRollouts(rec *catalogv1.Record) {
	for _, l := range rec.GetReleases() {
		if r := e.readRollout(l.Rollout); r != nil && !Ended(r) {
			r = e.reviseRollout(r.Id)
			e.endRollout(r, RolloutAborted, storedtext.New("restored-later-record",
				"headquarters was restored, and the groups had a later record of %s", RefOf(rec)))
			e.addStopStep(r, catalogv1.RolloutStep_KIND_ABORTED, storedtext.Of(r))
		}
	}
}
