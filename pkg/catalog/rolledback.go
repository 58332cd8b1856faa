package catalog

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// RolledBackRefuse is the value of Policy.rolled_back with which an image that was rolled back can't be promoted.
const RolledBackRefuse = "refuse"

// RolledBack returns the rollout because of which an image should not ship again: it was rolled back, or a gate
// refused the image. It returns nil if there is none, or if the image has since succeeded in the same groups. If
// the rollout is no longer kept, the result has only its ID and what happened.
func (s *Snapshot) RolledBack(digest string) *catalogv1.Rollout {
	return s.lastFailure(digest, func(r *catalogv1.Rollout) bool { return UndoneOf(r) != nil || RefusedBy(r) != nil })
}

// lastRollback ignores gates, since policies have always done so.
func (s *state) lastRollback(digest string) *catalogv1.Rollout {
	return s.lastFailure(digest, func(r *catalogv1.Rollout) bool { return UndoneOf(r) != nil })
}

// lastFailure returns the last rollout with an image that has a fault; nil if the image succeeded in as many groups since.
func (s *state) lastFailure(digest string, failed func(*catalogv1.Rollout) bool) *catalogv1.Rollout {
	var decided, succeeded []*catalogv1.Rollout
	s.rollouts.Scan(func(r *catalogv1.Rollout) bool {
		if failed(r) && s.introduces(r, digest) || r.Phase == RolloutSucceeded && introducesUncovered(r, digest) {
			decided = append(decided, r)
		}
		return true
	})
	slices.SortStableFunc(decided, func(a, b *catalogv1.Rollout) int { return b.Started.AsTime().Compare(a.Started.AsTime()) })
	for _, r := range decided {
		switch {
		case !failed(r):
			succeeded = append(succeeded, r)
		case !succeededLater(r, digest, succeeded):
			return r
		}
	}
	return s.lastArchivedFailure(digest, failed, succeeded)
}

// succeededLater reports whether a later rollout brought an image of r to the same refs again, in all groups of r or in
// all groups that existed. A success in fewer groups, such as a lab, or under another ref does not count.
func succeededLater(r *catalogv1.Rollout, digest string, later []*catalogv1.Rollout) bool {
	return slices.ContainsFunc(later, func(x *catalogv1.Rollout) bool {
		return (x.GetPlan().GetAllGroups() || includesAllGroups(x.GetPlan(), r.GetPlan())) &&
			!slices.ContainsFunc(r.GetItems(), func(it *catalogv1.RolloutItem) bool {
				return it.GetTarget().GetDigest() == digest && itemOf(x, itemRef(it)).GetTarget().GetDigest() != digest
			})
	})
}

// includesAllGroups reports whether a plan has all groups of another one, which is empty if it is not known.
func includesAllGroups(p, other *catalogv1.Plan) bool {
	has := map[string]bool{}
	for _, w := range p.GetWaves() {
		for _, g := range w.Groups {
			has[g] = true
		}
	}
	return len(other.GetWaves()) > 0 && !slices.ContainsFunc(other.Waves, func(w *catalogv1.Wave) bool {
		return slices.ContainsFunc(w.Groups, func(g string) bool { return !has[g] })
	})
}

// RefusedBy returns the wave whose gate refused the images of a rollout that has ended; nil if none did.
func RefusedBy(r *catalogv1.Rollout) *catalogv1.RolloutWave {
	if r.GetPhase() != RolloutFailed && r.GetPhase() != RolloutAborted {
		return nil
	}
	for i, w := range r.Waves {
		if slices.ContainsFunc(w.Gates, func(g *catalogv1.RolloutGate) bool {
			return g.Result == GateFailed && !measuresBaseline(gateOfPlan(r, i, g)) // without a baseline, nothing was judged
		}) {
			return w
		}
	}
	return nil
}

// introducesUncovered reports whether an uncovered item of a rollout gives an image to a group that did not have it.
func introducesUncovered(r *catalogv1.Rollout, digest string) bool {
	return anyItemIntroduces(r, digest, func(it *catalogv1.RolloutItem) bool { return it.SupersededBy == "" })
}

// introduces reports whether a rollout gave an image to a group that did not have it. An image that a hotfix has
// replaced counts, but one that another product also has does not.
func (s *state) introduces(r *catalogv1.Rollout, digest string) bool {
	return anyItemIntroduces(r, digest, func(it *catalogv1.RolloutItem) bool { return !it.Shared && !s.isCoveredBySameImage(it) })
}

// anyItemIntroduces reports whether an item that kind selects gives an image to a group that did not have it.
func anyItemIntroduces(r *catalogv1.Rollout, digest string, selects func(*catalogv1.RolloutItem) bool) bool {
	for i, it := range r.Items {
		if it.GetTarget().GetDigest() == digest && selects(it) && slices.ContainsFunc(r.Groups,
			func(g *catalogv1.RolloutGroup) bool { return i < len(g.Before) && g.Before[i] != digest }) {
			return true
		}
	}
	return false
}

