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

// The leader of headquarters watches the groups of each rollout, makes the requests of its checks, and measures the
// time that passes. It proposes the results as an observation, and the machine decides what follows from them. This
// file applies an observation to a rollout.
//
// Machine.observeRollout first adds the elapsed time to the deadlines, soaks and checks. It then advances the
// rollout, which calls observeGroup for each group. That function chooses the next phase of a group from its
// current phase and its observed state. The state "delivered" means that the group matches the catalog, with or
// without the release. So its meaning for the rollout depends on what the catalog gives that group: see Stands.
//
// An "item" is one of the rollout's refs. It is "covered" if a later rollout has taken control of that ref. A
// "canary" is a group that must test the release before its wave may end. A "settled" rollout is final, and can no
// longer be rolled back.

// observeRollout applies an observation of a rollout, and returns the refs that changed. While the rollout
// runs, every observation is accepted, even if only time has passed. After the rollout's end, an observation is
// accepted only if the state of a group has changed, or if any rollout is due to settle.
func (m *Machine) observeRollout(report *catalogv1.ObserveRollout) ([]Ref, *Refusal) {
	if err := m.checkHeadquarters(); err != nil {
		return nil, err
	}
	if err := validateObservation(report); err != nil {
		return nil, err
	}
	if m.rollout(report.Id) == nil {
		return nil, refuse(ErrInvalid, "no rollout %s is known", quote(report.Id))
	}

	e := m.newEdit(RolloutPublisher(report.Id))
	settledAny := e.settleOld()

	rollout := e.mutableRollout(report.Id)
	hadEnded := Ended(rollout)
	statesBefore := groupStatesOf(rollout)
	e.applyObservation(rollout, report)

	if hadEnded && !settledAny && slices.Equal(statesBefore, groupStatesOf(rollout)) {
		return nil, refuse(ErrUnchanged, "rollout %s ended as %s", rollout.Id, rollout.Phase)
	}
	return e.commit(Ref{} /* no ref goes first */), nil
}

// applyObservation adds the new groups and the elapsed time to a rollout, and then advances it.
func (e *edit) applyObservation(rollout *catalogv1.Rollout, report *catalogv1.ObserveRollout) {
	e.rules.addJoinedGroups(e, rollout, report.Joined)
	observed := observationFromReport(rollout, report)

	// rollout.Observed is the version that the last observation produced. If another command has changed the
	// rollout since, the elapsed time may be from before that change, and does not count.
	elapsed := report.Elapsed.AsDuration()
	if rollout.Version != rollout.Observed {
		elapsed = 0
	}
	rollout.Version++
	rollout.Observed = rollout.Version

	switch {
	case Ended(rollout):
	case rollout.Phase != RolloutPaused:
		e.addGroupTime(rollout, elapsed)
		e.addWaveTime(rollout, report.Check, elapsed)
		addGroupSoaks(rollout, elapsed, observed.observedGroups)
	case !e.hasContinuousChecks():
		// At the older feature levels, a pause does not stop the deadlines of groups that have the release.
		e.addGroupTime(rollout, elapsed)
	}

	// Do not advance a settled rollout: its refs may have changed since, so the observed groups reveal nothing
	// about it. The exception is a rollout that was rolled back, which still notes the groups that return
	// late.
	if rollout.Settled && rollout.Phase != RolloutRolledBack {
		return
	}
	e.advance(rollout, observed)
}

// observationFromReport returns the parts of the leader's report that are needed to advance a rollout.
func observationFromReport(rollout *catalogv1.Rollout, report *catalogv1.ObserveRollout) observation {
	groupsByPath := map[string]*catalogv1.ObservedGroup{}
	for _, g := range report.Groups {
		groupsByPath[g.Group] = g
	}
	return observation{
		observedGroups: groupsByPath,
		seenVersion:    min(report.Seen, rollout.Version),
		isWindowOpen:   report.WindowOpen,
		windowWave:     rollout.Wave,
		isByLeader:     true,
	}
}

