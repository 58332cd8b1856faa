package catalog

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// This file moves a rollout through its waves. Each wave passes these stages:
//
//  1. openWave waits for the gates before the wave, and for its window.
//  2. runWave gives the release to the wave's groups, and waits until they have the images.
//  3. soakWave waits until the groups have had the images for long enough.
//  4. closeWave waits for the gates after the wave.
//
// Each of these functions makes the transitions that are possible now, and reports whether it has changed
// anything. applyTransition calls the one for the current stage, and edit.advance repeats that until nothing
// changes. The file uses these terms:
//
//   - A rollout has a "layer" in the record of each of its refs: the new image, and the groups that should serve
//     it. A group "gets the release" when these layers name it. RolloutGroup.Attempts counts how often it did.
//   - A rollout "covers" a ref of an earlier rollout if it has put its layer above, and so controls that ref.
//   - A "baseline" is a measurement that a gate takes before the release, so that later checks can compare with it.
//   - A "canary" is a group that must test the release before its wave may end.
//   - A "step" is an entry in the rollout's history.
//   - A "settled" rollout is final, and can no longer be rolled back.

// fanoutActor is the actor of the steps that the machine takes by itself.
const fanoutActor = "fanout"

// These are the values of the parameter after, which chooses one of the two lists of gates that a wave has.
const (
	beforeWave = false
	afterWave  = true
)

// observation is what the leader of headquarters has observed of a rollout. The zero value stands for a
// command without an observation, such as an operator's.
type observation struct {
	// observedGroups contains the observed state of the groups, by path.
	observedGroups map[string]*catalogv1.ObservedGroup
	// seenVersion is the version of the rollout that the leader had when it observed the groups.
	seenVersion uint64
	// isWindowOpen is true if the leader has found a wave's window open.
	isWindowOpen bool
	// windowWave is the index of the wave that was current when the observation was applied.
	windowWave uint32
	// isByLeader is true if the command has an observation at all.
	isByLeader bool
}

// advancer changes one rollout as part of an edit. An operator's command uses an advancer with only edit and
// rollout. edit.advance also sets the other fields.
type advancer struct {
	*edit
	rollout *catalogv1.Rollout
	observation
	// releasedGroups contains the groups that the rollout's layers should name.
	releasedGroups map[string]bool
	// waitsFor maps the path of a group to the ID of another rollout that must reach that group first.
	waitsFor map[string]string
}

// advance applies transitions to a rollout until nothing changes any more. Then it writes the result into the
// rollout's layers, and updates the earlier rollouts whose refs it covers. rollout must be the edit's own
// copy.
func (e *edit) advance(rollout *catalogv1.Rollout, observed observation) {
	a := &advancer{
		edit:           e,
		rollout:        rollout,
		observation:    observed,
		releasedGroups: e.rules.reachedGroups(e, rollout),
		waitsFor:       e.rolloutsToWaitFor(rollout),
	}
	covered := e.coveredRefs(rollout)

	for a.applyTransition() {
		// Continue until no transition is possible.
	}
	e.rules.releaseToLateGroups(a)
	e.nameGroups(rollout, slices.Sorted(maps.Keys(a.releasedGroups)))
	e.wakeCovered(rollout, covered)

	// Clean up after a rollout that has ended. Otherwise derive its phase from its current wave.
	switch {
	case rollout.Phase == RolloutRolledBack:
		// removeLayers settles the rollout, so Settled shows whether an earlier call has handled the end of
		// the rollback.
		isFirstTime := !rollout.Settled
		e.removeLayers(rollout)
		if isFirstTime {
			e.afterRollback(rollout, covered)
		}
	case Ended(rollout):
		if len(a.releasedGroups) == 0 {
			rollout.Settled = true // There is nothing to roll back.
		}
		for _, it := range rollout.Items {
			if rec := e.mutableRecord(itemRef(it)); rec != nil {
				e.removeUselessLayers(rec)
			}
		}
		e.afterEnd(rollout, covered)
		e.resumePurgesAfterChoice(rollout)
	case rollout.Phase != RolloutPaused && rollout.Phase != RolloutRollingBack:
		rollout.Phase = a.phaseFromWave()
		a.explainWhyNoGroupStarts()
	}
}

// wakeCovered gives the running rollouts that top covers a new version, so that the leader observes them again. They
// wait in each group that top has not reached, so it does that only if these groups have changed.
func (e *edit) wakeCovered(top *catalogv1.Rollout, covered map[string][]string) {
	if len(covered) == 0 {
		return
	}
	// The machine still has top as it was before the whole command.
	before := e.machine.rollout(top.Id)
	if maps.Equal(Unreached(before), Unreached(top)) {
		return
	}

	for id := range covered {
		if !Ended(e.readRollout(id)) {
			e.reviseRollout(id)
		}
	}
}

