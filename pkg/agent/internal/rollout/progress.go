package rollout

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Each proposed observation is an entry in the raft log. This file decides which observations are worth that.
//
// Soaks, deadlines and the timeouts of checks advance only by the elapsed time that observations carry. Time that was
// not proposed yet is lost when the leader changes, so the elapsed time is proposed at regular steps even if nothing
// else has changed.

const (
	// reasonInterval is the minimum time between two proposals in which only the reasons of groups have
	// changed.
	reasonInterval = 5 * time.Second
	// checkStep is how often the time that a check has waited is proposed. For a soak it is a 600th of its time, within
	// soakStep, and for a deadline a 100th, within deadlineStep.
	checkStep     = 10 * time.Second
	soakParts     = 600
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

// proposalKind says what of an observation must be proposed.
type proposalKind int

const (
	proposeNothing proposalKind = iota
	proposeElapsed
	proposeAll // the whole observation
)

func (p *progress) neededProposal(o *observer, r *catalogv1.Rollout, observation *catalogv1.ObserveRollout) proposalKind {
	if len(observation.GetJoined()) > 0 && !slices.EqualFunc(p.joined, observation.GetJoined(),
		func(a, b *catalogv1.JoinedGroup) bool { return proto.Equal(a, b) }) {
		return proposeAll
	}
	statesChanged, reasonsChanged := compareObservations(p.groups, observation.GetGroups())
	if catalog.Ended(r) {
		finished := false
		for i, g := range r.GetGroups() {
			observed := observation.GetGroups()[i]
			runsDifferently := !isSameRunningState(g.GetRunning(), observed.GetRunning())
			finished = finished || runsDifferently || isGroupUnfinished(r, g) && finishesGroup(g, observed)
		}
		if o.snap.SettleDue(r, o.believed) || finished && (statesChanged || p.version != r.GetVersion()) {
			return proposeAll
		}
		return proposeNothing
	}
	moved := slices.ContainsFunc(r.GetGroups(),
		func(g *catalogv1.RolloutGroup) bool { return g.GetMoved() > p.version })
	switch {
	case p.proposedAt.IsZero(), r.GetVersion() != r.GetObserved(), moved, statesChanged, observation.GetCheck() != nil,
		reasonsChanged && o.monotonic.Sub(p.fullProposedAt) >= reasonInterval,
		observation.GetWindowOpen() != p.windowOpen, observation.GetWindowOpen() && p.wave != r.GetWave():
		return proposeAll
	}
	return proposalForElapsed(r, observation.GetElapsed().AsDuration(), p.cancelAttempt != nil)
}

// finishesGroup reports whether an observation completes what a group was doing when its rollout ended.
func finishesGroup(g *catalogv1.RolloutGroup, observed *catalogv1.ObservedGroup) bool {
	if observed.GetState() == catalog.ObservedDelivered {
		return true
	}
	isMoving := g.GetPhase() == catalog.GroupRunning || g.GetPhase() == catalog.GroupRollingBack
	return isMoving && slices.Contains([]string{catalog.ObservedFailed, catalog.ObservedOffline,
		catalog.ObservedFrozen}, observed.GetState())
}

// compareObservations reports whether the states differ between two observations of the same groups, and
// whether the reasons do. A group that has confirmed its health at the end of its soak counts as a changed
// state.
func compareObservations(before, now []*catalogv1.ObservedGroup) (statesChanged, reasonsChanged bool) {
	if len(before) != len(now) {
		return true, true
	}

	for i := range now {
		old := before[i]
		current := now[i]
		sameTags := old.GetState() == current.GetState() && slices.Equal(old.GetSites(), current.GetSites())
		sameHealth := old.GetContact() == current.GetContact() && isSameRunningState(old.GetRunning(), current.GetRunning())
		statesChanged = statesChanged || !sameTags || !sameHealth || current.GetConfirmed()
		reasonsChanged = reasonsChanged || old.GetReason() != current.GetReason() || !proto.Equal(old.GetRunning(), current.GetRunning())
	}
	return statesChanged, reasonsChanged
}

// isSameRunningState reports whether two reports of how a release runs differ at most in details, such as
// their reasons.
func isSameRunningState(a, b *catalogv1.Running) bool {
	return a.GetState() == b.GetState() && len(a.GetWithoutTag()) == len(b.GetWithoutTag())
}

// proposalForElapsed returns how much of an observation to propose if only time has passed since the last
// proposal. The full observation is needed when a deadline, a soak or the timeout of a check is over. Before
// that, the elapsed time is proposed once it has reached one step.
//
// The last attempt of a check may run beyond the check's timeout. The proposal then waits for it, because it
// ends soon and its result becomes the reason that people read.
func proposalForElapsed(r *catalogv1.Rollout, elapsed time.Duration, isCheckRunning bool) proposalKind {
	left, step, hasDeadline := nextDeadline(r)
	awaitsAttempt := false // for the attempt of a check
	if !hasDeadline {      // no wave ends while a deadline counts
		if r.GetPhase() == catalog.RolloutPaused || r.GetPhase() == catalog.RolloutRollingBack ||
			int(r.GetWave()) >= len(r.GetWaves()) {
			return proposeNothing
		}
		wave := r.GetWaves()[r.GetWave()]
		if wave.GetPhase() == catalog.WaveSoaking && !running.SoakIsStopped(r) {
			soak := r.GetPlan().GetWaves()[r.GetWave()].GetSoak().AsDuration()
			left, step = soak-wave.GetSoaked().AsDuration(), soakStep.clamp(soak/soakParts)
		} else if _, g, check := dueCheck(r); check != nil {
			left = check.GetTimeout().AsDuration() - g.GetWaited().AsDuration()
			step = checkStep
			awaitsAttempt = isCheckRunning
		} else {
			return proposeNothing
		}
	}
	switch {
	case elapsed >= left && !awaitsAttempt:
		return proposeAll
	case elapsed >= step && elapsed < left:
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
		l, s := limit-g.GetWaited().AsDuration(), deadlineStep.clamp(limit/deadlineParts)
		if !found {
			left = l
			step = s
			found = true
		}
		left = min(left, l)
		step = min(step, s)
	}
	return left, step, found
}