// groupState contains the facts about a group that can still change after its rollout has ended.
type groupState struct {
	phase string
	// running is the state of the release at the group's clusters.
	running string
	// withoutTag is the number of listed workloads that name a tag which the rollback has removed.
	withoutTag int
}

func groupStatesOf(r *catalogv1.Rollout) []groupState {
	out := make([]groupState, len(r.Groups))
	for i, g := range r.Groups {
		out[i] = groupState{g.Phase, g.GetRunning().GetState(), len(g.GetRunning().GetWithoutTag())}
	}
	return out
}

// validateObservation checks the values and the sizes in an observation.
func validateObservation(report *catalogv1.ObserveRollout) *Refusal {
	if len(report.GetGroups()) > maxPlanGroups {
		return refuse(ErrInvalid, "%d groups observed, at most %d are in a plan", len(report.Groups), maxPlanGroups)
	}

	states := []string{ObservedStaged, ObservedDelivered, ObservedPending, ObservedFailed, ObservedOffline,
		ObservedFrozen}
	for _, g := range report.GetGroups() {
		if !slices.Contains(states, g.GetState()) {
			return refuse(ErrInvalid, "group %s is observed as %s", quote(g.GetGroup()), quote(g.GetState()))
		}
		health := g.GetRunning()
		err := validateText(g.Reason, health.GetState(), health.GetCluster(), health.GetDigest(), health.GetReason(),
			health.GetRepository())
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

	if err := validateDuration("elapsed", report.GetElapsed(), 0, maxWait); err != nil {
		return err
	}
	if err := validateDuration("a check", report.GetCheck().GetTook(), 0, maxWait); err != nil {
		return err
	}
	if a := report.GetCheck().GetAnswer(); a != nil {
		if err := validateAnswers("a check", a); err != nil {
			return err
		}
	}
	return validateText(report.GetCheck().GetDetail(), report.GetCheck().GetAskedBy())
}

// DeadlineCounts reports whether time counts against a group's deadline now. It counts:
//
//   - from the opening of the group's wave until its content has arrived, unless the rollout is paused;
//   - from its release until it has the images;
//   - during a rollback, until it has its earlier images again.
//
// It does not count while a budget stops the group's content, or while the group is a canary that its wave awaits.
// From feature level 12 on, the catalog counts no time at all during a pause, whatever this function reports.
func DeadlineCounts(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	return deadlineCounts(r, g, ObstacleOf(g))
}

// deadlineCounts is like DeadlineCounts, but takes the group's blocker as a parameter, since its source
// depends on the feature level.
func deadlineCounts(r *catalogv1.Rollout, g *catalogv1.RolloutGroup, blocker catalogv1.Obstacle) bool {
	if blocker == catalogv1.Obstacle_OBSTACLE_BUDGET || g.GetAwaited() {
		return false
	}

	isCurrent := !Ended(r) && !isRollingBack(r) && g.GetWave() == r.GetWave()
	isWaveRunning := isCurrent && r.GetWaves()[g.GetWave()].GetPhase() == WaveRunning
	switch g.GetPhase() {
	case GroupRollingBack:
		return r.GetPhase() == RolloutRollingBack
	case GroupRunning:
		mustBecomeHealthy := isCurrent && running.AwaitsHealth(r, g)
		return isWaveRunning || mustBecomeHealthy || isUpgradedLate(r, g)
	case GroupStaging:
		return isWaveRunning && r.GetPhase() != RolloutPaused
	}
	return false
}

// addGroupTime adds elapsed time to the groups that have a deadline. The leader measures this time, as it does
// for a soak. Comparing the times of day would not be safe: a new leader whose clock is an hour ahead would
// fail every group in progress, and a leader whose clock is behind would wait that much longer.
func (e *edit) addGroupTime(r *catalogv1.Rollout, elapsed time.Duration) {
	for _, g := range r.Groups {
		if elapsed > 0 && deadlineCounts(r, g, e.rules.blocker(g)) {
			g.Waited = addElapsed(g.Waited, elapsed)
		}
		if g.Phase == GroupSucceeded && running.AwaitsHealth(r, g) {
			refundDeadline(g, elapsed)
		}
	}
}

// addWaveTime adds elapsed time to the soak or to the waiting checks of the current wave. It also applies the
// observed attempt of a check, which may be nil.
func (e *edit) addWaveTime(r *catalogv1.Rollout, attempt *catalogv1.ObservedCheck, elapsed time.Duration) {
	if int(r.Wave) >= len(r.Waves) || r.Phase == RolloutRollingBack {
		return
	}

	e.observeDuringGates(r, attempt, elapsed)

	w := r.Waves[r.Wave]
	plan := r.Plan.Waves[r.Wave]
	switch w.Phase {
	case WaveSoaking:
		if !running.SoakIsStopped(r) {
			w.Soaked = addElapsed(w.Soaked, elapsed)
		}
	case WaveChecking:
		for _, g := range w.Gates {
			if check := gateOfWave(plan, g).GetCheck(); check != nil && g.Result == GateWaiting && !g.During {
				e.tryCheck(r, g, check, attempt, elapsed)
			}
		}
	}
}

// tryCheck adds elapsed time to a waiting check, and applies the observed attempt if it belongs to this gate.
// It fails the gate if it has waited for too long.
func (e *edit) tryCheck(r *catalogv1.Rollout, gate *catalogv1.RolloutGate, check *catalogv1.Check,
	attempt *catalogv1.ObservedCheck, elapsed time.Duration) {
	gate.Waited = addElapsed(gate.Waited, elapsed)

	isForThisGate := attempt != nil && attempt.Wave == r.Wave && attempt.After == gate.After && attempt.Index == gate.Index
	if isForThisGate && !attempt.During {
		e.noteAttempt(gate, attempt)
		switch {
		case Conditional(e.rules.conditionsOf(check)):
			e.countAnswer(r, gate, check, attempt.Answer)
		case attempt.Passed:
			gate.Result = GatePassed
			e.addPlainStep(r, fanoutActor, catalogv1.RolloutStep_KIND_CHECKED, checkPassed(r, check, attempt.Detail))
		}
		if gate.Result != GateWaiting {
			return
		}
	}

	if gate.Waited.AsDuration() >= check.Timeout.AsDuration() {
		gate.Result = GateFailed
		gate.At = e.now()
	}
}

// noteAttempt records an attempt of a check in the state of its gate.
func (e *edit) noteAttempt(gate *catalogv1.RolloutGate, attempt *catalogv1.ObservedCheck) {
	gate.Attempts++
	gate.Detail = attempt.Detail
	gate.At = e.now()
	gate.Took = durationpb.New(attempt.Took.AsDuration())
	if e.machine.level >= feature.CheckAskedBy {
		gate.AskedBy = attempt.AskedBy
	}
}

// observeGroups applies the observations of all groups, and reports whether the phase of any group has
// changed.
func (a *advancer) observeGroups() (anyChanged bool) {
	for _, g := range a.rollout.Groups {
		observed := a.observationOf(g)
		if observed == nil {
			continue
		}
		if changed := a.observeGroup(g, observed); changed {
			anyChanged = true
		}
	}
	return anyChanged
}

// Stands reports whether the catalog still gives a group the images that a rollout has chosen for it. record
// returns the current record of a ref.
//
// stands is false if something else has been published since, or if all items are covered. The group's state then
// reveals nothing about the rollout.
//
// If stands is true, back says which images the rollout has chosen. It is false for the rollout's own images. It is
// true for the images from before the rollout, because the group was rolled back or never got the release.
func Stands(r *catalogv1.Rollout, g *catalogv1.RolloutGroup,
	record func(Ref) *catalogv1.Record) (back, stands bool) {
	isCovered := func(it *catalogv1.RolloutItem) bool { return it.GetSupersededBy() != "" }
	return standsIgnoring(r, g, record, isCovered)
}

// standsInEdit is like Stands, but sees the records with the changes of the edit.
func (a *advancer) standsInEdit(g *catalogv1.RolloutGroup) (back, stands bool) {
	return standsIgnoring(a.rollout, g, a.mutableRecord, a.machine.isCovered)
}

// standsIgnoring is like Stands, but ignores the items for which isCovered returns true.
func standsIgnoring(rollout *catalogv1.Rollout, group *catalogv1.RolloutGroup, record func(Ref) *catalogv1.Record,
	isCovered func(*catalogv1.RolloutItem) bool) (back, stands bool) {
	// Before should have the group's earlier digest for each item.
	if len(group.GetBefore()) != len(rollout.GetItems()) {
		return false, false
	}

	foundUncovered := false
	for i, it := range rollout.GetItems() {
		if isCovered(it) {
			continue
		}
		rec := record(itemRef(it))

		// The first item that is not covered decides for all items which images the group should serve.
		if !foundUncovered {
			foundUncovered = true
			back = !layerNamesGroup(rec, rollout.GetId(), group.GetGroup())
		}

		want := it.GetTarget().GetDigest()
		if back {
			want = group.Before[i]
		}
		// ShownBy returns the digest that the record tells the group to serve.
		if rec == nil || ShownBy(rec, group.GetGroup()) != want {
			return back, false
		}
	}
	return back, foundUncovered
}

// layerNamesGroup reports whether a record gives a group the image of the given rollout. It does so through the
// rollout's "layer", the entry of Record.Releases that names the groups which the rollout has reached.
func layerNamesGroup(rec *catalogv1.Record, rolloutID, group string) bool {
	for _, rel := range rec.GetReleases() {
		if rel.GetRollout() == rolloutID && slices.Contains(rel.GetGroups(), group) {
			return true
		}
	}
	return false
}

// noteReceipts stores a receipt for each observed site of a group. A receipt confirms that the site has got
// the rollout's images, or has gone back to its earlier images.
func (a *advancer) noteReceipts(group *catalogv1.RolloutGroup, observed *catalogv1.ObservedGroup) {
	if len(observed.GetSites()) == 0 {
		return
	}
	back, stands := a.standsInEdit(group)
	if !stands {
		return
	}

	for _, site := range observed.Sites {
		a.storeReceipt(group, &catalogv1.RolloutReceipt{Site: site, At: a.now(), Back: back})
	}
}

// storeReceipt stores a site's receipt in a group, whose receipts are sorted by site. Each site has at most one.
func (a *advancer) storeReceipt(group *catalogv1.RolloutGroup, receipt *catalogv1.RolloutReceipt) {
	compareSite := func(x *catalogv1.RolloutReceipt, site string) int { return strings.Compare(x.Site, site) }
	i, found := slices.BinarySearchFunc(group.Receipts, receipt.Site, compareSite)
	if !found {
		if len(group.Receipts) < maxReceipts {
			group.Receipts = slices.Insert(group.Receipts, i, receipt)
		}
		return
	}

	previous := group.Receipts[i]
	if previous.Back == receipt.Back {
		return // The site has confirmed this already, and that receipt keeps its time.
	}
	if receipt.Back {
		receipt.Got = a.rules.receivedAt(previous)
	}
	group.Receipts[i] = receipt
}

// receivedAt returns when a site got the release, given its receipt. The receipt of the site's return keeps
// that time.
func (currentRules) receivedAt(receipt *catalogv1.RolloutReceipt) *timestamppb.Timestamp {
	return receipt.At
}

// noteLateReturn handles an offline or failed group that catches up after the rollout's refs have changed
// again. If the rollout was rolled back, the group counts as rolled back, too, because the rollback has nothing left
// to do there. It reports whether the group's phase has changed.
func (currentRules) noteLateReturn(a *advancer, g *catalogv1.RolloutGroup) (phaseChanged bool) {
	if a.rollout.Phase != RolloutRolledBack {
		return false
	}
	return a.markRolledBack(g)
}

// markRolledBack marks a group as rolled back, because the rollback has nothing left to do there. It reports
// whether the group's phase has changed.
func (a *advancer) markRolledBack(g *catalogv1.RolloutGroup) (phaseChanged bool) {
	text := storedtext.New("back-without-release", "back: %s: no longer shows the release", g.Group)
	_, stands := a.standsInEdit(g)
	if !stands && a.machine.level >= feature.LeftBehindGroups {
		// The later change may have the same images, so the group may still serve them.
		text = storedtext.New("back-later-change", "back: %s: has followed a later change", g.Group)
	}

	a.addPlainStep(a.rollout, fanoutActor, catalogv1.RolloutStep_KIND_BACK, text)
	return a.setGroupState(g, GroupRolledBack, nil /* reason */)
}

// observeGroup applies the observation of one group, and reports whether the group's phase has changed.
// Applying the same observation again has no further effect.
func (a *advancer) observeGroup(group *catalogv1.RolloutGroup, observed *catalogv1.ObservedGroup) (phaseChanged bool) {
	if wasReleasedTo(group) {
		a.noteReceipts(group, observed)
		noteContact(group, observed.Contact)
		a.noteDoubt(group, observed.Running)
		group.Running = proto.CloneOf(observed.Running)
	}

	// These rules apply across phases, and so come first: a group fails if it loses too many pods during its
	// soak, or becomes unhealthy after its success. A canary that was offline runs again when it is back. Only
	// the soak concerns a deferred group, which has no release yet.
	if hasFailed := a.observeSoak(group, observed); hasFailed {
		return true
	}
	if running.IsDeferred(group) {
		return a.observeDeferred(group, observed)
	}
	if a.failsLate(group, observed) {
		a.failGroup(group, storedtext.Of(observed))
		return true
	}
	if a.hasCanaryReturned(group) {
		return a.setObservedState(group, GroupRunning, observed)
	}

	switch group.Phase {
	case GroupPending, GroupStaging, GroupStaged:
		return a.observeUnreleased(group, observed)
	case GroupRunning:
		return a.observeReleased(group, observed)
	case GroupRollingBack:
		return a.observeRollingBack(group, observed)
	case GroupOffline, GroupFailed:
		return a.observeCatchUp(group, observed)
	case GroupSkipped:
		// A rollback does not wait for a skipped group, but still notes when that group has caught up.
		isDelivered := observed.State == ObservedDelivered
		if a.machine.level >= feature.LeftBehindGroups && isDelivered && LeftBehind(a.rollout, group) {
			return a.markRolledBack(group)
		}
	case GroupSucceeded:
		if a.isInOpenWave(group) {
			return a.observeSucceeded(group, observed)
		}
	}
	return false
}

// observeRollingBack applies the observation of a group that is returning to its earlier images. It reports
// whether the group's phase has changed.
func (a *advancer) observeRollingBack(group *catalogv1.RolloutGroup, observed *catalogv1.ObservedGroup) (phaseChanged bool) {
	switch observed.State {
	case ObservedDelivered:
		return a.setGroupState(group, GroupRolledBack, nil /* reason */)
	case ObservedFailed:
		return a.setGroupState(group, GroupFailed, storedtext.Of(observed))
	case ObservedOffline, ObservedFrozen:
		return a.setObservedState(group, GroupOffline, observed)
	}

	// Only the group's reason and its blocker change.
	a.setObservedState(group, group.Phase, observed)
	return false
}

// observeCatchUp applies the observation of a group that is offline or has failed. If such a group matches the
// catalog after all, it counts as succeeded or as rolled back. It reports whether the group's phase has
// changed.
func (a *advancer) observeCatchUp(group *catalogv1.RolloutGroup, observed *catalogv1.ObservedGroup) (phaseChanged bool) {
	if observed.State != ObservedDelivered || !wasReleasedTo(group) {
		return false
	}

	back, stands := a.standsInEdit(group)
	switch {
	case !stands:
		// The refs have changed again since the rollout.
		return a.rules.noteLateReturn(a, group)
	case back:
		// The group has completed its rollback.
		a.addPlainStep(a.rollout, fanoutActor, catalogv1.RolloutStep_KIND_BACK,
			storedtext.New("back-as-before", "back: %s: shows again what it did", group.Group))
		return a.setGroupState(group, GroupRolledBack, nil /* reason */)
	case a.staysFailed(group, observed):
		return false
	}

	if group.FailedInPause {
		// The group has not been healthy all the time, so its soak begins again.
		group.FailedInPause = false
		group.Soaked = nil
	}
	a.addPlainStep(a.rollout, fanoutActor, catalogv1.RolloutStep_KIND_BACK,
		storedtext.New("back-with-release", "back: %s: shows the release", group.Group))
	return a.setGroupState(group, GroupSucceeded, nil /* reason */)
}

// isInOpenWave reports whether a group belongs to the open wave of a rollout that moves forward.
func (a *advancer) isInOpenWave(g *catalogv1.RolloutGroup) bool {
	movesForward := !Ended(a.rollout) && !isRollingBack(a.rollout)
	return g.Wave == a.rollout.Wave && movesForward && a.rollout.Waves[g.Wave].Opened != nil
}

// observeUnreleased applies the observation of a group that has not been given the release yet.
func (a *advancer) observeUnreleased(group *catalogv1.RolloutGroup, observed *catalogv1.ObservedGroup) (phaseChanged bool) {
	waitingPhase := GroupPending
	isWaveOpen := a.isInOpenWave(group)
	if isWaveOpen {
		waitingPhase = GroupStaging
	}
	canFail := isWaveOpen && a.rollout.Phase != RolloutPaused

	switch observed.State {
	case ObservedStaged, ObservedDelivered:
		if observed.NothingToStage && a.machine.level >= feature.NothingToStage {
			group.NothingToStage = true
		}
		return a.setGroupState(group, GroupStaged, nil /* reason */)
	case ObservedFailed:
		if canFail {
			a.failGroup(group, storedtext.Of(observed))
			return true
		}
	case ObservedOffline, ObservedFrozen:
		if canFail && a.rollout.Plan.Waves[group.Wave].OnOffline == OnOfflineFail {
			a.failGroup(group, observedReason(observed))
			return true
		}
		if a.missesItsWave(group) {
			return a.setObservedState(group, GroupOffline, observed)
		}
	}
	return a.setObservedState(group, waitingPhase, observed)
}

// observeReleased applies the observation of a group that was given the release, and has not delivered it yet.
func (a *advancer) observeReleased(group *catalogv1.RolloutGroup, observed *catalogv1.ObservedGroup) (phaseChanged bool) {
	// A group that has finished its soak is not waited for while the release is only starting there again.
	if observed.State == ObservedPending && a.staysSucceeded(group) {
		a.succeedGroup(group)
		return true
	}

	switch observed.State {
	case ObservedDelivered:
		a.succeedGroup(group)
		return true
	case ObservedFailed:
		a.failGroup(group, storedtext.Of(observed))
		return true
	case ObservedOffline, ObservedFrozen:
		switch a.rollout.Plan.Waves[group.Wave].OnOffline {
		case OnOfflineSkip:
			a.warn(a.rollout,
				storedtext.New("waited-no-more", "%s: waited for no more: %s", group.Group, observedReason(observed)))
			return a.setObservedState(group, GroupOffline, observed)
		case OnOfflineFail:
			a.failGroup(group, observedReason(observed))
			return true
		}
	}
	return a.setObservedState(group, GroupRunning, observed)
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
