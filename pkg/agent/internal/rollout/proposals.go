package rollout

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// An observation is what the controller has found out about a rollout: the state of each group, the result of
// a check, and the time that has elapsed. Each proposed observation is an entry in the raft log. This file
// decides which observations are worth an entry.
//
// A soak is the time for which a wave waits after its release. Soaks, deadlines and the timeouts of checks advance
// only by the elapsed time that observations carry. Time that was not proposed yet is lost when the leader changes.
// So the elapsed time is proposed at regular steps even if nothing else has changed. For example, a soak of one hour
// advances in steps of six seconds.

const (
	// reasonInterval is the minimum time between two proposals in which only the reasons of groups have
	// changed.
	reasonInterval = 5 * time.Second
	// checkStep is the step at which the elapsed time is proposed while a rollout waits for a check.
	checkStep = 10 * time.Second
	// soakParts is the number of steps into which a soak is divided, within the bounds of soakStep.
	soakParts = 600
	// deadlineParts is the number of steps into which a deadline is divided, within the bounds of deadlineStep.
	deadlineParts = 100
)

// soakStep and deadlineStep bound the length of a step. That is how much of a soak or of a deadline can be
// lost when the leader changes.
var (
	soakStep     = stepBounds{time.Second, 30 * time.Second}
	deadlineStep = stepBounds{time.Second, 10 * time.Minute}
)

type stepBounds struct{ lower, upper time.Duration }

func (b stepBounds) clamp(d time.Duration) time.Duration { return min(max(d, b.lower), b.upper) }

// proposalKind is how much of an observation must be proposed to the catalog.
type proposalKind int

const (
	// proposeNothing means that the observation is dropped.
	proposeNothing proposalKind = iota
	// proposeElapsed means that only the elapsed time and the state of the window are proposed.
	proposeElapsed
	// proposeAll means that the full observation is proposed.
	proposeAll
)

// neededProposal compares an observation with the last one that was proposed, and returns how much of it to
// propose.
func (p *progress) neededProposal(
	o *observer, r *catalogv1.Rollout, observation *catalogv1.ObserveRollout,
) proposalKind {
	if p.hasNewJoins(observation) {
		return proposeAll
	}

	if catalog.Ended(r) {
		// To settle is to make the result of the rollout final, which only an observation brings about.
		if p.hasNewsForEnded(r, observation) || o.snap.SettleDue(r, o.believed) {
			return proposeAll
		}
		return proposeNothing
	}

	if p.hasNewsForRunning(r, observation, o.monotonic) {
		return proposeAll
	}

	clocksAreStopped := r.GetPhase() == catalog.RolloutPaused && o.snap.Level() >= feature.ContinuousChecks
	if clocksAreStopped {
		return proposeNothing
	}
	isCheckRunning := p.cancelAttempt != nil
	return proposalForElapsed(r, observation.GetElapsed().AsDuration(), isCheckRunning)
}

// hasNewJoins reports whether an observation lists groups that have joined, and that list was not proposed yet.
func (p *progress) hasNewJoins(observation *catalogv1.ObserveRollout) bool {
	isSameJoin := func(a, b *catalogv1.JoinedGroup) bool { return proto.Equal(a, b) }
	joined := observation.GetJoined()
	return len(joined) > 0 && !slices.EqualFunc(p.lastFull.joined, joined, isSameJoin)
}

// hasNewsForEnded reports whether an observation of an ended rollout was not proposed yet, and changes a group.
func (p *progress) hasNewsForEnded(r *catalogv1.Rollout, observation *catalogv1.ObserveRollout) bool {
	statesChanged, _ := compareObservations(p.lastFull.groups, observation.GetGroups())
	isNew := statesChanged || p.lastFull.version != r.GetVersion()
	return isNew && changesEndedRollout(r, observation)
}

// hasNewsForRunning reports whether more than time has changed for a running rollout since the last full
// proposal.
func (p *progress) hasNewsForRunning(r *catalogv1.Rollout, observation *catalogv1.ObserveRollout, now time.Time) bool {
	last := p.lastFull
	statesChanged, reasonsChanged := compareObservations(last.groups, observation.GetGroups())
	// Moved is the version of the rollout in which a group was last released, rolled back or retried.
	hasMoved := func(g *catalogv1.RolloutGroup) bool { return g.GetMoved() > last.version }

	switch {
	case p.proposedAt.IsZero():
		return true // This is the first observation in this term of leadership.
	case r.GetVersion() != r.GetObserved():
		return true // The rollout has changed since the catalog applied the last observation.
	case slices.ContainsFunc(r.GetGroups(), hasMoved), statesChanged:
		return true
	case observation.GetCheck() != nil:
		return true // An attempt of a check has a result.
	case reasonsChanged && now.Sub(last.at) >= reasonInterval:
		return true
	case observation.GetWindowOpen() != last.windowOpen:
		return true // The window, which is the hours in which a wave may move tags, has opened or closed.
	case observation.GetWindowOpen() && r.GetWave() != last.wave:
		return true // The open window is that of another wave.
	}
	return false
}

