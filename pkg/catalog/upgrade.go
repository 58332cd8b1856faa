package catalog

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/upgraderef"
	"github.com/fanout-io/fanout/internal/text/storedtext"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// An upgrade of fanout itself is a rollout of one special ref: see internal/upgrade/DESIGN.md. This file has the
// rules in which it differs from other rollouts.
//
// An upgrade is "open" until it is rolled back or final. It becomes final when its rollout settles, which makes its
// build the base of the record. Machines can't go back after that, so only its age or a person settles it.

// upgradeRef is the ref whose record says which build each group runs.
var upgradeRef = Ref{upgraderef.Repository, upgraderef.Tag}

// isUpgrade reports whether the rules of this file apply to a rollout.
func (s *state) isUpgrade(r *catalogv1.Rollout) bool {
	return s.groupLevel >= feature.Upgrades && upgraderef.InRollout(r)
}

// isUpgradeRef reports whether the rules of this file apply to a ref.
func (m *Machine) isUpgradeRef(ref Ref) bool { return m.level >= feature.Upgrades && ref == upgradeRef }

// isOpenUpgrade reports whether a rollout is an upgrade that is neither rolled back nor final. A rollout that only
// brings the final build to more groups is not open.
func (s *state) isOpenUpgrade(r *catalogv1.Rollout) bool {
	if !s.isUpgrade(r) || r.Settled {
		return false
	}
	rec, _ := s.get(upgradeRef)
	return TagDigest(rec) != buildOf(r)
}

// buildOf returns the digest of an upgrade's build.
func buildOf(r *catalogv1.Rollout) string { return itemOf(r, upgradeRef).GetTarget().GetDigest() }

// openUpgrades returns the rollouts of the open upgrade, oldest first. There are several if its build was promoted
// again for groups that were left out.
func (s *state) openUpgrades() (open []*catalogv1.Rollout) {
	rec, _ := s.get(upgradeRef)
	for _, l := range rec.GetReleases() {
		if r := s.rollout(l.Rollout); r != nil && s.isOpenUpgrade(r) {
			open = append(open, r)
		}
	}
	return open
}

// isUpgradeDue reports whether the open upgrade becomes final by its age.
func (s *state) isUpgradeDue(now time.Time) bool {
	open := s.openUpgrades()
	if len(open) == 0 {
		return false
	}
	last := open[len(open)-1]
	return last.Phase == RolloutSucceeded && isUnsettledAndEndedBy(last, now.Add(-upgraderef.FinalAfter))
}

// refuseUpgradeChange refuses a push to upgradeRef, and its deletion. Either would reach all groups at once.
func (m *Machine) refuseUpgradeChange(ref Ref) *Refusal {
	if !m.isUpgradeRef(ref) {
		return nil
	}
	return refuse(ErrInvalid, "%s says which version of fanout the groups run, and only a rollout changes it: "+
		"push a build as %s:VERSION, and promote that", ref, upgraderef.Repository)
}

// refuseUpgrade refuses an upgrade that could not be carried out, or not be taken back.
func (m *Machine) refuseUpgrade(given *catalogv1.Rollout) *Refusal {
	if !m.isUpgrade(given) {
		return nil
	}
	if len(given.Items)+len(given.Unchanged) > 1 {
		return refuse(ErrInvalid, "an upgrade of fanout must be promoted by itself, without other refs")
	}

	// Headquarters must stay able to roll back until all other groups have the new version.
	waves := given.Plan.Waves
	lastGroups := waves[len(waves)-1].Groups
	if len(lastGroups) != 1 || grouppath.Parent(lastGroups[0]) != "" {
		return refuse(ErrInvalid, "an upgrade of fanout needs a plan in which headquarters is alone in the last wave: "+
			"write one as in docs/upgrade.md, and name it with --plan")
	}
	if !given.Plan.AllGroups {
		return refuse(ErrInvalid, "an upgrade of fanout needs a plan with all groups, since headquarters comes last: "+
			"add the others to a wave, and use 'fanoutctl rollout skip' to leave one out")
	}

	// A machine keeps only one version to which it can go back.
	open := m.openUpgrades()
	if len(open) == 0 {
		return nil
	}
	last := open[len(open)-1]
	rec, _ := m.get(upgradeRef)
	isRepetition := Ended(last) && buildOf(last) == buildOf(given) && hasRoomForUnsettled(rec)
	switch {
	case isRepetition:
		return nil
	case last.Phase == RolloutSucceeded:
		return refuse(ErrUnderRollout, "the upgrade of rollout %[1]s is not final yet: run 'fanoutctl rollout finalize %[1]s' "+
			"or 'fanoutctl rollout rollback %[1]s' first", last.Id)
	}
	return refuse(ErrUnderRollout, "the upgrade of rollout %[1]s is %[2]s: run 'fanoutctl rollout rollback %[1]s --wait' first",
		last.Id, last.Phase)
}