// applyTransition applies the observations of the groups and one transition of the rollout. It reports whether
// anything has changed, so that another transition may be possible. Repeated calls terminate, since each
// transition either leads to a later phase or stops the rollout.
func (a *advancer) applyTransition() (anyChanged bool) {
	groupsChanged := a.observeGroups()
	switch {
	case a.rollout.Phase == RolloutRollingBack:
		return a.rules.rollBackGroups(a) || groupsChanged
	case a.rollout.Phase == RolloutPaused:
		return a.failOverdue() || groupsChanged
	case Ended(a.rollout):
		return groupsChanged
	case a.failOverdueLateGroups():
		return true
	case int(a.rollout.Wave) >= len(a.rollout.Waves):
		return a.finish() || groupsChanged
	}

	if a.failEarlierWave() {
		return true
	}

	wave := a.rollout.Waves[a.rollout.Wave]
	plan := a.rollout.Plan.Waves[a.rollout.Wave]
	if a.watchDuringGates(wave, plan) {
		return true
	}

	var changed bool
	switch {
	case wave.Opened == nil:
		changed = a.openWave(wave, plan)
	case wave.Phase == WaveRunning, wave.Phase == WaveAwaitingWindow, a.isMeasuringBaselines(wave, plan):
		// An open wave can await its window again, if that has closed meanwhile.
		changed = a.runWave(wave, plan)
	default:
		changed = a.soakWave(wave, plan)
	}
	return changed || groupsChanged
}

// finish ends a rollout whose waves have all closed, unless it must still wait for a deferred group.
func (a *advancer) finish() (changed bool) {
	if a.hasContinuousChecks() {
		if a.failEarlierWave() {
			return true
		}
		if len(a.groupsUpgradedLate()) > 0 || !a.releaseToDeferred() {
			return false
		}
	}

	for _, g := range a.rollout.Groups {
		// No group is left to start, so the rollout no longer waits for a doubted one.
		if g.Doubted {
			g.Awaited = false
		}
	}
	a.endRollout(a.rollout, RolloutSucceeded, nil /* reason */)
	a.addPlainStep(a.rollout, fanoutActor, catalogv1.RolloutStep_KIND_SUCCEEDED, storedtext.State(RolloutSucceeded))
	return true
}

// openWave opens a wave once the gates before it have passed, its window is open, and no earlier wave is in doubt.
// The gates that measure baselines, and the gates after those, are left to runWave.
func (a *advancer) openWave(wave *catalogv1.RolloutWave, plan *catalogv1.Wave) (changed bool) {
	gates := plan.Before[:a.firstBaselineGate(plan)]
	if passed, gatesChanged := a.passGates(wave, gates, beforeWave); !passed {
		return gatesChanged
	}
	if plan.Window != nil && !a.isInWindow() {
		return a.setWavePhase(wave, WaveAwaitingWindow)
	}
	if a.isInDoubt() || len(a.groupsUpgradedLate()) > 0 {
		return a.setWavePhase(wave, WavePending)
	}

	wave.Opened = a.now()
	wave.SoaksByGroup = plan.AwaitHealthy && a.machine.level >= feature.Workloads
	a.setWavePhase(wave, WaveRunning)
	for g := range a.groupsOf(a.rollout.Wave) {
		if g.Phase == GroupPending {
			a.setGroupPhase(g, GroupStaging)
		}
		g.Waited = nil // The group's deadline begins when its wave opens.
	}
	return true
}

// isInWindow reports whether the window of the current wave is open, or a person has decided to ignore it.
func (a *advancer) isInWindow() bool {
	if a.isWindowOpen && a.windowWave == a.rollout.Wave {
		return true
	}
	return a.hasException(PastWindow)
}

// wavePass is the state of one pass of runWave over the groups of the open wave.
type wavePass struct {
	// mayRelease is true if the wave has no window, or if its window is open.
	mayRelease bool
	// mayStart is the result of mayStartGroups.
	mayStart bool
	// hasBaselines is true if the wave's baselines are measured, or if it needs none.
	hasBaselines bool
	// runningGroups is the number of groups that count against the plan's MaxConcurrent.
	runningGroups int

	// mustWait is true if the wave can't end yet, because of an unfinished group or an awaited canary.
	mustWait bool
	// mustMeasure is true if a group could get the release but for the baselines, or if they are being measured.
	mustMeasure bool
	// releasedAny is true if a group has got the release, or was deferred, in this pass.
	releasedAny bool
}

