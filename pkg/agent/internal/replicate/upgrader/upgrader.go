// Package upgrader is the agent's part in upgrades through the tree. It fetches the build that headquarters has
// promoted, restarts the agent when it is this member's turn, runs the trial, and goes back after a rollback.
// internal/upgrade/DESIGN.md has the model.
//
// Each round compares the record with the state on the disk, and takes at most one step. So the agent may crash at
// any time.
package upgrader

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/config"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

const (
	// busyInterval is the time between two rounds while the site switches, or waits for that.
	busyInterval = time.Second
	// idleInterval is the time between two rounds otherwise. The record does not wait for it, but a new key does.
	idleInterval = 10 * time.Second
)

// Deps are the dependencies of an Upgrader.
type Deps struct {
	Config  *config.Config
	Env     *env.Env
	Machine *upgrade.Machine
	Dir     *upgrade.Dir
	// Version is the version that runs.
	Version string

	Node    *member.Member
	Content *source.Server
	// Room returns how many more bytes may be written to the data directory.
	Room func() int64
	// Identify asks the agent at an address who it is.
	Identify func(ctx context.Context, address string) (*treev1.IdentifyResponse, error)

	// Changed is notified when the report has changed.
	Changed wait.Notifier
	Logger  *slog.Logger
}

// Upgrader keeps the version of this site equal to the one that headquarters wants.
type Upgrader struct {
	Deps
	report atomic.Pointer[treev1.Upgrade]
	// finalProblem is why the final version could not be started again. It is usually nil.
	finalProblem atomic.Pointer[sentence.Sentence]

	// Only Run uses the remaining fields.

	keys    upgrade.Keys
	keysErr error
	// builds has the parsed manifests of the last round, by digest.
	builds map[string]loadedBuild
	// refusal is the last failure of a step, which is repeated only after a pause.
	refusal refusal
	// checked is the digest of the build whose program has accepted the configuration.
	checked string
	trial   trialProgress
	// parentAnsweredAt is when the parent last answered this member itself, or zero.
	parentAnsweredAt time.Time
	// returningSince is when the site began to wait for its turn to go back, or zero.
	returningSince time.Time
	// isRestarting is set once the launcher was asked to choose again. No further step is taken then.
	isRestarting bool
}

// New returns an Upgrader. It starts nothing.
func New(deps Deps) *Upgrader {
	u := &Upgrader{Deps: deps}
	u.readKeys()
	u.setReport(&treev1.Upgrade{})
	return u
}

// Report returns this site's part in upgrades. It returns nil if the site takes none. u may be nil.
func (u *Upgrader) Report() *treev1.Upgrade {
	if u == nil {
		return nil
	}
	return u.report.Load()
}

// LastFailure returns the last build that was taken back, or nil. u may be nil.
func (u *Upgrader) LastFailure() *upgrade.Failure {
	if u == nil {
		return nil
	}
	return u.Dir.State().Failure
}

// Run takes the steps of upgrades until ctx ends.
func (u *Upgrader) Run(ctx context.Context) {
	changed, stop := u.Node.Watch()
	defer stop()

	// An interrupted write may have left a file.
	u.prune()

	for !u.isRestarting {
		u.readKeys()
		order := u.currentOrder()
		report := u.step(ctx, order)
		report.Revision = order.revision
		u.setReport(report)

		if !u.waitForRound(ctx, changed, order, report.GetState()) {
			return
		}
	}
}

// waitForRound waits until the next round is due, or the order has changed. It returns false when ctx ends.
func (u *Upgrader) waitForRound(ctx context.Context, changed <-chan struct{}, last order, state treev1.Upgrade_State) bool {
	interval := idleInterval
	switch state {
	case treev1.Upgrade_STATE_UNSPECIFIED, treev1.Upgrade_STATE_WAITING, treev1.Upgrade_STATE_TRIAL,
		treev1.Upgrade_STATE_RETURNING:
		interval = busyInterval
	}

	due := time.NewTimer(interval)
	defer due.Stop()
	for u.currentOrder() == last {
		select {
		case <-ctx.Done():
			return false
		case <-due.C:
			return true
		case <-changed:
		}
	}
	return ctx.Err() == nil
}

