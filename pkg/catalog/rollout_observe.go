package catalog

import (
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// observeRollout applies what headquarters' root observed of a rollout. While the rollout runs, every
// observation is accepted, even if only time has passed. After its end it is accepted if a group has since
// reached its target, or if any rollout must settle.
func (m *Machine) observeRollout(o *catalogv1.ObserveRollout) ([]Ref, *Refusal) {
	if err := m.checkHeadquarters(); err != nil {
		return nil, err
	}
	if err := validateObservation(o); err != nil {
		return nil, err
	}
	if m.rollout(o.Id) == nil {
		return nil, refuse(ErrInvalid, "no rollout %s is known", quote(o.Id))
	}
	e := m.edit(RolloutPublisher(o.Id))
	settled := e.settleOld()
	r := e.rollout(o.Id)
	ended := Ended(r)
	before := groupStatesOf(r)
	e.rules.takeIn(e, r, o.Joined)
	saw := observed{
		groups:   map[string]*catalogv1.ObservedGroup{},
		seen:     min(o.Seen, r.Version),
		window:   o.WindowOpen,
		wave:     r.Wave,
		byLeader: true,
	}
	for _, g := range o.Groups {
		saw.groups[g.Group] = g
	}
	// Something else changed since the last observation: the time before it doesn't count.
	fresh := r.Version != r.Observed
	r.Version++
	r.Observed = r.Version
	if fresh {
		o = proto.CloneOf(o)
		o.Elapsed = nil
	}
	if !ended {
		e.addGroupTime(r, o.Elapsed.AsDuration())
		if r.Phase != RolloutPaused {
			e.addWaveTime(r, o)
			addGroupSoaks(r, o.Elapsed.AsDuration(), saw.groups)
		}
	}
	// After a rollout has settled, its refs may have changed, so what groups show says nothing about it.
	if !r.Settled || r.Phase == RolloutRolledBack {
		e.advance(r, saw)
	}
	if ended && !settled && slices.Equal(before, groupStatesOf(r)) {
		return nil, refuse(ErrUnchanged, "rollout %s ended as %s", r.Id, r.Phase)
	}
	return e.commit(Ref{}), nil
}

// groupState is what can change in a group after its rollout has ended.
type groupState struct {
	phase, running string
	withoutTag     int
}

func groupStatesOf(r *catalogv1.Rollout) []groupState {
	out := make([]groupState, len(r.Groups))
	for i, g := range r.Groups {
		out[i] = groupState{g.Phase, g.GetRunning().GetState(), len(g.GetRunning().GetWithoutTag())}
	}
	return out
}

func validateObservation(o *catalogv1.ObserveRollout) *Refusal {
	if len(o.GetGroups()) > maxPlanGroups {
		return refuse(ErrInvalid, "%d groups observed, at most %d are in a plan", len(o.Groups), maxPlanGroups)
	}
	states := []string{ObservedStaged, ObservedDelivered, ObservedPending, ObservedFailed, ObservedOffline,
		ObservedFrozen}
	for _, g := range o.GetGroups() {
		if !slices.Contains(states, g.GetState()) {
			return refuse(ErrInvalid, "group %s is observed as %s", quote(g.GetGroup()), quote(g.GetState()))
		}
		runs := g.GetRunning()
		err := validateText(g.Reason, runs.GetState(), runs.GetCluster(), runs.GetDigest(), runs.GetReason(), runs.GetRepository())
		if err != nil {
			return err
		}
		if len(g.GetSites()) > maxReceipts {
			return refuse(ErrInvalid, "group %s is observed at %d sites, at most %d are", quote(g.GetGroup()),
				len(g.GetSites()), maxReceipts)
		}
		if err := validateText(g.GetSites()...); err != nil {
			return err
		}
	}
	if err := validateDuration("elapsed", o.GetElapsed(), 0, maxWait); err != nil {
		return err
	}
	if err := validateDuration("a check", o.GetCheck().GetTook(), 0, maxWait); err != nil {
		return err
	}
	if a := o.GetCheck().GetAnswer(); a != nil {
		if err := validateAnswers("a check", a); err != nil {
			return err
		}
	}
	return validateText(o.GetCheck().GetDetail())
}

// DeadlineCounts reports whether passing time counts for a group's deadline: from its release until it has
// the target, also during a rollback, and from the opening of its wave until its content has arrived. While
// the rollout is paused, only groups that were released have a deadline. Time does not count while a budget
// stops the group's content, or for a canary that is awaited.
func DeadlineCounts(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	return deadlineCounts(r, g, ObstacleOf(g))
}

func deadlineCounts(r *catalogv1.Rollout, g *catalogv1.RolloutGroup, blocker catalogv1.Obstacle) bool {
	if blocker == catalogv1.Obstacle_OBSTACLE_BUDGET || g.GetAwaited() {
		return false
	}
	isCurrent := !Ended(r) && !isBack(r) && g.GetWave() == r.GetWave()
	open := isCurrent && r.GetWaves()[g.GetWave()].GetPhase() == WaveRunning
	switch g.GetPhase() {
	case GroupRollingBack:
		return r.GetPhase() == RolloutRollingBack
	case GroupRunning:
		return open || isCurrent && running.AwaitsHealth(r, g)
	case GroupStaging:
		return open && r.GetPhase() != RolloutPaused
	}
	return false
}

// addGroupTime adds elapsed time to the groups that have a deadline. Roots measure it, as for a soak, instead
// of comparing their clocks: a root whose clock is an hour ahead would fail every group in progress, and one
// whose clock is behind would wait that much longer.
func (e *edit) addGroupTime(r *catalogv1.Rollout, elapsed time.Duration) {
	for _, g := range r.Groups {
		if elapsed > 0 && deadlineCounts(r, g, e.rules.blocker(g)) {
			g.Waited = addElapsed(g.Waited, elapsed)
		}
		if g.Phase == GroupSucceeded && running.AwaitsHealth(r, g) {
			regainTime(g, elapsed)
		}
	}
}

// addWaveTime adds elapsed time, and an attempt of a check, to the open wave.
func (e *edit) addWaveTime(r *catalogv1.Rollout, o *catalogv1.ObserveRollout) {
	if int(r.Wave) >= len(r.Waves) || r.Phase == RolloutRollingBack {
		return
	}
	elapsed := o.Elapsed.AsDuration()
	w := r.Waves[r.Wave]
	plan := r.Plan.Waves[r.Wave]
	switch w.Phase {
	case WaveSoaking:
		if !running.SoakIsStopped(r) {
			w.Soaked = addElapsed(w.Soaked, elapsed)
		}
	case WaveChecking:
		for _, g := range w.Gates {
			if check := gateIn(plan, g).GetCheck(); check != nil && g.Result == GateWaiting {
				e.tryCheck(r, g, check, o, elapsed)
			}
		}
	}
}

// tryCheck records an attempt if it belongs to this gate, and fails the gate when it has waited for too long.
func (e *edit) tryCheck(r *catalogv1.Rollout, g *catalogv1.RolloutGate, check *catalogv1.Check,
	o *catalogv1.ObserveRollout, elapsed time.Duration) {
	g.Waited = addElapsed(g.Waited, elapsed)
	if c := o.Check; c != nil && c.Wave == r.Wave && c.After == g.After && c.Index == g.Index {
		g.Attempts++
		g.Detail, g.At, g.Took = c.Detail, e.now(), durationpb.New(c.Took.AsDuration())
		switch {
		case Conditional(e.rules.conditions(check)):
			e.judge(r, g, check, c.Answer)
		case c.Passed:
			g.Result = GatePassed
			e.step(r, fanout, catalogv1.RolloutStep_KIND_CHECKED, checkPassed(check, c.Detail))
		}
		if g.Result != GateWaiting {
			return
		}
	}
	if g.Waited.AsDuration() >= check.Timeout.AsDuration() {
		g.Result, g.At = GateFailed, e.now()
	}
}

// observeGroups applies the observations of the groups.
func (a *walk) observeGroups() bool {
	moved := false
	for _, g := range a.r.Groups {
		if o := a.sight(g); o != nil {
			moved = a.observeGroup(g, o) || moved
		}
	}
	return moved
}

// Stands reports whether a group should still have what a rollout put there. If back is set, the rollout has
// removed its release again or never released to the group, and the group should have what it had before. If
// something else was published since, the group's state says nothing about the rollout, and stands is false.
func Stands(r *catalogv1.Rollout, g *catalogv1.RolloutGroup,
	record func(Ref) *catalogv1.Record) (back, stands bool) {
	return standing(r, g, record, func(it *catalogv1.RolloutItem) bool { return it.GetSupersededBy() != "" })
}

// standing is Stands, with a function that reports which items are covered. It ignores those.
func standing(r *catalogv1.Rollout, g *catalogv1.RolloutGroup, record func(Ref) *catalogv1.Record,
	covered func(*catalogv1.RolloutItem) bool) (back, stands bool) {
	if len(g.GetBefore()) != len(r.GetItems()) {
		return false, false
	}
	for i, it := range r.GetItems() {
		if covered(it) {
			continue
		}
		rec := record(itemRef(it))
		if !stands {
			back = !slices.ContainsFunc(rec.GetReleases(), func(rel *catalogv1.Release) bool {
				return rel.GetRollout() == r.GetId() && slices.Contains(rel.GetGroups(), g.GetGroup())
			})
		}
		want := it.GetTarget().GetDigest()
		if back {
			want = g.Before[i]
		}
		if rec == nil || ShownBy(rec, g.GetGroup()) != want {
			return back, false
		}
		stands = true
	}
	return back, stands
}

// noteReceipts records which sites now have what the rollout put there, or have returned to what they had
// before.
func (a *walk) noteReceipts(g *catalogv1.RolloutGroup, o *catalogv1.ObservedGroup) {
	if len(o.GetSites()) == 0 {
		return
	}
	back, stands := standing(a.r, g, a.record, a.m.covered)
	if !stands {
		return
	}
	for _, site := range o.Sites {
		i, found := slices.BinarySearchFunc(g.Receipts, site,
			func(x *catalogv1.RolloutReceipt, site string) int { return strings.Compare(x.Site, site) })
		is := &catalogv1.RolloutReceipt{Site: site, At: a.now(), Back: back}
		switch {
		case found && g.Receipts[i].Back == back:
		case found:
			if back {
				is.Got = a.rules.gotAt(g.Receipts[i])
			}
			g.Receipts[i] = is
		case len(g.Receipts) < maxReceipts:
			g.Receipts = slices.Insert(g.Receipts, i, is)
		}
	}
}

// gotAt returns when a site got the release. The receipt of its return keeps that time.
func (current) gotAt(x *catalogv1.RolloutReceipt) *timestamppb.Timestamp { return x.At }

// lateReturn handles a group that catches up when its refs have changed again. After a rollback it counts as
// rolled back, because it no longer shows the release.
func (current) lateReturn(a *walk, g *catalogv1.RolloutGroup) bool {
	if a.r.Phase != RolloutRolledBack {
		return false
	}
	return a.noteReturn(g)
}

// noteReturn records that a rollback has nothing left to do in a group.
func (a *walk) noteReturn(g *catalogv1.RolloutGroup) bool {
	text := storedtext.New("back-without-release", "back: %s: no longer shows the release", g.Group)
	if _, stands := standing(a.r, g, a.record, a.m.covered); !stands && a.m.level >= feature.LeftBehindGroups {
		text = storedtext.New("back-later-change", "back: %s: has followed a later change", g.Group) // perhaps of the same images
	}
	a.step(a.r, fanout, catalogv1.RolloutStep_KIND_BACK, text)
	return a.set(g, GroupRolledBack, nil)
}

// observeGroup applies the observation of one group. Repeating it has no further effect.
func (a *walk) observeGroup(g *catalogv1.RolloutGroup, o *catalogv1.ObservedGroup) bool {
	if g.Attempts > 0 {
		a.noteReceipts(g, o)
		noteContact(g, o.Contact)
		g.Running = proto.CloneOf(o.Running)
	}
	if a.observeSoak(g, o) {
		return true
	}
	if a.failsLate(g, o) {
		a.failGroup(g, storedtext.Of(o))
		return true
	}
	if a.canaryReturned(g) {
		return a.setObserved(g, GroupRunning, o)
	}
	switch g.Phase {
	case GroupPending, GroupStaging, GroupStaged:
		return a.observeUnreleased(g, o)
	case GroupRunning:
		return a.observeReleased(g, o)
	case GroupRollingBack:
		switch o.State {
		case ObservedDelivered:
			return a.set(g, GroupRolledBack, nil)
		case ObservedFailed:
			return a.set(g, GroupFailed, storedtext.Of(o))
		case ObservedOffline, ObservedFrozen:
			return a.setObserved(g, GroupOffline, o)
		}
		a.setObserved(g, g.Phase, o)
	case GroupOffline, GroupFailed:
		// The group is back, or has succeeded after all.
		if o.State != ObservedDelivered || g.Attempts == 0 {
			return false
		}
		back, stands := standing(a.r, g, a.record, a.m.covered)
		switch {
		case !stands:
			return a.rules.lateReturn(a, g)
		case back:
			a.step(a.r, fanout, catalogv1.RolloutStep_KIND_BACK,
				storedtext.New("back-as-before", "back: %s: shows again what it did", g.Group))
			return a.set(g, GroupRolledBack, nil)
		case a.staysFailed(g, o):
			return false
		}
		a.step(a.r, fanout, catalogv1.RolloutStep_KIND_BACK, storedtext.New("back-with-release", "back: %s: shows the release", g.Group))
		return a.set(g, GroupSucceeded, nil)
	case GroupSkipped:
		if a.m.level >= feature.LeftBehindGroups && o.State == ObservedDelivered && LeftBehind(a.r, g) {
			return a.noteReturn(g)
		}
	case GroupSucceeded:
		if a.isOpen(g) {
			return a.observeSucceeded(g, o)
		}
	}
	return false
}

// isOpen reports whether a group's wave is the open one of a rollout that moves forward.
func (a *walk) isOpen(g *catalogv1.RolloutGroup) bool {
	return g.Wave == a.r.Wave && !Ended(a.r) && !isBack(a.r) && a.r.Waves[g.Wave].Opened != nil
}

// observeUnreleased handles a group that is not released.
func (a *walk) observeUnreleased(g *catalogv1.RolloutGroup, o *catalogv1.ObservedGroup) bool {
	waits := GroupPending
	open := a.isOpen(g)
	if open {
		waits = GroupStaging
	}
	switch o.State {
	case ObservedStaged, ObservedDelivered:
		if o.NothingToStage && a.m.level >= feature.NothingToStage {
			g.NothingToStage = true
		}
		return a.set(g, GroupStaged, nil)
	case ObservedFailed:
		if open && a.r.Phase != RolloutPaused {
			a.failGroup(g, storedtext.Of(o))
			return true
		}
	case ObservedOffline, ObservedFrozen:
		if open && a.r.Phase != RolloutPaused && a.r.Plan.Waves[g.Wave].OnOffline == OnOfflineFail {
			a.failGroup(g, observedReason(o))
			return true
		}
	}
	return a.setObserved(g, waits, o)
}

// observeReleased handles a group that should have the release.
func (a *walk) observeReleased(g *catalogv1.RolloutGroup, o *catalogv1.ObservedGroup) bool {
	if o.State == ObservedPending && a.staysSucceeded(g) {
		a.succeedGroup(g)
		return true
	}
	switch o.State {
	case ObservedDelivered:
		a.succeedGroup(g)
		return true
	case ObservedFailed:
		a.failGroup(g, storedtext.Of(o))
		return true
	case ObservedOffline, ObservedFrozen:
		switch a.r.Plan.Waves[g.Wave].OnOffline {
		case OnOfflineSkip:
			a.warn(a.r, storedtext.New("waited-no-more", "%s: waited for no more: %s", g.Group, observedReason(o)))
			return a.setObserved(g, GroupOffline, o)
		case OnOfflineFail:
			a.failGroup(g, observedReason(o))
			return true
		}
	}
	return a.setObserved(g, GroupRunning, o)
}

// observedReason describes why a group makes no progress.
func observedReason(o *catalogv1.ObservedGroup) *storedtext.Text {
	switch o.State {
	case ObservedOffline:
		return storedtext.Colon(storedtext.State(o.State), storedtext.Of(o))
	case ObservedFrozen:
		return storedtext.Colon(storedtext.New("observed-frozen", "frozen"), storedtext.Of(o))
	}
	return storedtext.Of(o)
}
