package catalog

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// This file starts a rollout. The rollout has an "item" for each ref that it changes, and lists the refs whose
// images all groups have already as "unchanged". For each item it adds a "layer" to the ref's record: the new
// image, and the groups that should serve it. At first a layer names no group, and each wave adds its own. While
// the rollout runs, it "controls" these refs, which means that other changes of them are refused.

// checkHeadquarters performs the checks that all changes of rollouts have in common: this group must be
// headquarters, and must be allowed to publish.
func (m *Machine) checkHeadquarters() *Refusal {
	switch {
	// A catalog has no epoch until it is founded, or received from a parent.
	case m.position.Epoch == "":
		return refuse(ErrNoEpoch, "nothing was founded here")
	case !m.isHeadquarters:
		return refuse(ErrNotHeadquarters, "rollouts exist at headquarters only")
	}
	return m.checkMayPublish()
}

// WhyHeld returns a message that names the rollout which controls a ref, and explains how to change the ref.
// It returns "" if no rollout controls the ref.
func (s *Snapshot) WhyHeld(ref Ref) string {
	if r := s.ActiveRollout(ref); r != nil {
		return s.whyHeld(ref, r)
	}
	return ""
}

// whyHeld returns the message of WhyHeld for the rollout r. Its wording depends on the group's feature level.
func (s *state) whyHeld(ref Ref, r *catalogv1.Rollout) string { return s.groupRules().whyHeld(ref, r) }

// whyHeld returns the wording of the latest feature level.
func (currentRules) whyHeld(ref Ref, r *catalogv1.Rollout) string {
	return fmt.Sprintf("%s is under rollout %s, which is %s: wait for its end, abort it, or push a fix under another tag "+
		"and run: fanoutctl promote %s:TAG --as %s --supersede --others finish", ref, r.Id, r.Phase, ref.Repository, ref.Tag)
}

// underRollout returns the refusal for a change of a ref that the rollout r controls.
func underRollout(ref Ref, r *catalogv1.Rollout) *Refusal {
	return refuse(ErrUnderRollout, "%s is under rollout %s, which is %s: wait for its end, or abort it", ref,
		r.Id, r.Phase)
}

// startRollout starts a rollout, and returns the refs that changed. From then on, all sites that subscribe to
// its repositories fetch its content. Their tags move only when their wave releases to them.
func (m *Machine) startRollout(start *catalogv1.StartRollout, actor string) ([]Ref, *Refusal) {
	if err := m.checkHeadquarters(); err != nil {
		return nil, err
	}

	given := start.GetRollout()
	if err := validateStart(given, actor); err != nil {
		return nil, err
	}
	if err := m.refuseAwaitHealthy(given.Plan); err != nil {
		return nil, err
	}
	if err := m.refuseDuringGates(given.Plan); err != nil {
		return nil, err
	}
	if m.rollout(given.Id) != nil {
		return nil, refuse(ErrUnchanged, "rollout %s was started already", given.Id)
	}

	e := m.newEdit(RolloutPublisher(given.Id))
	// The rules depend on the feature level. For the latest level, this calls currentRules.start below.
	if err := e.rules.start(e, start, actor); err != nil {
		return nil, err
	}
	return e.commit(Ref{} /* no ref goes first */), nil
}

// start checks a new rollout against the policies, takes over its refs from other rollouts, and adds its
// layers.
func (currentRules) start(e *edit, start *catalogv1.StartRollout, actor string) *Refusal {
	if err := e.machine.refuseRolledBack(start); err != nil {
		return err
	}
	if err := e.machine.refuseUnapproved(start.Rollout); err != nil {
		return err
	}
	if err := e.machine.refuseUnadmittedRollout(start.Rollout); err != nil {
		return err
	}
	if err := e.machine.refuseUpgrade(start.Rollout); err != nil {
		return err
	}
	if err := e.takeOver(start, actor); err != nil {
		return err
	}

	rollout := e.newRollout(start.Rollout, actor)
	if err := e.copyNewerFields(rollout, start.Rollout); err != nil {
		return err
	}
	e.clearItemRelations(rollout)

	// Make room by settling earlier rollouts, which makes them final and merges their layers. Then put the new
	// layer on top.
	for i, it := range rollout.Items {
		e.settleBelow(e.mutableRecord(itemRef(it)), rollout)
		if err := e.addLayer(rollout, i); err != nil {
			return err
		}
	}

	e.addPlainStep(rollout, actor, catalogv1.RolloutStep_KIND_STARTED, storedtext.New("step-started", "started"))
	if len(rollout.Items) == 0 {
		e.endUnchanged(rollout)
		return nil
	}
	if start.DespiteRollback != "" {
		e.addPlainStep(rollout, actor, catalogv1.RolloutStep_KIND_STARTED_DESPITE_ROLLBACK,
			storedtext.New("started-despite-rollback", "started although images were rolled back: %s",
				storedtext.Quote(start.DespiteRollback)))
	}
	e.advance(rollout, observation{} /* the leader has observed nothing yet */)
	return nil
}