// step takes the next step, if one is possible, and returns where the site stands.
func (u *Upgrader) step(ctx context.Context, order order) *treev1.Upgrade {
	state := u.Dir.State()
	if state.Candidate != nil && state.Candidate.Digest == u.Machine.Running {
		return u.stepAsCandidate(ctx, order, state.Candidate)
	}

	if report := u.resolveDoubt(ctx, state.Failure); report != nil {
		return report
	}
	switch {
	case u.keysErr != nil:
		return &treev1.Upgrade{State: treev1.Upgrade_STATE_OFF, Reason: whyOff(u.keysErr)}
	case order.distrust != "":
		return &treev1.Upgrade{Reason: sentence.New("upgrade-distrusts", "it does not follow the record: %s", sentence.Quote(order.distrust))}
	case !order.isKnown:
		return &treev1.Upgrade{}
	}
	return u.stepAsFloor(ctx, order)
}

// readKeys reads the installed keys again, and checks that the final version could still start with them.
func (u *Upgrader) readKeys() {
	u.keys, u.keysErr = u.Machine.Keys()
	if u.keysErr == nil {
		u.keysErr = upgrade.CheckVersion(u.Machine.PackageVersion)
	}

	var problem *sentence.Sentence
	state := u.Dir.State()
	if state.Floor(u.Machine.PackageVersion) != u.Machine.PackageVersion {
		if err := state.Final.VerifySignature(u.Machine.Platform, u.keys); err != nil {
			problem = sentence.New("final-unverified", "version %s is final, and will not start again: %s",
				state.Final.Version, sentence.Quote(err.Error()))
		}
	}
	if previous := u.finalProblem.Swap(problem); !proto.Equal(previous, problem) {
		u.Changed.Set()
	}
}

func whyOff(err error) *sentence.Sentence {
	if errors.Is(err, upgrade.ErrNoKey) {
		return sentence.New("upgrade-no-key", "it has no key in %s", upgrade.KeysFile)
	}
	return sentence.New("upgrade-off", "it can take no upgrade: %s", sentence.Quote(err.Error()))
}

// setReport completes a report with the facts about the machine, and publishes it.
func (u *Upgrader) setReport(report *treev1.Upgrade) {
	report.Platform = u.Machine.Platform
	if u.Version != u.Machine.PackageVersion {
		report.PackageVersion = u.Machine.PackageVersion
	}
	for _, id := range u.keys.IDs() {
		report.Keys = append(report.Keys, uint32(id))
	}

	// Most sites have no key, and their reports should cost nothing.
	if errors.Is(u.keysErr, upgrade.ErrNoKey) && u.Machine.Running == "" {
		report = nil
	}

	previous := u.report.Swap(report)
	if proto.Equal(previous, report) {
		return
	}
	u.Changed.Set()

	isNewState := previous.GetState() != report.GetState() || previous.GetDigest() != report.GetDigest()
	if isNewState && report.GetDigest() != "" {
		u.Logger.Info("upgrade", "version", report.GetVersion(), "state", upgrade.StateName(report.GetState()),
			"reason", report.GetReason().GetText())
	}
}

// restart lets the launcher choose again.
func (u *Upgrader) restart() {
	u.isRestarting = true
	u.Machine.Restart()
}

func (u *Upgrader) prune() {
	if err := u.Dir.Prune(); err != nil {
		u.Logger.Warn("an unused version of fanout was not removed", "error", err)
	}
}

// reportOf returns a report about an installed build. reason may be nil.
func reportOf(state treev1.Upgrade_State, build *upgrade.Installed, reason *sentence.Sentence) *treev1.Upgrade {
	return &treev1.Upgrade{State: state, Digest: build.Digest, Version: build.Version, Reason: reason}
}
