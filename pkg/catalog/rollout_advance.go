package catalog

import (
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// fanout is the actor of what the machine does by itself.
const fanout = "fanout"

// observed is what a root observed; empty for an operator's command.
type observed struct {
	groups map[string]*catalogv1.ObservedGroup
	// seen is the version of the rollout that the root had when it observed the groups.
	seen uint64
	// window reports whether the window of the wave with this index is open.
	window bool
	wave   uint32
	// byLeader is set if a root observed this, and not for an operator's command.
	byLeader bool
}

// walk advances one rollout as far as possible.
type walk struct {
	*edit
	r *catalogv1.Rollout
	observed
	// released are the groups that the rollout's layers should name.
	released map[string]bool
	// behind are the groups that another rollout must reach first, by its ID.
	behind map[string]string
}

// advance applies transitions until nothing changes any more. Then it writes the result into the rollout's layers,
// and updates the rollouts below them.
func (e *edit) advance(r *catalogv1.Rollout, o observed) {
	a := &walk{edit: e, r: r, observed: o, released: e.rules.reached(e, r), behind: e.behind(r)}
	covered := e.coveredRefs(r)
	for a.next() {
	}
	e.rules.releaseLate(a)
	e.nameGroups(r, slices.Sorted(maps.Keys(a.released)))
	// A person's command has already changed r, so this compares with what is committed.
	if len(covered) > 0 && !maps.Equal(Unreached(e.m.rollout(r.Id)), Unreached(r)) {
		for id := range covered {
			if !Ended(e.readRollout(id)) {
				e.revise(id) // it waits for this rollout, and may be able to continue
			}
		}
	}
	switch {
	case r.Phase == RolloutRolledBack:
		first := !r.Settled
		e.removeLayers(r)
		if first {
			e.afterRollback(r, covered)
		}
	case Ended(r):
		r.Settled = r.Settled || len(a.released) == 0 // nothing can be rolled back
		for _, it := range r.Items {
			if rec := e.record(itemRef(it)); rec != nil {
				e.tidy(rec)
			}
		}
		e.afterEnd(r, covered)
	case r.Phase != RolloutPaused && r.Phase != RolloutRollingBack:
		r.Phase = a.phaseFromWave()
	}
}

// next applies one transition, and reports whether there may be another. Each either leads to a later phase
// or stops the walk.
func (a *walk) next() bool {
	observed := a.observeGroups()
	switch {
	case a.r.Phase == RolloutRollingBack:
		return a.rules.rollBackGroups(a) || observed
	case a.r.Phase == RolloutPaused:
		return a.failOverdue() || observed
	case Ended(a.r):
		return observed
	case int(a.r.Wave) >= len(a.r.Waves):
		a.end(a.r, RolloutSucceeded, nil)
		a.step(a.r, fanout, catalogv1.RolloutStep_KIND_SUCCEEDED, storedtext.State(RolloutSucceeded))
		return true
	}
	if a.failEarlierWave() {
		return true
	}
	w := a.r.Waves[a.r.Wave]
	plan := a.r.Plan.Waves[a.r.Wave]
	var moved bool
	switch {
	case w.Opened == nil:
		moved = a.open(w, plan)
	case w.Phase == WaveRunning, w.Phase == WaveAwaitingWindow, a.measuring(w, plan): // its window may have closed
		moved = a.run(w, plan)
	default:
		moved = a.soak(w, plan)
	}
	return moved || observed
}

// open passes the gates before a wave and waits for its window. Baselines are measured later: see run.
func (a *walk) open(w *catalogv1.RolloutWave, plan *catalogv1.Wave) bool {
	if passed, moved := a.gates(w, plan.Before[:a.firstToMeasure(plan)], false); !passed {
		return moved
	}
	if plan.Window != nil && !a.inWindow() {
		return a.enter(w, WaveAwaitingWindow)
	}
	w.Opened = a.now()
	w.SoaksByGroup = plan.AwaitHealthy && a.m.level >= feature.Workloads
	a.enter(w, WaveRunning)
	for g := range a.groupsOf(a.r.Wave) {
		if g.Phase == GroupPending {
			a.setPhase(g, GroupStaging)
		}
		g.Waited = nil
	}
	return true
}

// inWindow reports whether the groups of the open or next wave may start now.
func (a *walk) inWindow() bool {
	return a.window && a.wave == a.r.Wave || a.ignores(PastWindow)
}

// run releases to the groups of the open wave, as many at once as the plan allows, and waits for them. Baselines are
// measured as soon as the first group can get the release, and not before: its content may take hours to arrive.
func (a *walk) run(w *catalogv1.RolloutWave, plan *catalogv1.Wave) bool {
	if a.failOverdue() {
		return true
	}
	if reason, over := a.failures(a.r.Wave); over {
		return a.fail(a.r.Wave, plan.OnFailure, reason)
	}
	moved := false
	waiting := 0
	if a.awaitCanaries() {
		waiting++
	}
	may := plan.Window == nil || a.inWindow()
	measured := a.measured(w, plan)
	measure := a.measuring(w, plan)
	under := a.underWay()
	for g := range a.groupsOf(a.r.Wave) {
		switch g.Phase {
		case GroupPending, GroupStaging, GroupStaged:
		case GroupRunning:
			waiting++
			continue
		default:
			continue
		}
		away := a.isAway(g)
		first := a.behind[g.Group]
		if first != "" {
			g.Waited = nil // its deadline begins when the other rollout has reached it
		}
		switch {
		case first != "" && (away || g.Phase == GroupStaged):
			a.set(g, g.Phase, behindReason(first))
			waiting++
		case g.Awaited: // it gets the release when it is back, so that windows, pauses and baselines apply to it
		case may && !measured && (away && plan.OnOffline == OnOfflineSkip || g.Phase == GroupStaged):
			measure = true
			waiting++
		case may && away && plan.OnOffline == OnOfflineSkip:
			// The release includes it, so that it gets the release when it is back, but the rollout doesn't
			// wait for it.
			a.addToRelease(g)
			a.setPhase(g, GroupOffline)
			a.warn(a.r, storedtext.New("not-waited-for", "%s: not waited for: %s", g.Group, storedtext.Of(g)))
			moved = true
		case may && g.Phase == GroupStaged && under < int(plan.MaxConcurrent):
			under++
			waiting++
			a.addToRelease(g)
			a.set(g, GroupRunning, nil)
			moved = true
		default:
			waiting++
		}
	}
	if !may && waiting > 0 {
		a.forgetBaselines(w, plan)
	} else if !measured && (measure || waiting == 0) {
		_, moved = a.gates(w, plan.Before, false)
		return moved
	}
	if waiting > 0 && a.rules.showWindow(a, w, may) {
		moved = true
	}
	if moved || waiting > 0 {
		return moved
	}
	if plan.Soak.AsDuration() > 0 {
		return a.enter(w, WaveSoaking)
	}
	return a.leave(w, plan)
}

// showWindow sets the phase of a wave in which groups still wait, and reports whether it changed. The wave awaits
// its window again if that has closed and no group is under way. Only a root can see that a window is closed.
func (current) showWindow(a *walk, w *catalogv1.RolloutWave, open bool) bool {
	switch {
	case !open && !a.byLeader:
		return false
	case !open && a.underWay() == 0:
		return a.enter(w, WaveAwaitingWindow)
	}
	return a.enter(w, WaveRunning)
}

func behindReason(first string) *storedtext.Text {
	return storedtext.New("waits-for-taker", "waits for rollout %s, which took over a part of this one", first)
}

// soak waits until the wave was observed for long enough.
func (a *walk) soak(w *catalogv1.RolloutWave, plan *catalogv1.Wave) bool {
	if reason, over := a.failures(a.r.Wave); over {
		return a.fail(a.r.Wave, plan.OnFailure, reason)
	}
	if a.watchSoak(w, plan) {
		return true
	}
	isSoaked := w.Soaked.AsDuration() >= plan.Soak.AsDuration() && !running.SoakIsStopped(a.r)
	if w.Phase == WaveSoaking && !isSoaked {
		return false
	}
	return a.leave(w, plan)
}

// leave passes the gates after a wave and moves to the next wave.
func (a *walk) leave(w *catalogv1.RolloutWave, plan *catalogv1.Wave) bool {
	if passed, moved := a.gates(w, plan.After, true); !passed {
		return moved
	}
	if running.SoakIsStopped(a.r) { // a group has stopped being healthy at a gate
		return false
	}
	w.Closed = a.now()
	a.enter(w, WaveSucceeded)
	a.r.Wave++
	return true
}

// gates checks gates in order, and stops at the first that has not passed.
func (a *walk) gates(w *catalogv1.RolloutWave, list []*catalogv1.Gate, after bool) (passed, moved bool) {
	for i, gate := range list {
		g := gateOf(w, after, i)
		if g == nil {
			g = &catalogv1.RolloutGate{
				After:  after,
				Index:  uint32(i),
				Result: GateWaiting,
				At:     a.now(),
				Waited: durationpb.New(0),
			}
			a.passWithoutBaseline(gate, g)
			w.Gates = append(w.Gates, g)
			moved = true
		}
		switch g.Result {
		case GatePassed:
			continue
		case GateFailed:
			then := a.r.Plan.Waves[a.r.Wave].OnFailure
			if then == OnFailureRollback && a.measures(gate) && len(a.released) == 0 {
				then = OnFailureAbort // there is nothing to roll back, and nothing is known against the images
			}
			return false, a.fail(a.r.Wave, then, gateReason(gate, g))
		}
		phase := WaveAwaitingApproval
		if gate.GetCheck() != nil {
			phase = WaveChecking
		}
		return false, a.enter(w, phase) || moved
	}
	return true, moved
}

func gateOf(w *catalogv1.RolloutWave, after bool, index int) *catalogv1.RolloutGate {
	for _, g := range w.Gates {
		if g.After == after && int(g.Index) == index {
			return g
		}
	}
	return nil
}

func gateReason(gate *catalogv1.Gate, g *catalogv1.RolloutGate) *storedtext.Text {
	if c := gate.GetCheck(); Conditional(c) {
		return conditionReason(c, g)
	} else if c != nil {
		return storedtext.New("check-no-answer", "check %s: no answer of 2xx within %s: %s",
			c.Url, c.Timeout.AsDuration(), storedtext.Quote(g.Detail))
	}
	return withWords(storedtext.New("rejected-by", "rejected by %s", g.By), g.Detail)
}

// failOverdue fails the groups of the open wave whose deadline has passed, by the time that roots measured.
// While the rollout is paused, or another one must come first, groups that were not released have no deadline.
func (a *walk) failOverdue() bool {
	if int(a.r.Wave) >= len(a.r.Waves) || a.r.Waves[a.r.Wave].Opened == nil ||
		a.r.ResumePhase == RolloutRollingBack {
		return false
	}
	limit := a.r.Plan.Waves[a.r.Wave].Deadline.AsDuration()
	moved := false
	for g := range a.groupsOf(a.r.Wave) {
		staging := g.Phase == GroupStaging && a.r.Phase != RolloutPaused && a.behind[g.Group] == ""
		if limit <= 0 || g.Phase != GroupRunning && !staging || g.Waited.AsDuration() < limit {
			continue
		}
		reason := storedtext.New("overdue", "not delivered within %s", limit)
		switch {
		case staging && a.isAway(g):
			reason = storedtext.New("overdue-away", "could not be given the release within %s", limit)
		case !staging && running.AwaitsHealth(a.r, g) && len(g.Receipts) > 0:
			reason = storedtext.New("running-overdue", "not healthy within %s", limit)
		case staging:
			reason = storedtext.New("overdue-content", "content not there within %s", limit)
		}
		a.failGroup(g, storedtext.Colon(reason, storedtext.Of(g)))
		moved = true
	}
	return moved
}

func (a *walk) failGroup(g *catalogv1.RolloutGroup, reason *storedtext.Text) {
	a.set(g, GroupFailed, reason)
	g.Counted = false
	a.warn(a.r, withDetail(storedtext.New("group-failed", "%s: failed", g.Group), storedtext.Of(g)))
}

// failures reports whether more groups of a wave failed than the plan allows.
func (a *walk) failures(wave uint32) (reason *storedtext.Text, over bool) {
	if a.m.groupRules().ignores(a.r.Waves[wave], PastFailures) {
		return nil, false
	}
	plan := a.r.Plan.Waves[wave]
	var failed []string
	for g := range a.groupsOf(wave) {
		if g.Phase == GroupFailed && !g.Counted {
			failed = append(failed, g.Group)
		}
	}
	if len(failed) <= int(plan.MaxFailures) {
		return nil, false
	}
	names := strings.Join(failed[:min(3, len(failed))], ", ")
	if len(failed) > 3 {
		names += ", …"
	}
	list := storedtext.Value(names)
	if plan.AwaitHealthy || a.m.level >= feature.WaveFailureCause { // a rollback or a late success replaces the reasons of the groups
		list = storedtext.New("colon", "%s: %s", list, storedtext.Of(groupOf(a.r, failed[0])))
	}
	switch {
	case a.m.level < feature.Lifecycle: // the text is stored, so older members must get the same
		return storedtext.New("groups-failed-old", "failed are %s of at most %s groups: %s", len(failed), plan.MaxFailures, list), true
	case len(failed) == 1:
		return storedtext.New("one-group-failed", "1 group failed, and the limit is 0: %s", list), true
	}
	return storedtext.New("groups-failed", "%s groups failed, and the limit is %s: %s", len(failed), plan.MaxFailures, list), true
}

// fail handles a failure as the plan says in on_failure.
func (a *walk) fail(wave uint32, onFailure string, reason *storedtext.Text) bool {
	w := a.r.Waves[wave]
	w.Reason, w.Why = a.store(reason, maxText)
	summary := inWave(w, reason)
	switch onFailure {
	case OnFailureAbort:
		a.end(a.r, RolloutFailed, summary)
		a.stepWithReason(a.r, catalogv1.RolloutStep_KIND_FAILED, summary)
	case OnFailureRollback:
		a.startRollback(a.r, summary, fanout, summary.Text)
		a.stepWithReason(a.r, catalogv1.RolloutStep_KIND_ROLLING_BACK, summary)
	default:
		for g := range a.groupsOf(wave) {
			g.Counted = g.Phase == GroupFailed // resuming accepts these failures
		}
		a.pause(summary)
		a.stepWithReason(a.r, catalogv1.RolloutStep_KIND_PAUSED, summary)
	}
	return true
}

func (a *walk) pause(reason *storedtext.Text) {
	a.r.ResumePhase = a.r.Phase
	if a.r.Phase != RolloutRollingBack {
		a.r.ResumePhase = a.phaseFromWave()
	}
	a.r.Phase = RolloutPaused
	a.r.Reason, a.r.Why = a.store(reason, maxText)
}

// phaseFromWave returns the phase of a rollout that moves forward: that of its wave, where a rollout has it.
func (a *walk) phaseFromWave() string {
	if int(a.r.Wave) >= len(a.r.Waves) {
		return RolloutRunning
	}
	switch w := a.r.Waves[a.r.Wave]; w.Phase {
	case WavePending:
		return RolloutPending
	case WaveAwaitingApproval:
		return RolloutAwaitingApproval
	case WaveAwaitingWindow:
		return RolloutAwaitingWindow
	case WaveSoaking:
		return RolloutSoaking
	case WaveRunning:
		waits := false
		for g := range a.groupsOf(a.r.Wave) {
			waits = waits || g.Phase == GroupStaging || g.Phase == GroupPending
		}
		if waits && a.underWay() == 0 {
			return RolloutStaging
		}
	}
	return RolloutRunning
}

// underWay counts the groups of the open wave that were released and have not delivered.
func (a *walk) underWay() int {
	n := 0
	for g := range a.groupsOf(a.r.Wave) {
		if g.Phase == GroupRunning {
			n++
		}
	}
	return n
}

// addToRelease adds a group to the release.
func (a *walk) addToRelease(g *catalogv1.RolloutGroup) {
	a.released[g.Group] = true
	if g.Attempts == 0 && a.m.level >= feature.Workloads {
		g.ReleasedRevision = a.m.position.Revision + 1
	}
	g.Soaked = nil
	g.SoakRestarts = 0
	g.Attempts++
	g.Released = a.now()
	g.Moved = a.r.Version
	a.renewDecisions(a.r)
	a.warnLeftOut(g)
}

// isAway reports whether a group was just observed to be offline or frozen.
func (a *walk) isAway(g *catalogv1.RolloutGroup) bool {
	o := a.sight(g)
	return o.GetState() == ObservedOffline || o.GetState() == ObservedFrozen
}

// sight returns the observation of a group since it last changed; nil if there is none.
func (a *walk) sight(g *catalogv1.RolloutGroup) *catalogv1.ObservedGroup {
	if g.Moved > a.seen {
		return nil
	}
	return a.groups[g.Group]
}

func (a *walk) enter(w *catalogv1.RolloutWave, phase string) bool {
	if w.Phase == phase {
		return false
	}
	w.Phase = phase
	if phase == WaveSoaking {
		w.Soaked = durationpb.New(0)
	}
	a.addStep(a.r, &catalogv1.RolloutStep{
		Actor:     fanout,
		Kind:      catalogv1.RolloutStep_KIND_WAVE,
		WavePhase: phase,
		What:      inWave(w, storedtext.State(phase)),
	})
	return true
}

// groupsOf yields the groups of a wave.
func (a *walk) groupsOf(wave uint32) func(func(*catalogv1.RolloutGroup) bool) {
	return groupsOf(a.r, wave)
}

func groupsOf(r *catalogv1.Rollout, wave uint32) func(func(*catalogv1.RolloutGroup) bool) {
	return func(yield func(*catalogv1.RolloutGroup) bool) {
		for _, g := range r.Groups {
			if g.Wave == wave && !yield(g) {
				return
			}
		}
	}
}