// copyNewerFields copies the fields of the given rollout that the oldest feature levels do not have. newRollout
// leaves them out, since all levels use it.
func (e *edit) copyNewerFields(rollout, given *catalogv1.Rollout) *Refusal {
	if err := validateReleaseFile(given.Release); err != nil {
		return err
	}
	rollout.Release = proto.CloneOf(given.Release)
	rollout.Urgent = given.Urgent && e.machine.level >= feature.Lifecycle
	for _, it := range given.Unchanged {
		rollout.Unchanged = append(rollout.Unchanged, proto.CloneOf(it))
	}
	return nil
}

// clearItemRelations clears the fields that relate the items of a new rollout to other rollouts. Only the machine
// may set these fields, so values that came with the command must not stay.
func (e *edit) clearItemRelations(rollout *catalogv1.Rollout) {
	for _, it := range rollout.Items {
		e.cover(it, noRollout) // No later rollout controls the item's ref.
		it.Replaced = false
		it.Shared = false
	}
}

// refuseTooMany refuses a new rollout if too many rollouts are running. ending is the number of running
// rollouts that the new one ends, which do not count.
func (s *state) refuseTooMany(ending int) *Refusal {
	running := 0
	s.rollouts.Scan(func(r *catalogv1.Rollout) bool {
		if !Ended(r) {
			running++
		}
		return true
	})
	if running-ending >= maxActive {
		return refuse(ErrInvalid, "%d rollouts are already running: end some", running)
	}
	return nil
}

// newRollout adds a rollout in its initial state to the edit, and returns it. It copies the items and the plan
// from the given rollout.
func (e *edit) newRollout(given *catalogv1.Rollout, actor string) *catalogv1.Rollout {
	rollout := &catalogv1.Rollout{
		Id:          given.Id,
		Plan:        proto.CloneOf(given.Plan),
		Phase:       RolloutPending,
		Actor:       actor,
		Started:     e.now(),
		Version:     1,
		Traceparent: given.Traceparent,
	}
	e.rollouts[rollout.Id] = rollout

	for _, it := range given.Items {
		it = proto.CloneOf(it)
		it.Referrers = uniteDescriptors(nil, it.Referrers) // This sorts them, and drops duplicates.
		rollout.Items = append(rollout.Items, it)
	}

	for i, w := range rollout.Plan.Waves {
		slices.Sort(w.Groups)
		rollout.Waves = append(rollout.Waves, &catalogv1.RolloutWave{
			Name:   w.Name,
			Phase:  WavePending,
			Soaked: durationpb.New(0),
		})
		for _, g := range w.Groups {
			rollout.Groups = append(rollout.Groups, &catalogv1.RolloutGroup{
				Group:  g,
				Wave:   uint32(i),
				Phase:  GroupPending,
				Before: make([]string, len(rollout.Items)), // addLayer fills in the earlier digests.
			})
		}
	}
	return rollout
}

// unchangedReason is the reason of a rollout that changed no ref.
var unchangedReason = storedtext.New("changed-nothing", "it changed nothing: all groups had its images before")

// endUnchanged ends a rollout whose images all groups have already. Such a rollout has no layers, and only
// records that there was a release. It is settled (final) at once, but the rollouts that brought its images
// can still be rolled back.
func (e *edit) endUnchanged(r *catalogv1.Rollout) {
	for _, w := range r.Waves {
		w.Phase = WaveSkipped
	}
	for _, g := range r.Groups {
		e.setGroupState(g, GroupSucceeded, nil /* reason */)
	}

	r.Wave = uint32(len(r.Waves))
	r.Settled = true
	e.endRollout(r, RolloutSucceeded, unchangedReason)
	e.addPlainStep(r, fanoutActor, catalogv1.RolloutStep_KIND_SUCCEEDED, storedtext.State(RolloutSucceeded))
}