// runWave releases to the groups of the open wave, as many at once as the plan allows, and waits for them.
// When no group is left to wait for, the wave begins its soak.
//
// Baselines are measured as soon as the first group can get the release, and not when the wave opens, since
// the content may take hours to arrive.
func (a *advancer) runWave(wave *catalogv1.RolloutWave, plan *catalogv1.Wave) (changed bool) {
	if a.failOverdue() {
		return true
	}
	if reason, over := a.tooManyFailures(a.rollout.Wave); over {
		return a.failWave(a.rollout.Wave, plan.OnFailure, reason)
	}

	awaitsCanaries := a.awaitCanaries()
	pass := &wavePass{
		mayRelease:    plan.Window == nil || a.isInWindow(),
		mayStart:      a.mayStartGroups(),
		hasBaselines:  a.hasMeasuredBaselines(wave, plan),
		runningGroups: a.countRunning(),
		mustWait:      awaitsCanaries,
		mustMeasure:   a.isMeasuringBaselines(wave, plan),
	}
	for group := range a.groupsOf(a.rollout.Wave) {
		switch {
		case group.Phase == GroupRunning:
			pass.mustWait = true
		case awaitsRelease(group):
			a.releaseIfReady(group, plan, pass)
		}
	}

	// The gates that measure baselines must also pass if no group is left to wait for.
	baselinesAreDue := pass.mustMeasure || !pass.mustWait
	switch {
	case pass.mustWait && !pass.mayRelease:
		a.forgetBaselines(wave, plan) // They would be stale when the window opens.
	case baselinesAreDue && !pass.hasBaselines:
		_, gatesChanged := a.passGates(wave, plan.Before, beforeWave)
		return gatesChanged
	}

	switch {
	case pass.mustWait:
		phaseChanged := a.rules.updateWindowPhase(a, wave, pass.mayRelease)
		return pass.releasedAny || phaseChanged
	case pass.releasedAny:
		return true // The next call can move the wave on.
	case plan.Soak.AsDuration() > 0:
		return a.setWavePhase(wave, WaveSoaking)
	}
	return a.closeWave(wave, plan)
}

// releaseIfReady gives the release to a group that awaits it, unless something prevents that. It notes the result
// in pass.
func (a *advancer) releaseIfReady(group *catalogv1.RolloutGroup, plan *catalogv1.Wave, pass *wavePass) {
	isAway := a.isAway(group)
	hasContent := group.Phase == GroupStaged
	canBeSkipped := isAway && plan.OnOffline == OnOfflineSkip
	canBeDeferred := canBeSkipped && a.hasContinuousChecks() && a.isFullyAway(group)

	if otherID := a.waitsFor[group.Group]; otherID != "" && !canBeDeferred {
		// Another rollout must reach the group first, and only then does the group's deadline begin.
		group.Waited = nil
		// Name that rollout as the reason, unless the group is still fetching its content anyway.
		if hasContent || isAway {
			a.setGroupState(group, group.Phase, waitsForRolloutReason(otherID))
			pass.mustWait = true
			return
		}
	}
	if group.Awaited {
		// The group is an absent canary. It gets the release only when it is back, so that windows, pauses
		// and baselines apply to it.
		return
	}

	isReady := hasContent || canBeSkipped
	switch {
	case !isReady, !pass.mayRelease:
		pass.mustWait = true
	case !pass.mayStart && !canBeDeferred:
		group.Waited = nil // The group is ready, so the wait must not count against its deadline.
		pass.mustWait = true
	case !pass.hasBaselines:
		pass.mustMeasure = true
		pass.mustWait = true
	case canBeSkipped:
		a.passOver(group, canBeDeferred)
		pass.releasedAny = true
	case pass.runningGroups >= int(plan.MaxConcurrent):
		pass.mustWait = true
	default:
		// The usual case: the group has the content, and gets the release now.
		a.addToRelease(group)
		a.setGroupState(group, GroupRunning, nil /* reason */)
		pass.runningGroups++
		pass.releasedAny = true
		pass.mustWait = true
	}
}

// wasReleasedTo reports whether a group has ever got the release, even if it was rolled back since.
func wasReleasedTo(g *catalogv1.RolloutGroup) bool { return g.GetAttempts() > 0 }

// awaitsRelease reports whether a group is in one of the phases before its release.
func awaitsRelease(g *catalogv1.RolloutGroup) bool {
	return g.Phase == GroupPending || g.Phase == GroupStaging || g.Phase == GroupStaged
}

