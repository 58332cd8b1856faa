package upgrader

import (
	"context"
	"crypto/ed25519"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/upgrade"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// This file has the steps of a site that runs its floor: its package, or a build that is final.

const (
	// refusalPause is the time after which a step that has failed is repeated.
	refusalPause = time.Minute
	// checkTimeout limits the time in which a new program must check the configuration.
	checkTimeout = time.Minute
)

// refusal is a step that has failed for a reason that may pass, such as a full disk.
type refusal struct {
	// revision is that of the record. A retry raises it, and so ends the pause.
	revision uint64
	at       time.Time
	reason   *sentence.Sentence
}

// stepAsFloor stages the next build, and switches to it when that is allowed.
func (u *Upgrader) stepAsFloor(ctx context.Context, o order) *treev1.Upgrade {
	build, err := u.target(ctx, o)
	report := &treev1.Upgrade{Digest: build.digest, Version: build.version()}
	set := func(state treev1.Upgrade_State, reason *sentence.Sentence) *treev1.Upgrade {
		report.State = state
		report.Reason = reason
		return report
	}
	if err != nil {
		return set(treev1.Upgrade_STATE_FETCHING, cannotFetch(err))
	}

	u.forgetAllBut(build.digest, o)
	switch {
	case build.digest == "":
		return set(treev1.Upgrade_STATE_IDLE, nil /* reason */)
	case build.invalid != nil:
		return set(treev1.Upgrade_STATE_REFUSED, refusedBecause(build.invalid))
	case build.digest != o.final && u.isOtherProgramOfSameVersion(build):
		reason := sentence.New("upgrade-same-version", "the site runs another program as version %s, so the build needs a higher one", u.Version)
		return set(treev1.Upgrade_STATE_REFUSED, refused(reason))
	case !upgrade.IsNewer(build.Version, u.Version):
		u.renewFinalSignature(build)
		return set(treev1.Upgrade_STATE_CURRENT, u.whyNotNeeded(build))
	}

	program, err := build.ProgramFor(u.Machine.Platform, u.keys)
	if err != nil {
		return set(treev1.Upgrade_STATE_REFUSED, refusedBecause(err))
	}
	if failure := u.Dir.State().Failure; failure != nil && failure.Digest == build.digest && !failure.Cleared {
		return set(treev1.Upgrade_STATE_TAKEN_BACK, upgrade.Describe(failure))
	}

	if last := u.refusal; last.revision == o.revision && time.Since(last.at) < refusalPause {
		return set(treev1.Upgrade_STATE_REFUSED, last.reason)
	}

	installed := &upgrade.Installed{Digest: build.digest, Version: build.Version, Program: program, Signed: build.Signed}
	report = u.advance(ctx, o, installed)
	if report.GetState() == treev1.Upgrade_STATE_REFUSED {
		u.refusal = refusal{revision: o.revision, at: time.Now(), reason: report.GetReason()}
	}
	return report
}

// isOtherProgramOfSameVersion reports whether a build was made again without a new version, for example with a fixed
// Go. The site would never start it, so it must not count as installed.
func (u *Upgrader) isOtherProgramOfSameVersion(build loadedBuild) bool {
	if upgrade.IsNewer(build.Version, u.Version) || upgrade.IsNewer(u.Version, build.Version) {
		return false
	}
	program, hasProgram := build.Programs[u.Machine.Platform]
	running := u.Content.Local.Programs.Floor()
	return hasProgram && running.Size > 0 && running != program
}

// advance takes the next step towards a verified build.
func (u *Upgrader) advance(ctx context.Context, o order, build *upgrade.Installed) *treev1.Upgrade {
	if u.Dir.State().Candidate == nil {
		if report := u.stage(ctx, o, build); report != nil {
			return report
		}
	}
	if build.Digest != o.assigned {
		return reportOf(treev1.Upgrade_STATE_STAGED, build, nil /* reason */)
	}
	if o.isFrozen {
		return reportOf(treev1.Upgrade_STATE_STAGED, build, sentence.New("upgrade-frozen", "its group is frozen"))
	}

	// A program runs for the first time only now, so that no wave is ahead of its canary.
	if u.checked != build.Digest {
		if report := u.checkProgram(ctx, build); report != nil {
			return report
		}
		u.checked = build.Digest
	}

	state := u.Dir.State()
	report := u.switchInTurn(ctx, o, build)
	report.Repeats = state.Candidate.Trials > 0 && state.Failure != nil && state.Failure.Digest == build.Digest
	return report
}

// checkProgram verifies the staged file, and lets it check the configuration. It returns nil if all is well.
func (u *Upgrader) checkProgram(ctx context.Context, build *upgrade.Installed) *treev1.Upgrade {
	if err := u.Dir.Verify(build, u.Machine.Platform, u.keys); err != nil {
		// The next round fetches the file again.
		u.dropCandidate()
		return reportOf(treev1.Upgrade_STATE_FETCHING, build, cannotFetch(err))
	}

	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	if err := u.Machine.CheckProgram(ctx, u.Dir.Path(build.Program), build.Version); err != nil {
		reason := sentence.New("upgrade-check-fails", "its program fails its check here: %s", sentence.Quote(err.Error()))
		return reportOf(treev1.Upgrade_STATE_REFUSED, build, refused(reason))
	}
	return nil
}

// switchInTurn begins the trial of a staged build if this member may stop now.
func (u *Upgrader) switchInTurn(ctx context.Context, o order, build *upgrade.Installed) *treev1.Upgrade {
	if !u.Node.HasUpgradeTurn() {
		return reportOf(treev1.Upgrade_STATE_WAITING, build, waitsForTurn)
	}
	// Without its parent, the group would miss a rollback, and the trial could not test the link.
	if !u.Config.Headquarters() && u.Node.Roster().Parent == "" {
		return reportOf(treev1.Upgrade_STATE_WAITING, build, sentence.New("upgrade-waits-for-link", "it waits for the link to its parent"))
	}

	if err := u.backUpHeadquarters(); err != nil {
		reason := sentence.New("upgrade-no-backup", "the backup before the upgrade has failed: %s", sentence.Quote(err.Error()))
		return reportOf(treev1.Upgrade_STATE_REFUSED, build, refused(reason))
	}
	checks := u.passedChecks(ctx)

	// These steps take time, in which another member may have failed.
	if !u.Node.HasUpgradeTurn() || u.currentOrder() != o || ctx.Err() != nil {
		return reportOf(treev1.Upgrade_STATE_WAITING, build, waitsForTurn)
	}

	err := u.Dir.Update(func(s *upgrade.State) {
		s.Candidate = &upgrade.Candidate{
			Installed: *build,
			Phase:     upgrade.Trial,
			Trials:    s.Candidate.Trials + 1,
			Strikes:   s.Candidate.Strikes,
			Rollout:   o.rollout,
			Checks:    checks,
			Level:     feature.Latest,
		}
	})
	if err != nil {
		return reportOf(treev1.Upgrade_STATE_REFUSED, build, cannotStore(err))
	}
	u.restart()
	return reportOf(treev1.Upgrade_STATE_TRIAL, build, nil /* reason */)
}

var waitsForTurn = sentence.New("upgrade-waits-for-turn",
	"it waits until all other members are ready and take upgrades, and it is its turn")

// forgetAllBut removes the candidate unless it is the given build. It also allows a failed build again if the group
// no longer has it from the same rollout.
func (u *Upgrader) forgetAllBut(digest string, o order) {
	state := u.Dir.State()
	if candidate := state.Candidate; candidate != nil {
		isWanted := candidate.Digest == digest && upgrade.IsNewer(candidate.Version, u.Version)
		if !isWanted {
			u.dropCandidate()
		}
	}

	failure := state.Failure
	if failure == nil || failure.Cleared {
		return
	}
	// The release of a rollout disappears when the upgrade becomes final, which is no reason to try again.
	isNewRollout := o.rollout != "" && o.rollout != failure.Rollout
	isRetried := o.latestRollout == failure.Rollout && o.rollout != failure.Rollout
	if failure.Digest != o.assigned || isNewRollout || isRetried {
		u.update(func(s *upgrade.State) {
			s.Failure.Cleared = true
			if s.Candidate != nil {
				s.Candidate.Trials = 0
				s.Candidate.Strikes = 0
			}
		})
		u.checked = ""
	}
}

func (u *Upgrader) dropCandidate() {
	u.checked = ""
	if err := u.Dir.Leave(func(s *upgrade.State) { s.Candidate = nil }); err != nil {
		u.Logger.Warn("an unused version of fanout was not removed", "error", err)
	}
	u.prune()
}

// update changes the state. A failure is only logged, since the next round repeats the step.
func (u *Upgrader) update(change func(*upgrade.State)) (isStored bool) {
	err := u.Dir.Update(change)
	if err != nil {
		u.Logger.Warn("the state of the upgrade was not stored", "error", err)
	}
	return err == nil
}

// renewFinalSignature adds the signatures of a build that has the final program, if they let another installed key
// verify it. So the key that has first signed that program can be removed.
func (u *Upgrader) renewFinalSignature(build loadedBuild) {
	final := u.Dir.State().Final
	if final == nil {
		return
	}

	renewed := *final
	renewed.Signed = final.Signed.With(build.Signed)
	gainsKey := slices.ContainsFunc(u.keys, func(key ed25519.PublicKey) bool {
		only := upgrade.Keys{key}
		return final.VerifySignature(u.Machine.Platform, only) != nil && renewed.VerifySignature(u.Machine.Platform, only) == nil
	})
	if gainsKey {
		u.update(func(s *upgrade.State) { s.Final = &renewed })
	}
}

// whyNotNeeded returns why the site does not start a build that is older than its own, or nil for its own version.
func (u *Upgrader) whyNotNeeded(build loadedBuild) *sentence.Sentence {
	if !upgrade.IsNewer(u.Version, build.Version) {
		return nil
	}
	return refused(sentence.New("upgrade-older", "it is older than version %s, which the site runs", u.Version))
}

func refused(reason *sentence.Sentence) *sentence.Sentence {
	return sentence.New("upgrade-refused", "it refuses the build: %s", reason)
}

func refusedBecause(err error) *sentence.Sentence { return refused(sentence.Quote(err.Error())) }

func cannotFetch(err error) *sentence.Sentence {
	return sentence.New("upgrade-cannot-fetch", "it tries again to fetch the build: %s", sentence.Quote(err.Error()))
}

func cannotStore(err error) *sentence.Sentence {
	return sentence.New("upgrade-cannot-store", "it can't store the build: %s", sentence.Quote(err.Error()))
}
