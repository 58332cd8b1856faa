package upgrader

import (
	"context"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/upgrade"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// This file has the steps of a site that runs its candidate, and so can still go back.

// maxReturnWait is how long a member waits for its turn to go back. A rollback must also reach a group in which a
// member is away.
const maxReturnWait = 2 * time.Minute

// trialProgress is what a candidate has shown since its process started.
type trialProgress struct {
	// worksSince is when it first passed all checks, or zero.
	worksSince time.Time
	// hasAttached is true once it has been attached to the parent as its group's leader.
	hasAttached bool
	// detachedSince is since when it has led its group without attaching, although the parent answers. It may be zero.
	detachedSince time.Time
}

// stepAsCandidate runs the trial, goes back after a rollback, and notes when the upgrade is final.
func (u *Upgrader) stepAsCandidate(ctx context.Context, o order, candidate *upgrade.Candidate) *treev1.Upgrade {
	build := &candidate.Installed
	isFinal := u.isFinal(ctx, o, build)
	mustReturn := o.isKnown && o.assigned != build.Digest && !isFinal
	if mustReturn && !o.isFrozen {
		return u.returnInTurn(build)
	}
	u.returningSince = time.Time{}

	if candidate.Phase == upgrade.Trial {
		if report := u.runTrial(ctx, candidate); report != nil {
			return report
		}
	}

	if isFinal {
		return u.makeFinal(build)
	}
	if mustReturn {
		reason := sentence.New("upgrade-frozen-return", "it keeps version %s, since its group is frozen", build.Version)
		return reportOf(treev1.Upgrade_STATE_RUNNING, build, reason)
	}
	if u.failsToAttach(ctx) {
		return u.takeBack(build, upgrade.CheckParent, false /* hasWorked */)
	}

	// If headquarters has lost the candidate's rollout, it may promote another build. The machine has no room for
	// that, so it fetches it only when it has the release, and has gone back.
	if o.assigned == build.Digest && o.upcoming != "" && o.upcoming != build.Digest {
		return &treev1.Upgrade{State: treev1.Upgrade_STATE_STAGED, Digest: o.upcoming}
	}
	return reportOf(treev1.Upgrade_STATE_RUNNING, build, nil /* reason */)
}

// isFinal reports whether the site must no longer go back from its candidate. That is also so if the site was offline
// until a newer build became final, and its own was not rolled back before.
func (u *Upgrader) isFinal(ctx context.Context, o order, candidate *upgrade.Installed) bool {
	if o.final == candidate.Digest {
		return true
	}

	floor := u.Dir.State().Final
	hasFinalBuild := floor != nil && floor.Digest == o.final
	hasMissedUpgrade := o.final != "" && !hasFinalBuild
	if !hasMissedUpgrade || o.isRunningRolledBack || o.assigned == candidate.Digest {
		return false
	}
	final, _ := u.load(ctx, o, o.final) // A rollback must not depend on that manifest.
	return upgrade.IsNewer(final.version(), candidate.Version)
}

// runTrial checks the candidate. It returns nil once that has passed its trial.
func (u *Upgrader) runTrial(ctx context.Context, candidate *upgrade.Candidate) *treev1.Upgrade {
	build := &candidate.Installed
	failed := u.firstFailedCheck(ctx, candidate.Checks)
	if failed == "" && u.trial.worksSince.IsZero() {
		u.trial.worksSince = time.Now()
	}

	isOverdue := time.Since(u.Machine.Started) >= upgrade.TrialLimit
	switch {
	case failed != "" && isOverdue:
		return u.takeBack(build, failed, !u.trial.worksSince.IsZero())
	case failed != "":
		return reportOf(treev1.Upgrade_STATE_TRIAL, build,
			sentence.New("upgrade-trial-waits", "it is in its trial, and %s", upgrade.DescribeCheck(failed)))
	case time.Since(u.trial.worksSince) < upgrade.TrialTime:
		return reportOf(treev1.Upgrade_STATE_TRIAL, build, nil /* reason */)
	}

	if !u.update(func(s *upgrade.State) { s.Candidate.Phase = upgrade.Passed }) {
		return reportOf(treev1.Upgrade_STATE_TRIAL, build, nil /* reason */)
	}
	return nil
}

// failsToAttach reports whether this leader has been unable to attach for too long, although its parent answers.
func (u *Upgrader) failsToAttach(ctx context.Context) bool {
	if u.trial.hasAttached || u.Config.Headquarters() {
		return false
	}

	roster := u.Node.Roster()
	switch {
	case roster.IsRoot && roster.Parent != "":
		u.trial.hasAttached = true
		return false
	case !roster.IsRoot || !u.parentAnswers(ctx):
		u.trial.detachedSince = time.Time{}
		return false
	case u.trial.detachedSince.IsZero():
		u.trial.detachedSince = time.Now()
	}
	return time.Since(u.trial.detachedSince) >= upgrade.TrialLimit
}

// takeBack ends a candidate that has failed a check. hasWorked is true if it has passed that check before.
func (u *Upgrader) takeBack(build *upgrade.Installed, check upgrade.Check, hasWorked bool) *treev1.Upgrade {
	failure := upgrade.Failure{At: u.Env.Now(), Kind: upgrade.FailedCheck, Check: check, HasWorked: hasWorked}
	u.Logger.Error("this version has failed a check, and is taken back", "version", build.Version, "check", check)
	u.leave(func(s *upgrade.State) { s.TakeBack(failure) })
	return reportOf(treev1.Upgrade_STATE_TRIAL, build, nil /* reason */)
}

// returnInTurn goes back to the floor, since the group no longer has the candidate's release.
func (u *Upgrader) returnInTurn(build *upgrade.Installed) *treev1.Upgrade {
	if u.returningSince.IsZero() {
		u.returningSince = time.Now()
	}
	if u.Node.HasUpgradeTurn() || time.Since(u.returningSince) >= maxReturnWait {
		u.leave(func(s *upgrade.State) { s.Candidate.Phase = upgrade.Staged })
	}
	return reportOf(treev1.Upgrade_STATE_RETURNING, build, nil /* reason */)
}

// leave stops the candidate with a change of the state. After a failure, the next round tries again.
func (u *Upgrader) leave(change func(*upgrade.State)) {
	if err := u.Dir.Leave(change); err != nil {
		u.Logger.Warn("the state of the upgrade was not stored", "error", err)
		return
	}
	u.restart()
}

// makeFinal makes the candidate the floor. That lifts the limit of the feature level.
func (u *Upgrader) makeFinal(build *upgrade.Installed) *treev1.Upgrade {
	isStored := u.update(func(s *upgrade.State) { *s = upgrade.State{Final: build} })
	if !isStored {
		return reportOf(treev1.Upgrade_STATE_RUNNING, build, nil /* reason */)
	}
	u.prune()
	return reportOf(treev1.Upgrade_STATE_CURRENT, build, nil /* reason */)
}

// passedChecks returns the checks that the running version passes now.
func (u *Upgrader) passedChecks(ctx context.Context) []upgrade.Check {
	all := []upgrade.Check{upgrade.CheckGroup, upgrade.CheckParent, upgrade.CheckRegistry}
	return slices.DeleteFunc(all, func(check upgrade.Check) bool { return !u.passes(ctx, check) })
}

// firstFailedCheck returns the first of the checks that fails now, or "".
func (u *Upgrader) firstFailedCheck(ctx context.Context, checks []upgrade.Check) upgrade.Check {
	for _, check := range checks {
		if !u.passes(ctx, check) {
			return check
		}
	}
	return ""
}