// updateWindowPhase sets the phase of an open wave that still waits for groups, and reports whether the phase
// has changed. open is true if the wave's window is known to be open.
//
// If the window has closed and no group is running, the wave awaits its window again. Only an observation by
// the leader can show that the window has closed, so other commands then leave the phase as it is.
func (currentRules) updateWindowPhase(a *advancer, w *catalogv1.RolloutWave, open bool) (changed bool) {
	switch {
	case !open && !a.isByLeader:
		return false
	case !open && a.countRunning() == 0:
		return a.setWavePhase(w, WaveAwaitingWindow)
	}
	return a.setWavePhase(w, WaveRunning)
}

// waitsForRolloutReason returns the reason of a group that another rollout must reach first.
func waitsForRolloutReason(rolloutID string) *storedtext.Text {
	return storedtext.New("waits-for-taker", "waits for rollout %s, which took over a part of this one", rolloutID)
}

// soakWave waits until the open wave has soaked for long enough, and then closes it. It also handles a wave
// that waits at the gates after its soak.
func (a *advancer) soakWave(w *catalogv1.RolloutWave, plan *catalogv1.Wave) (changed bool) {
	if reason, over := a.tooManyFailures(a.rollout.Wave); over {
		return a.failWave(a.rollout.Wave, plan.OnFailure, reason)
	}
	if a.watchSoak(w, plan) {
		return true
	}

	isSoaked := w.Soaked.AsDuration() >= plan.Soak.AsDuration() && !running.SoakIsStopped(a.rollout)
	if w.Phase == WaveSoaking && !isSoaked {
		return false
	}
	return a.closeWave(w, plan)
}

// closeWave closes the open wave once the gates during and after it have passed, and moves to the next wave.
func (a *advancer) closeWave(w *catalogv1.RolloutWave, plan *catalogv1.Wave) (changed bool) {
	if !a.passDuringGates(w, plan) {
		return a.setWavePhase(w, WaveChecking)
	}
	if passed, gatesChanged := a.passGates(w, plan.After, afterWave); !passed {
		return gatesChanged
	}
	if running.SoakIsStopped(a.rollout) {
		return false // A group has stopped being healthy while the wave waited at a gate.
	}

	w.Closed = a.now()
	a.setWavePhase(w, WaveSucceeded)
	a.rollout.Wave++
	return true
}

// passGates goes through a list of the current wave's gates in order, and stops at the first gate that has not
// passed. If that gate has failed, the wave fails. Otherwise the wave enters the phase in which it waits for
// the gate.
//
// after is true if the list has the gates after the wave. passed is true if all gates have passed, and changed
// is true if the rollout has changed.
func (a *advancer) passGates(wave *catalogv1.RolloutWave, list []*catalogv1.Gate, after bool) (passed, changed bool) {
	for i, gate := range list {
		gateState := gateStateOf(wave, after, i)
		if gateState == nil {
			gateState = &catalogv1.RolloutGate{
				After:  after,
				Index:  uint32(i),
				Result: GateWaiting,
				At:     a.now(),
				Waited: durationpb.New(0),
			}
			a.passWithoutBaseline(gate, gateState)
			wave.Gates = append(wave.Gates, gateState)
			changed = true
		}

		switch gateState.Result {
		case GatePassed:
			continue
		case GateFailed:
			onFailure := a.rollout.Plan.Waves[a.rollout.Wave].OnFailure
			if onFailure == OnFailureRollback && a.measuresBaseline(gate) && len(a.releasedGroups) == 0 {
				// Abort instead: there is nothing to roll back, and a failed baseline says nothing about the
				// images.
				onFailure = OnFailureAbort
			}
			reason := aboutCurrentWave(a.rollout, gateReason(gate, gateState))
			return false, a.failWave(a.rollout.Wave, onFailure, reason)
		}

		// The gate is still waiting.
		phase := WaveAwaitingApproval
		if gate.GetCheck() != nil {
			phase = WaveChecking
		}
		return false, a.setWavePhase(wave, phase) || changed
	}
	return true, changed
}

// gateStateOf returns the state of a gate before or after a wave, given its index in the plan. It returns nil
// if the wave has not reached that gate.
func gateStateOf(w *catalogv1.RolloutWave, after bool, index int) *catalogv1.RolloutGate {
	for _, g := range w.Gates {
		if !g.During && g.After == after && int(g.Index) == index {
			return g
		}
	}
	return nil
}

// gateReason describes why a gate has failed. g is the state of the gate.
func gateReason(gate *catalogv1.Gate, g *catalogv1.RolloutGate) *storedtext.Text {
	c := gate.GetCheck()
	if c == nil {
		return withUserReason(storedtext.New("rejected-by", "rejected by %s", g.By), g.Detail)
	}

	// Each member has its own secrets and its own network, so the same check may pass at another one.
	reason := checkReason(c, g)
	if g.AskedBy == "" {
		return reason
	}
	return storedtext.New("check-asked-by", "%s (asked by %s)", reason, g.AskedBy)
}