// steerFinalize applies an operator's command to make an upgrade final.
func (a *advancer) steerFinalize() *Refusal {
	rollout := a.rollout
	switch {
	case !a.machine.isUpgrade(rollout):
		return refuse(ErrInvalid, "rollout %s is no upgrade of fanout, and needs no finalizing", rollout.Id)
	case rollout.Phase != RolloutSucceeded:
		return refuse(ErrInvalid, "rollout %s is %s: only an upgrade that has succeeded can be made final", rollout.Id, rollout.Phase)
	case !a.machine.isOpenUpgrade(rollout):
		return refuse(ErrUnchanged, "the upgrade of rollout %s is final", rollout.Id)
	}

	open := a.machine.openUpgrades()
	if last := open[len(open)-1]; last.Phase != RolloutSucceeded {
		return refuse(ErrInvalid, "rollout %s repeats this upgrade, and is %s: it must succeed first", last.Id, last.Phase)
	}
	for _, r := range open {
		a.settle(r.Id)
	}
	return nil
}

// refuseFinalUpgrade refuses the rollback of an upgrade that is final.
func (s *state) refuseFinalUpgrade(r *catalogv1.Rollout) *Refusal {
	if !s.isFinalUpgrade(r) {
		return nil
	}
	return refuse(ErrInvalid, "rollout %s can't be rolled back: %s", r.Id, upgradeIsFinal)
}

const upgradeIsFinal = "its upgrade is final, and no site starts an older version any more: promote a newer build"

func (s *state) isFinalUpgrade(r *catalogv1.Rollout) bool {
	hasReleased := r.Phase != RolloutRolledBack && slices.ContainsFunc(r.Groups, wasReleasedTo)
	return hasReleased && s.isUpgrade(r) && !s.isOpenUpgrade(r)
}

// listRolledBackBuilds makes the record of upgrades list the builds that were rolled back, and have not become final
// since. A site that was offline learns from that what has become of the build that it runs. The parameters are as
// for setDecisions.
func (e *edit) listRolledBackBuilds(stored, rec *catalogv1.Record, rolledBack []string) {
	if !e.machine.isUpgradeRef(RefOf(rec)) {
		return
	}

	isFinal := func(build *catalogv1.Decision) bool { return build.Digest == TagDigest(rec) }
	withdrawn := slices.DeleteFunc(e.withdrawnImages(stored, rolledBack), isFinal)
	if len(withdrawn) > 0 || rec.Lifecycle != nil {
		rec.Lifecycle = proto.CloneOf(cmp.Or(rec.Lifecycle, &catalogv1.Lifecycle{}))
		rec.Lifecycle.Withdrawn = withdrawn
	}
}

// noteFinal adds the step that says that an upgrade has become final by its age.
func (e *edit) noteFinal(id string) {
	r := e.mutableRollout(id)
	if e.machine.isUpgrade(r) && r.Phase == RolloutSucceeded {
		e.addPlainStep(r, fanoutActor, catalogv1.RolloutStep_KIND_FINALIZED, storedtext.New("upgrade-final", "the upgrade is final"))
	}
}

// isUpgradedLate reports whether a group that was offline in its wave is being upgraded now. The new version may be the
// reason if it does not finish. So its wave's deadline applies, and the rollout waits before its next wave and its end.
func isUpgradedLate(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	movesForward := !Ended(r) && !isRollingBack(r)
	return movesForward && upgraderef.InRollout(r) && g.GetPhase() == GroupRunning && g.GetWave() < r.GetWave()
}

// groupsUpgradedLate returns the groups for which isUpgradedLate is true.
func (a *advancer) groupsUpgradedLate() (late []*catalogv1.RolloutGroup) {
	if !a.machine.isUpgrade(a.rollout) {
		return nil
	}
	for _, g := range a.rollout.Groups {
		if isUpgradedLate(a.rollout, g) {
			late = append(late, g)
		}
	}
	return late
}

// failOverdueLateGroups is failOverdue for the groups that are upgraded after their wave.
func (a *advancer) failOverdueLateGroups() (failedAny bool) {
	for _, g := range a.groupsUpgradedLate() {
		limit := a.rollout.Plan.Waves[g.Wave].Deadline.AsDuration()
		if limit > 0 && g.Waited.AsDuration() >= limit {
			a.failGroup(g, storedtext.Colon(a.overdueReason(g, limit), storedtext.Of(g)))
			failedAny = true
		}
	}
	return failedAny
}

// withdrawForRetry takes an upgrade away from a group that a person retries. A machine repeats a build that has failed
// only after it has seen that it should not run it.
func (a *advancer) withdrawForRetry(group *catalogv1.RolloutGroup) {
	if !a.machine.isUpgrade(a.rollout) {
		return
	}
	if l := a.layerOf(a.rollout, a.rollout.Items[0]); l != nil {
		l.Groups = without(l.Groups, []string{group.Group})
	}
}