// changesEndedRollout reports whether an observation matters to a rollout that has ended. It does if the release now
// runs differently in a group, or if a group has finished what it was doing.
func changesEndedRollout(r *catalogv1.Rollout, observation *catalogv1.ObserveRollout) bool {
	for i, g := range r.GetGroups() {
		observed := observation.GetGroups()[i]
		if !isSameRunningState(g.GetRunning(), observed.GetRunning()) {
			return true
		}
		if isGroupUnfinished(r, g) && finishesGroup(g, observed) {
			return true
		}
	}
	return false
}

// finishesGroup reports whether an observation completes what a group was doing when its rollout ended.
func finishesGroup(g *catalogv1.RolloutGroup, observed *catalogv1.ObservedGroup) bool {
	if observed.GetState() == catalog.ObservedDelivered {
		return true
	}
	isMoving := g.GetPhase() == catalog.GroupRunning || g.GetPhase() == catalog.GroupRollingBack
	stuckStates := []string{catalog.ObservedFailed, catalog.ObservedOffline, catalog.ObservedFrozen}
	return isMoving && slices.Contains(stuckStates, observed.GetState())
}

// compareObservations reports whether the states differ between two observations of the same groups, and
// whether the reasons do. A group that has confirmed its health at the end of its soak counts as a changed
// state.
func compareObservations(before, after []*catalogv1.ObservedGroup) (statesChanged, reasonsChanged bool) {
	if len(before) != len(after) {
		return true, true
	}

	for i := range after {
		old := before[i]
		current := after[i]
		sameState := old.GetState() == current.GetState() && old.GetPartlyOffline() == current.GetPartlyOffline()
		sameTags := sameState && slices.Equal(old.GetSites(), current.GetSites())
		sameHealth := old.GetContact() == current.GetContact() &&
			isSameRunningState(old.GetRunning(), current.GetRunning())
		if !sameTags || !sameHealth || current.GetConfirmed() {
			statesChanged = true
		}
		if old.GetReason() != current.GetReason() || !proto.Equal(old.GetRunning(), current.GetRunning()) {
			reasonsChanged = true
		}
	}
	return statesChanged, reasonsChanged
}

// isSameRunningState reports whether two reports of how a release runs in a group's clusters have the same
// state, and equally many entries in WithoutTag. Other details, such as their reasons, may differ.
func isSameRunningState(a, b *catalogv1.Running) bool {
	return a.GetState() == b.GetState() && len(a.GetWithoutTag()) == len(b.GetWithoutTag())
}

// proposalForElapsed returns how much of an observation to propose if only time has passed since the last
// proposal. The full observation is needed when a deadline, a soak or the timeout of a check is over. Before
// that, the elapsed time is proposed once it has reached one step.
//
// The last attempt of a check may run beyond the check's timeout. The proposal then waits for that attempt, which
// ends soon. The attempt's result becomes the reason that people read.
func proposalForElapsed(r *catalogv1.Rollout, elapsed time.Duration, isCheckRunning bool) proposalKind {
	// No wave ends while a deadline counts, so soaks and checks matter only without one.
	if timeLeft, step, hasDeadline := nextDeadline(r); hasDeadline {
		return proposalForTimer(elapsed, timeLeft, step)
	}

	isHalted := r.GetPhase() == catalog.RolloutPaused || r.GetPhase() == catalog.RolloutRollingBack
	if isHalted || int(r.GetWave()) >= len(r.GetWaves()) {
		return proposeNothing
	}

	wave := r.GetWaves()[r.GetWave()]
	if wave.GetPhase() == catalog.WaveSoaking && !running.SoakIsStopped(r) {
		soak := r.GetPlan().GetWaves()[r.GetWave()].GetSoak().AsDuration()
		timeLeft := soak - wave.GetSoaked().AsDuration()
		return proposalForTimer(elapsed, timeLeft, soakStep.clamp(soak/soakParts))
	}

	// The checks during a wave need no steps, since each of their attempts is proposed with the elapsed time.
	due := dueChecks(r)
	if len(due) == 0 || due[0].key.during {
		return proposeNothing
	}
	timeLeft := due[0].check.GetTimeout().AsDuration() - due[0].gate.GetWaited().AsDuration()
	if isCheckRunning && elapsed >= timeLeft {
		return proposeNothing // Wait for the last attempt.
	}
	return proposalForTimer(elapsed, timeLeft, checkStep)
}

// proposalForTimer returns how much to propose for a deadline, a soak or a timeout that has timeLeft according to
// the catalog, and advances by step.
func proposalForTimer(elapsed, timeLeft, step time.Duration) proposalKind {
	switch {
	case elapsed >= timeLeft:
		return proposeAll
	case elapsed >= step:
		return proposeElapsed
	}
	return proposeNothing
}

// nextDeadline returns the time that is left until the earliest deadline of a group, according to the catalog,
// and the step at which to propose the elapsed time. found is false if no deadline is running.
func nextDeadline(r *catalogv1.Rollout) (left, step time.Duration, found bool) {
	for _, g := range r.GetGroups() {
		limit := r.GetPlan().GetWaves()[g.GetWave()].GetDeadline().AsDuration()
		if limit <= 0 || !catalog.DeadlineCounts(r, g) {
			continue
		}

		groupLeft := limit - g.GetWaited().AsDuration()
		groupStep := deadlineStep.clamp(limit / deadlineParts)
		if !found || groupLeft < left {
			left = groupLeft
		}
		if !found || groupStep < step {
			step = groupStep
		}
		found = true
	}
	return left, step, found
}