// checkReason describes why a check has failed. g is the state of its gate.
func checkReason(c *catalogv1.Check, g *catalogv1.RolloutGate) *storedtext.Text {
	if Conditional(c) || g.During {
		return conditionReason(c, g)
	}
	return storedtext.New("check-no-answer", "check %s: no answer of 2xx within %s: %s",
		c.Url, c.Timeout.AsDuration(), storedtext.Quote(g.Detail))
}

// phaseFromWave returns the phase of a rollout that moves forward, which follows from the phase of its current
// wave.
func (a *advancer) phaseFromWave() string {
	if int(a.rollout.Wave) >= len(a.rollout.Waves) {
		return RolloutRunning
	}

	switch a.rollout.Waves[a.rollout.Wave].Phase {
	case WavePending:
		return RolloutPending
	case WaveAwaitingApproval:
		return RolloutAwaitingApproval
	case WaveAwaitingWindow:
		return RolloutAwaitingWindow
	case WaveSoaking:
		return RolloutSoaking
	case WaveRunning:
		awaitsContent := false
		for g := range a.groupsOf(a.rollout.Wave) {
			if g.Phase == GroupStaging || g.Phase == GroupPending {
				awaitsContent = true
			}
		}
		if awaitsContent && a.countRunning() == 0 {
			return RolloutStaging
		}
	}
	return RolloutRunning
}

// countRunning returns the number of groups in the open wave that were given the release, and have not
// delivered it yet.
func (a *advancer) countRunning() int {
	n := 0
	for g := range a.groupsOf(a.rollout.Wave) {
		if g.Phase == GroupRunning {
			n++
		}
	}
	return n
}

// addToRelease gives a group the release: at the end of edit.advance, the rollout's layers will name it.
func (a *advancer) addToRelease(g *catalogv1.RolloutGroup) {
	a.releasedGroups[g.Group] = true
	if !wasReleasedTo(g) && a.machine.level >= feature.Workloads {
		// The commit of this edit gives the changed records their revisions, starting with this one.
		g.ReleasedRevision = a.machine.position.Revision + 1
	}

	// A deferred group keeps the soak with which it has followed its wave: see keepUpWhileAway.
	if wasReleasedTo(g) || !a.hasContinuousChecks() {
		g.Soaked = nil
	}
	g.SoakRestarts = 0
	g.Attempts++
	g.Released = a.now()
	// Observations of earlier versions no longer apply to the group: see observationOf.
	g.Moved = a.rollout.Version

	a.renewDecisions(a.rollout)
	a.warnLeftOut(g)
}

// isAway reports whether a group was just observed to be offline or frozen.
func (a *advancer) isAway(g *catalogv1.RolloutGroup) bool {
	o := a.observationOf(g)
	return o.GetState() == ObservedOffline || o.GetState() == ObservedFrozen
}

// observationOf returns the observed state of a group. It returns nil if there is none, or if the observation
// is out of date because the group has since been released, rolled back or retried.
func (a *advancer) observationOf(g *catalogv1.RolloutGroup) *catalogv1.ObservedGroup {
	if g.Moved > a.seenVersion {
		return nil
	}
	return a.observedGroups[g.Group]
}

// setWavePhase moves a wave to a phase, and adds a step for that. It reports whether the phase has changed.
func (a *advancer) setWavePhase(w *catalogv1.RolloutWave, phase string) (changed bool) {
	if w.Phase == phase {
		return false
	}

	w.Phase = phase
	if phase == WaveSoaking {
		w.Soaked = durationpb.New(0)
	}
	a.addStep(a.rollout, &catalogv1.RolloutStep{
		Actor:     fanoutActor,
		Kind:      catalogv1.RolloutStep_KIND_WAVE,
		WavePhase: phase,
		What:      inWave(w, storedtext.State(phase)),
	})
	return true
}

// groupsOf yields the groups of a wave.
func (a *advancer) groupsOf(wave uint32) func(func(*catalogv1.RolloutGroup) bool) {
	return groupsOf(a.rollout, wave)
}

// groupsOf yields the groups of the wave with the given index.
func groupsOf(r *catalogv1.Rollout, wave uint32) func(func(*catalogv1.RolloutGroup) bool) {
	return func(yield func(*catalogv1.RolloutGroup) bool) {
		for _, g := range r.Groups {
			if g.Wave == wave && !yield(g) {
				return
			}
		}
	}
}