// Kept returns the refs with the image of a rollout that a group still has after a rollback, since it had them before,
// while other groups went back to an older image. Headquarters does if somebody pushed the tag itself.
func Kept(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) (refs []string) {
	isUndone := r.GetPhase() == RolloutRollingBack || r.GetPhase() == RolloutRolledBack // also before the group's wave
	if !isUndone && g.GetPhase() != GroupRolledBack {
		return nil
	}
	for i, it := range r.GetItems() {
		digest := it.GetTarget().GetDigest()
		older := func(x *catalogv1.RolloutGroup) bool {
			return i < len(x.Before) && x.Before[i] != "" && x.Before[i] != digest
		}
		if it.GetSupersededBy() == "" && i < len(g.Before) && g.Before[i] == digest && slices.ContainsFunc(r.Groups, older) {
			refs = append(refs, itemRef(it).String())
		}
	}
	return refs
}

// UndoneOf returns who rolled a rollout back, and why; nil if nobody did.
func UndoneOf(r *catalogv1.Rollout) *catalogv1.Undone {
	if r.GetUndone() == nil && (isRollingBack(r) || r.GetPhase() == RolloutRolledBack) {
		return undoneFromSteps(r)
	}
	return r.GetUndone()
}

// DescribeUndone says who rolled a rollout back, when and why.
func DescribeUndone(u *catalogv1.Undone) string {
	text := "rolled back by " + u.GetBy()
	if u.GetAt() != nil {
		text += " at " + formatTime(u.At.AsTime())
	}
	if u.GetReason() != "" {
		text += " (" + u.Reason + ")"
	}
	return text
}

// DescribeFault says why the images of a rollout should not ship again.
func DescribeFault(r *catalogv1.Rollout) string {
	w := RefusedBy(r)
	if UndoneOf(r) != nil || w == nil {
		return DescribeUndone(UndoneOf(r))
	}
	text := "refused by a gate of wave " + w.Name
	if w.Reason != "" {
		text += " (" + w.Reason + ")"
	}
	return text
}

// refuseRolledBack refuses images that were rolled back, where a policy says so, unless a person says why they may ship
// again. Images that went back together may come again with another version of one of them: that is the fix.
func (m *Machine) refuseRolledBack(start *catalogv1.StartRollout) *Refusal {
	if err := validateText(start.DespiteRollback); err != nil || start.DespiteRollback != "" {
		return err
	}
	together := slices.Concat(start.Rollout.Items, start.Rollout.Unchanged) // the fix may be everywhere already
	for _, it := range start.Rollout.Items {
		policy := m.policyFor(it.Repository)
		if policy.GetRolledBack() != RolledBackRefuse {
			continue
		}
		if r := m.lastRollback(it.Target.Digest); r != nil && !Fixes(together, r) {
			return refuse(ErrInvalid, "%s: %s was %s, and the policy %s refuses to promote it again: push a fixed image, or if the "+
				"image was not the cause, say so with --despite-rollback REASON", itemRef(it), it.Target.Digest, DescribeUndone(UndoneOf(r)), policy.Name)
		}
	}
	return nil
}

// Fixes reports whether a promotion has a new version of an image that was rolled back. The other images of that
// rollout may then ship again. An image that groups had before the rollout is not new.
func Fixes(items []*catalogv1.RolloutItem, back *catalogv1.Rollout) bool {
	for i, was := range back.Items {
		before := func(digest string) bool {
			return slices.ContainsFunc(back.Groups, func(g *catalogv1.RolloutGroup) bool { return i < len(g.Before) && g.Before[i] == digest })
		}
		if anyItemIntroduces(back, was.GetTarget().GetDigest(), func(it *catalogv1.RolloutItem) bool { return !it.Shared }) && slices.ContainsFunc(items, func(it *catalogv1.RolloutItem) bool {
			return it.Repository == was.Repository && it.Target.Digest != was.Target.Digest && !before(it.Target.Digest)
		}) {
			return true
		}
	}
	return false
}

// CheckStart returns the refusal that the start of a rollout would get; nil: it would start. It changes nothing.
func (s *Snapshot) CheckStart(start *catalogv1.StartRollout, actor string) error {
	// A machine with what a start may change, and the rest as it is.
	m := New()
	records := m.records
	rollouts := m.rollouts
	deletions := m.deletions
	m.state = s.state
	m.level = s.groupLevel
	m.records = records
	m.rollouts = rollouts
	m.deletions = deletions
	add := func(it *catalogv1.RolloutItem) {
		if rec, ok := s.get(itemRef(it)); ok {
			m.put(rec)
		}
	}
	for _, it := range start.GetRollout().GetItems() {
		add(it)
	}
	s.rollouts.Scan(func(r *catalogv1.Rollout) bool {
		m.rollouts.Set(r)
		for _, it := range r.Items {
			if !r.Settled {
				add(it)
			}
		}
		return true
	})
	if _, err := m.startRollout(start, actor); err != nil {
		return err
	}
	return nil
}
