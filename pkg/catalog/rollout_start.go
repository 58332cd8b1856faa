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

// checkHeadquarters performs the checks that all changes of rollouts have in common.
func (m *Machine) checkHeadquarters() *Refusal {
	switch {
	case m.position.Epoch == "":
		return refuse(ErrNoEpoch, "nothing was founded here")
	case !m.isHeadquarters:
		return refuse(ErrNotHeadquarters, "rollouts exist at headquarters only")
	}
	return m.checkPublishes()
}

// WhyHeld says which rollout controls a ref, and what to do to change the ref; "" if none does.
func (s *Snapshot) WhyHeld(ref Ref) string {
	if r := s.ActiveRollout(ref); r != nil {
		return s.whyHeld(ref, r)
	}
	return ""
}

func (s *state) whyHeld(ref Ref, r *catalogv1.Rollout) string { return s.groupRules().whyHeld(ref, r) }

func (current) whyHeld(ref Ref, r *catalogv1.Rollout) string {
	return fmt.Sprintf("%s is under rollout %s, which is %s: wait for its end, abort it, or push a fix under another tag "+
		"and run: fanoutctl promote %s:TAG --as %s --supersede --others finish", ref, r.Id, r.Phase, ref.Repository, ref.Tag)
}

func underRollout(ref Ref, r *catalogv1.Rollout) *Refusal {
	return refuse(ErrUnderRollout, "%s is under rollout %s, which is %s: wait for its end, or abort it", ref,
		r.Id, r.Phase)
}

// startRollout starts a promotion. From now on all sites in scope fetch its content, but no tag has moved.
func (m *Machine) startRollout(s *catalogv1.StartRollout, actor string) ([]Ref, *Refusal) {
	if err := m.checkHeadquarters(); err != nil {
		return nil, err
	}
	given := s.GetRollout()
	if err := validateStart(given, actor); err != nil {
		return nil, err
	}
	if err := m.refuseAwait(given.Plan); err != nil {
		return nil, err
	}
	if m.rollout(given.Id) != nil {
		return nil, refuse(ErrUnchanged, "rollout %s was started already", given.Id)
	}
	e := m.edit(RolloutPublisher(given.Id))
	if err := e.rules.start(e, s, actor); err != nil {
		return nil, err
	}
	return e.commit(Ref{}), nil
}

// start checks a new rollout against the policies, takes over its refs, and adds its layers.
func (current) start(e *edit, s *catalogv1.StartRollout, actor string) *Refusal {
	if err := e.m.refuseRolledBack(s); err != nil {
		return err
	}
	if err := e.m.refuseUnapproved(s.Rollout); err != nil {
		return err
	}
	if err := e.takeOver(s, actor); err != nil {
		return err
	}
	r := e.newRollout(s.Rollout, actor)
	if err := validateReleaseFile(s.Rollout.Release); err != nil {
		return err
	}
	r.Release = proto.CloneOf(s.Rollout.Release)
	r.Urgent = s.Rollout.Urgent && e.m.level >= feature.Lifecycle
	for _, it := range s.Rollout.Unchanged {
		r.Unchanged = append(r.Unchanged, proto.CloneOf(it))
	}
	for _, it := range r.Items { // only the machine sets these
		e.cover(it, "")
		it.Replaced = false
		it.Shared = false
	}
	for i, it := range r.Items {
		e.settleBelow(e.record(itemRef(it)), r)
		if err := e.addLayer(r, i); err != nil {
			return err
		}
	}
	e.step(r, actor, catalogv1.RolloutStep_KIND_STARTED, storedtext.New("step-started", "started"))
	if len(r.Items) == 0 {
		e.endUnchanged(r)
		return nil
	}
	if s.DespiteRollback != "" {
		e.step(r, actor, catalogv1.RolloutStep_KIND_STARTED_DESPITE_ROLLBACK,
			storedtext.New("started-despite-rollback", "started although images were rolled back: %s", storedtext.Quote(s.DespiteRollback)))
	}
	e.advance(r, observed{})
	return nil
}

// refuseTooMany refuses a new rollout if too many are running, not counting those that it ends.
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

// newRollout adds a rollout in its initial state, with the items and the plan of the given one.
func (e *edit) newRollout(given *catalogv1.Rollout, actor string) *catalogv1.Rollout {
	r := &catalogv1.Rollout{
		Id:          given.Id,
		Plan:        proto.CloneOf(given.Plan),
		Phase:       RolloutPending,
		Actor:       actor,
		Started:     e.now(),
		Version:     1,
		Traceparent: given.Traceparent,
	}
	e.rollouts[r.Id] = r
	for _, it := range given.Items {
		it = proto.CloneOf(it)
		it.Referrers = uniteDescriptors(nil, it.Referrers)
		r.Items = append(r.Items, it)
	}
	for i, w := range r.Plan.Waves {
		slices.Sort(w.Groups)
		r.Waves = append(r.Waves, &catalogv1.RolloutWave{
			Name:   w.Name,
			Phase:  WavePending,
			Soaked: durationpb.New(0),
		})
		for _, g := range w.Groups {
			r.Groups = append(r.Groups, &catalogv1.RolloutGroup{
				Group:  g,
				Wave:   uint32(i),
				Phase:  GroupPending,
				Before: make([]string, len(r.Items)),
			})
		}
	}
	return r
}

var unchangedReason = storedtext.New("changed-nothing", "it changed nothing: all groups had its images before")

// endUnchanged ends a rollout whose images all groups have already. It has no layers, and only records a release.
// The rollouts that brought the images can still be rolled back.
func (e *edit) endUnchanged(r *catalogv1.Rollout) {
	for _, w := range r.Waves {
		w.Phase = WaveSkipped
	}
	for _, g := range r.Groups {
		e.set(g, GroupSucceeded, nil)
	}
	r.Wave = uint32(len(r.Waves))
	r.Settled = true
	e.end(r, RolloutSucceeded, unchangedReason)
	e.step(r, fanout, catalogv1.RolloutStep_KIND_SUCCEEDED, storedtext.State(RolloutSucceeded))
}
