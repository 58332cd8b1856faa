package catalog

import (
	"maps"
	"slices"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// edit is a change in progress that may affect several records and rollouts. It works on copies, and stores
// them only in commit. So a change that is refused halfway modifies nothing.
//
// A command calls Machine.newEdit, reads with readRecord and readRollout, modifies the results of
// mutableRecord and mutableRollout, and finally calls commit. The methods from setGroupState on are helpers
// that set the phases of a rollout and add "steps", the entries of its history.
type edit struct {
	machine *Machine
	// rules are the rules of the feature level at which the change is applied. The methods of currentRules in
	// this file are those of the latest level, which older levels may override.
	rules rules
	// publisher becomes the publisher of the changed records.
	publisher string

	// records contains the copies of the records that the edit may modify.
	records map[Ref]*catalogv1.Record
	// rollouts contains the copies of the rollouts that the edit may modify, by ID. A dropped rollout has a nil entry.
	rollouts map[string]*catalogv1.Rollout

	// touched contains the refs whose records get a new revision even if nothing in them changes.
	touched map[Ref]bool
	// keepsAuthor are the refs whose records keep their publisher and their time in the new revision.
	keepsAuthor []Ref
	// lostDigests are the digests that lost when an operator decided a conflict. They go into the history of
	// the ref that the command names.
	lostDigests []string
	// lostRecord is the record that a restore takes back, with its original revision. It is nil for other changes.
	lostRecord *catalogv1.Record
	// decisions lists, for each ref, the images that this edit chooses, with the time of that choice: see
	// decisions.go.
	decisions map[Ref][]*catalogv1.Decision
}

func (m *Machine) newEdit(publisher string) *edit {
	return &edit{
		machine:   m,
		rules:     m.commandRules(),
		publisher: publisher,
		records:   map[Ref]*catalogv1.Record{},
		rollouts:  map[string]*catalogv1.Rollout{},
		touched:   map[Ref]bool{},
	}
}

// mutableRecord returns the edit's copy of a record, or nil if the ref has no record. The caller may modify
// the fields of the copy and of each element of its Releases, but not the slices and messages to which these
// fields point.
func (e *edit) mutableRecord(ref Ref) *catalogv1.Record {
	if rec, ok := e.records[ref]; ok {
		return rec
	}
	stored, ok := e.machine.get(ref)
	if !ok {
		return nil
	}

	rec := copyRecord(stored)
	rec.Releases = make([]*catalogv1.Release, len(stored.Releases))
	for i, r := range stored.Releases {
		rec.Releases[i] = copyRelease(r)
	}
	e.records[ref] = rec
	return rec
}

// readRecord returns a record with the changes of this edit, or nil if the ref has no record. The caller must
// not modify it.
func (e *edit) readRecord(ref Ref) *catalogv1.Record {
	if rec, ok := e.records[ref]; ok {
		return rec
	}
	rec, _ := e.machine.get(ref)
	return rec
}

// mutableRollout returns the edit's copy of a rollout, which the caller may modify. It returns nil if there is
// no such rollout.
func (e *edit) mutableRollout(id string) *catalogv1.Rollout {
	if r, ok := e.rollouts[id]; ok {
		return r
	}
	stored := e.machine.rollout(id)
	if stored == nil {
		return nil
	}
	r := proto.CloneOf(stored)
	e.rollouts[id] = r
	return r
}

// reviseRollout is like mutableRollout, but gives the rollout a new version, so that the leader observes it
// again. The rollout must exist.
func (e *edit) reviseRollout(id string) *catalogv1.Rollout {
	r := e.mutableRollout(id)
	r.Version++
	return r
}

// dropRollout removes a rollout. It must be called only during commit, because it changes the machine at once.
func (e *edit) dropRollout(r *catalogv1.Rollout) {
	e.rollouts[r.Id] = nil
	e.machine.rollouts.Delete(r)
}

// readRollout returns a rollout with the changes of this edit, or nil if there is no such rollout. The caller
// must not modify it.
func (e *edit) readRollout(id string) *catalogv1.Rollout {
	if r, ok := e.rollouts[id]; ok {
		return r
	}
	return e.machine.rollout(id)
}

// commit stores the changes in the machine, and returns the refs whose records have changed. Each of these
// records gets a revision of its own. named is the ref that the command names, or the zero Ref if it names none.
// That ref gets the next revision, and the others follow in the order of refs.
func (e *edit) commit(named Ref) (changed []Ref) {
	// These calls come first, since they may add records to the edit.
	e.limitEnded()
	rolledBackDigests := e.noteRollbacks()
	e.decidePurges()

	for _, ref := range e.refsInCommitOrder(named) {
		if e.commitRecord(ref, ref == named, rolledBackDigests[ref]) {
			changed = append(changed, ref)
		}
	}
	e.commitRollouts()
	return changed
}

// refsInCommitOrder returns the refs of the edit's records in sorted order, but with named at the front.
func (e *edit) refsInCommitOrder(named Ref) []Ref {
	refs := slices.SortedFunc(maps.Keys(e.records), Ref.Compare)
	if i := slices.Index(refs, named); i > 0 {
		refs = slices.Delete(refs, i, i+1)
		refs = slices.Insert(refs, 0, named)
	}
	return refs
}

// commitRecord stores the edit's copy of a record under the next revision. It reports false if the record needs
// no new revision. isNamed is true if the command names this ref.
func (e *edit) commitRecord(ref Ref, isNamed bool, rolledBackDigests []string) (isChanged bool) {
	rec := e.records[ref]
	stored, _ := e.machine.get(ref)
	var lostDigests []string
	if isNamed {
		lostDigests = e.lostDigests
	}
	needsRevision := !proto.Equal(stored, rec) || len(lostDigests) > 0 || e.touched[ref]
	if !needsRevision {
		return false
	}

	if !isNamed {
		// This change is no push to the ref, but comes from a rollout, for example. So clear the origin and the
		// trace of the last push: no site may treat the change as a push to its own registry.
		rec.Traceparent = ""
		rec.Origin = ""
	}
	e.updateLifecycle(stored, rec, rolledBackDigests)

	rec.Revision = e.machine.position.Revision + 1
	if !slices.Contains(e.keepsAuthor, ref) {
		rec.PublishedAt = e.machine.now()
		rec.PublishedBy = e.publisher
	}
	rec.History = nextHistory(stored, rec, lostDigests)
	rec.MaxFreeze = e.machine.maxFreeze(ref.Repository)
	if len(rec.Releases) == 0 {
		rec.Releases = nil
	}

	if isNamed && e.lostRecord != nil {
		e.machine.saveLostRecord(e.lostRecord, rec)
	} else {
		e.machine.saveFormerRecord(rec)
	}
	e.machine.commit(rec)
	return true
}

// updateLifecycle updates what rec says about its deletion, expiry, age and urgency. stored is the record that
// rec replaces, or nil.
func (e *edit) updateLifecycle(stored, rec *catalogv1.Record, rolledBackDigests []string) {
	// A record that is not a tombstone (a deleted ref) keeps nothing of an earlier deletion.
	if !Tombstone(rec) {
		rec.RemovalTraceparent = ""
		clearPurge(rec)
	}

	reviveBase(stored, rec)      // An expiry that no longer applies ends.
	e.keepOrder(stored, rec)     // The change does not make the image count as newer.
	e.keepPromotion(stored, rec) // The time of the last promotion stays.
	e.makeUrgentForRollout(rec)

	// If headquarters was restored from a backup, also store when each image was chosen or rolled back.
	e.setDecisions(stored, rec, rolledBackDigests)
	e.listRolledBackBuilds(stored, rec, rolledBackDigests)
}

// commitRollouts stores the edit's copies of the rollouts.
func (e *edit) commitRollouts() {
	for _, id := range slices.Sorted(maps.Keys(e.rollouts)) {
		r := e.rollouts[id]
		if r == nil {
			continue // The rollout was dropped.
		}
		e.setPhaseOfNewSteps(r)
		e.machine.rollouts.Set(r)
		e.machine.rememberReleaseFile(r)
	}
}

// setPhaseOfNewSteps gives the steps that this edit has added the phase in which the edit leaves the rollout.
// They are the last steps, have the current time, and have no phase yet.
func (e *edit) setPhaseOfNewSteps(r *catalogv1.Rollout) {
	for _, s := range slices.Backward(r.Steps) {
		isOldStep := s.Phase != "" || s.At.AsTime().Before(e.machine.clock)
		if isOldStep {
			return
		}
		s.Phase = r.Phase
	}
}

// setGroupState sets the phase and the reason of a group, and clears its blocker, which is what keeps the
// rollout from changing the group. It reports whether the phase has changed.
func (e *edit) setGroupState(g *catalogv1.RolloutGroup, phase string, reason *storedtext.Text) (phaseChanged bool) {
	g.Reason, g.Why = e.textFields(reason, maxReason)
	e.rules.setBlocker(g, catalogv1.Obstacle_OBSTACLE_NONE)
	return e.setGroupPhase(g, phase)
}

// setObservedState is like setGroupState, but takes the reason and the blocker from an observation.
func (e *edit) setObservedState(g *catalogv1.RolloutGroup, phase string, o *catalogv1.ObservedGroup) (phaseChanged bool) {
	g.Reason, g.Why = e.textFields(observedReason(o), maxReason)
	e.rules.setBlocker(g, o.Obstacle)
	return e.setGroupPhase(g, phase)
}

// setBlocker stores what keeps the rollout from changing a group, such as a freeze or a budget.
func (currentRules) setBlocker(g *catalogv1.RolloutGroup, o catalogv1.Obstacle) { g.Obstacle = o }

// blocker returns what keeps the rollout from changing a group.
func (currentRules) blocker(g *catalogv1.RolloutGroup) catalogv1.Obstacle { return ObstacleOf(g) }

// setGroupPhase is like setGroupState, but the group keeps its reason and its blocker.
func (e *edit) setGroupPhase(g *catalogv1.RolloutGroup, phase string) (phaseChanged bool) {
	if g.Phase == phase {
		return false
	}

	// Waited counts against the group's deadline, and starts again in each phase. The exception is a change
	// between "staging" and "staged". A new leader returns a group to "staging" until its sites have reported
	// their content again, and that must not extend the deadline.
	wasStaging := g.Phase == GroupStaging || g.Phase == GroupStaged
	isStaging := phase == GroupStaging || phase == GroupStaged
	keepsWaitingTime := wasStaging && isStaging
	if !keepsWaitingTime {
		g.Waited = nil
	}

	g.Phase = phase
	g.Since = e.now()
	g.Awaited = false
	return true
}

// endRollout ends a rollout in the given phase. It changes no record, so the groups keep the images that they
// were given.
func (e *edit) endRollout(r *catalogv1.Rollout, phase string, reason *storedtext.Text) {
	r.Phase = phase
	r.ResumePhase = ""
	r.Ended = e.now()
	r.Reason, r.Why = e.textFields(reason, maxText)
	if phase == RolloutFailed || phase == RolloutAborted {
		e.closeWaves(r, reason)
	}
}

// closeWaves ends the waves of a rollout that stops early. The current wave fails, and the waves that have not
// begun are skipped. But if an earlier wave has stopped the rollout, that wave fails instead of the current one.
func (e *edit) closeWaves(r *catalogv1.Rollout, reason *storedtext.Text) {
	for _, g := range r.Groups {
		g.Awaited = false
		if running.IsDeferred(g) {
			e.setGroupPhase(g, GroupPending) // The rollout has not reached the group, and now never will.
		}
	}

	earlierWaveFailed := false
	for _, w := range r.Waves {
		// Only failWave gives a reason to a wave that has succeeded.
		failedLate := w.Phase == WaveSucceeded && w.Reason != "" && e.hasContinuousChecks()
		switch {
		case failedLate:
			w.Phase = WaveFailed
			earlierWaveFailed = true
		case w.Phase == WaveSucceeded, w.Phase == WaveFailed, w.Phase == WaveSkipped:
			// The wave has ended already.
		case w.Phase == WavePending, earlierWaveFailed && w.Reason == "":
			w.Phase = WaveSkipped
		default:
			w.Phase = WaveFailed
			w.Closed = e.now()
			if w.Reason == "" {
				w.Reason, w.Why = e.textFields(reason, maxText)
			}
		}
	}
}

// addPlainStep adds a step that has only an actor, a kind and a text to a rollout's history.
func (e *edit) addPlainStep(r *catalogv1.Rollout, actor string, kind catalogv1.RolloutStep_Kind, text *storedtext.Text) {
	e.addStep(r, &catalogv1.RolloutStep{Actor: actor, Kind: kind, What: text})
}

// stopTexts contains the words with which the steps of addStopStep begin.
var stopTexts = map[catalogv1.RolloutStep_Kind]*storedtext.Text{
	catalogv1.RolloutStep_KIND_ABORTED:      storedtext.State(RolloutAborted),
	catalogv1.RolloutStep_KIND_FAILED:       storedtext.State(RolloutFailed),
	catalogv1.RolloutStep_KIND_PAUSED:       storedtext.State(RolloutPaused),
	catalogv1.RolloutStep_KIND_ROLLING_BACK: storedtext.New("step-rolling-back", "rolling back"),
	catalogv1.RolloutStep_KIND_ROLLED_BACK:  storedtext.New("step-rolled-back", "rolled back"),
}

// addStopStep adds a step in which the machine pauses, ends or rolls back a rollout for the given reason. kind
// must be a key of stopTexts.
func (e *edit) addStopStep(r *catalogv1.Rollout, kind catalogv1.RolloutStep_Kind, reason *storedtext.Text) {
	e.addStep(r, &catalogv1.RolloutStep{
		Actor:  fanoutActor,
		Kind:   kind,
		Reason: reason.GetText(),
		What:   storedtext.New("colon", "%s: %s", stopTexts[kind], reason),
	})
}

// warn adds a step about a problem with a group, or about an effect of another rollout.
func (e *edit) warn(r *catalogv1.Rollout, text *storedtext.Text) {
	e.addPlainStep(r, fanoutActor, catalogv1.RolloutStep_KIND_WARNING, text)
}

// addStep adds a step to a rollout's history. It sets the step's time, and derives its text from s.What.
//
// The text is only for people. But it is part of the replicated state, so a new wording is a changed rule that
// needs a feature level: see package feature.
func (e *edit) addStep(r *catalogv1.Rollout, s *catalogv1.RolloutStep) {
	s.At = e.now()
	s.Reason = clip(s.Reason, maxText)
	s.Text, s.What = e.textFields(s.What, maxText)
	e.rules.addStep(r, s)
}

// addStep stores a step, and drops the oldest ones if there are too many.
func (currentRules) addStep(r *catalogv1.Rollout, s *catalogv1.RolloutStep) {
	if int(r.Wave) < len(r.Waves) {
		s.Wave = r.Waves[r.Wave].Name
	}
	r.Steps = append(r.Steps, s)
	if n := len(r.Steps); n > maxSteps {
		r.Steps = slices.Delete(r.Steps, 0, n-maxSteps)
	}
}

// now returns the machine's clock. Unlike Machine.now, it never uses the command's own time, and never returns nil.
func (e *edit) now() *timestamppb.Timestamp { return timestamppb.New(e.machine.clock) }

// clip shortens a text to at most n bytes. A shortened text ends with an ellipsis, so n must be at least 3.
func clip(s string, n int) string {
	if len(s) <= n {
		return s
	}
	cut := n - len("…")
	for cut > 0 && !utf8.RuneStart(s[cut]) {
		cut--
	}
	return s[:cut] + "…"
}

// addElapsed returns the sum of d and elapsed, but at most maxElapsed.
func addElapsed(d *durationpb.Duration, elapsed time.Duration) *durationpb.Duration {
	return durationpb.New(min(d.AsDuration()+elapsed, maxElapsed))
}
