package catalog

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// An image that was rolled back, or that a gate has refused, should not be promoted again by accident. This
// file finds the rollout in which that happened. The image is known by its digest, and counts as failed until
// a later rollout succeeds with it. undone.go keeps this information for the rollouts that are archived.
//
// A rollout has an "item" for each ref that it changes, and RolloutGroup.Before[i] is the digest that a group
// had for item i before. A rollout "introduces" an image if one of its groups did not have that image before.
// An item is "covered" if a later rollout has taken control of its ref. Its SupersededBy then names that
// rollout.

// RolledBackRefuse is the value of Policy.rolled_back that forbids the promotion of an image that was rolled
// back.
const RolledBackRefuse = "refuse"

// RolledBack returns the rollout in which an image was rolled back, or refused by a gate. Such an image should
// not ship again. RolledBack returns nil if there is no such rollout, or if the image has since succeeded in
// the same groups. If the catalog no longer has the rollout, the result contains only its ID and its outcome.
func (s *Snapshot) RolledBack(digest string) *catalogv1.Rollout {
	failed := func(r *catalogv1.Rollout) bool { return UndoneOf(r) != nil || RefusedBy(r) != nil }
	return s.lastFailure(digest, failed)
}

// lastRollback is like Snapshot.RolledBack, but ignores the images that a gate has refused. The check of a policy
// uses it: the policy forbids only images that were rolled back.
func (s *state) lastRollback(digest string) *catalogv1.Rollout {
	return s.lastFailure(digest, func(r *catalogv1.Rollout) bool { return UndoneOf(r) != nil })
}

// lastFailure returns the latest rollout that introduced an image and for which failed returns true. It
// ignores a rollout if the image has since succeeded in the same groups, and returns nil if none is left.
func (s *state) lastFailure(digest string, failed func(*catalogv1.Rollout) bool) *catalogv1.Rollout {
	var laterSuccesses []*catalogv1.Rollout
	for _, r := range s.failuresAndSuccesses(digest, failed) {
		if !failed(r) {
			laterSuccesses = append(laterSuccesses, r)
			continue
		}
		if !hasSucceededLater(r, digest, laterSuccesses) {
			return r
		}
	}
	return s.lastArchivedFailure(digest, failed, laterSuccesses)
}

// failuresAndSuccesses returns the rollouts that introduced an image and then failed or succeeded, newest first.
func (s *state) failuresAndSuccesses(digest string, failed func(*catalogv1.Rollout) bool) []*catalogv1.Rollout {
	var rollouts []*catalogv1.Rollout
	for r := range s.rollouts.Scan {
		isFailure := failed(r) && s.introduces(r, digest)
		isSuccess := r.Phase == RolloutSucceeded && introducesUncovered(r, digest)
		if isFailure || isSuccess {
			rollouts = append(rollouts, r)
		}
	}
	slices.SortStableFunc(rollouts, func(a, b *catalogv1.Rollout) int {
		return b.Started.AsTime().Compare(a.Started.AsTime())
	})
	return rollouts
}

// hasSucceededLater reports whether an image has succeeded since it failed. failure is the rollout in which it failed.
// One of laterSuccesses must meet both conditions:
//
//   - It included all groups of failure, or its plan was for all groups. A success in a lab does not count.
//   - It brought the image to the same refs as failure.
func hasSucceededLater(failure *catalogv1.Rollout, digest string, laterSuccesses []*catalogv1.Rollout) bool {
	for _, success := range laterSuccesses {
		hasSameGroups := success.GetPlan().GetAllGroups() || includesAllGroups(success.GetPlan(), failure.GetPlan())
		if hasSameGroups && hasImageAtSameRefs(success, failure, digest) {
			return true
		}
	}
	return false
}

// hasImageAtSameRefs reports whether the rollout r has an image at every ref at which the other rollout has it.
func hasImageAtSameRefs(r, other *catalogv1.Rollout, digest string) bool {
	for _, it := range other.GetItems() {
		if it.GetTarget().GetDigest() != digest {
			continue
		}
		if itemOf(r, itemRef(it)).GetTarget().GetDigest() != digest {
			return false
		}
	}
	return true
}

// includesAllGroups reports whether the plan p has all groups of another plan. It returns false if the other
// plan is empty, which means that it is not known.
func includesAllGroups(p, other *catalogv1.Plan) bool {
	has := map[string]bool{}
	for _, w := range p.GetWaves() {
		for _, g := range w.Groups {
			has[g] = true
		}
	}

	if len(other.GetWaves()) == 0 {
		return false
	}
	for _, w := range other.Waves {
		for _, g := range w.Groups {
			if !has[g] {
				return false
			}
		}
	}
	return true
}

// RefusedBy returns the wave whose gate refused the images of a rollout that has failed or was aborted. It
// returns nil if no gate did.
func RefusedBy(r *catalogv1.Rollout) *catalogv1.RolloutWave {
	if r.GetPhase() != RolloutFailed && r.GetPhase() != RolloutAborted {
		return nil
	}

	for i, w := range r.Waves {
		// If a gate fails to measure a baseline, it has not tested the images.
		hasRefused := func(g *catalogv1.RolloutGate) bool {
			return g.Result == GateFailed && !measuresBaseline(gateOfPlan(r, i, g))
		}
		if slices.ContainsFunc(w.Gates, hasRefused) {
			return w
		}
	}
	return nil
}

// introducesUncovered reports whether a rollout introduces an image with an item that no later rollout covers.
// See anyItemIntroduces.
func introducesUncovered(r *catalogv1.Rollout, digest string) bool {
	return anyItemIntroduces(r, digest, func(it *catalogv1.RolloutItem) bool { return it.SupersededBy == "" })
}

// introduces reports whether a rollout introduces an image that is its own, so that its failure counts against the
// image. Unlike in introducesUncovered, the image counts even if a hotfix has replaced it. It is not the rollout's
// own if another rollout needs the image (Shared), or has promoted the same image.
func (s *state) introduces(r *catalogv1.Rollout, digest string) bool {
	isOwn := func(it *catalogv1.RolloutItem) bool { return !it.Shared && !s.isCoveredBySameImage(it) }
	return anyItemIntroduces(r, digest, isOwn)
}

// anyItemIntroduces reports whether an item of a rollout introduces an image, which means that the item has
// this image, and that some group of the rollout did not have it before. Only the items for which selects
// returns true count.
func anyItemIntroduces(r *catalogv1.Rollout, digest string, selects func(*catalogv1.RolloutItem) bool) bool {
	for i, it := range r.Items {
		lackedImage := func(g *catalogv1.RolloutGroup) bool { return i < len(g.Before) && g.Before[i] != digest }
		if it.GetTarget().GetDigest() == digest && selects(it) && slices.ContainsFunc(r.Groups, lackedImage) {
			return true
		}
	}
	return false
}

// Kept returns the refs for which a group keeps the rollout's image after a rollback, while other groups go
// back to an older image. That happens if the group had the image before the rollout, as headquarters does if
// somebody pushed the tag itself.
func Kept(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) (refs []string) {
	// The phase of the rollout counts, too, since the rollback may have begun before the group's wave.
	hasRollback := r.GetPhase() == RolloutRollingBack || r.GetPhase() == RolloutRolledBack || g.GetPhase() == GroupRolledBack
	if !hasRollback {
		return nil
	}

	for i, it := range r.GetItems() {
		if it.GetSupersededBy() != "" {
			continue // A covered item does not go back.
		}
		digest := it.GetTarget().GetDigest()
		if hadBefore(g, i, digest) && anyGroupHadOtherImage(r, i, digest) {
			refs = append(refs, itemRef(it).String())
		}
	}
	return refs
}

// hadBefore reports whether a group had an image for an item before the rollout.
func hadBefore(g *catalogv1.RolloutGroup, itemIndex int, digest string) bool {
	return itemIndex < len(g.Before) && g.Before[itemIndex] == digest
}

// anyGroupHadOtherImage reports whether some group had an item's tag before the rollout, but not with this digest.
func anyGroupHadOtherImage(r *catalogv1.Rollout, itemIndex int, digest string) bool {
	return slices.ContainsFunc(r.Groups, func(g *catalogv1.RolloutGroup) bool {
		hadTag := itemIndex < len(g.Before) && g.Before[itemIndex] != ""
		return hadTag && g.Before[itemIndex] != digest
	})
}

// UndoneOf returns who rolled a rollout back, when and why. It returns nil if the rollout was not rolled back.
func UndoneOf(r *catalogv1.Rollout) *catalogv1.Undone {
	// Before feature level 3, a rollback was recorded only in the steps, which are the rollout's history.
	hasRollback := isRollingBack(r) || r.GetPhase() == RolloutRolledBack
	if r.GetUndone() == nil && hasRollback {
		return undoneFromSteps(r)
	}
	return r.GetUndone()
}

// DescribeUndone returns a phrase for people that names who rolled a rollout back, when and why.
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

// DescribeFault returns a phrase for people that explains why the images of a rollout should not ship again. r
// is a result of [Snapshot.RolledBack].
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

// refuseRolledBack refuses a new rollout if it has an image that was rolled back, and the image's policy
// forbids that. A person can override the policy by giving a reason.
//
// If several images were rolled back together, nobody knows which of them was bad. So they may ship again
// together with a new version of one of them: see Fixes.
func (m *Machine) refuseRolledBack(start *catalogv1.StartRollout) *Refusal {
	if err := validateText(start.DespiteRollback); err != nil {
		return err
	}
	if start.DespiteRollback != "" {
		return nil // A person has given a reason to override the policy.
	}

	// The unchanged refs count, too, since all groups may have the fixed image already.
	together := slices.Concat(start.Rollout.Items, start.Rollout.Unchanged)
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

// Fixes reports whether a promotion is a fix for undoneRollout, which was rolled back. Such a fix allows the other
// images of undoneRollout to ship again. items are the items of the promotion.
//
// A fix has a new image in a repository in which undoneRollout introduced an image. An image is not new if a group
// served it before undoneRollout.
func Fixes(items []*catalogv1.RolloutItem, undoneRollout *catalogv1.Rollout) bool {
	isNotShared := func(it *catalogv1.RolloutItem) bool { return !it.Shared }
	for i, undoneItem := range undoneRollout.Items {
		if !anyItemIntroduces(undoneRollout, undoneItem.GetTarget().GetDigest(), isNotShared) {
			continue
		}

		for _, it := range items {
			if it.Repository == undoneItem.Repository && isNewImageFor(undoneRollout, i, it.Target.Digest) {
				return true
			}
		}
	}
	return false
}

// isNewImageFor reports whether an image is neither that of a rollout's item, nor one that a group had for that item
// before the rollout.
func isNewImageFor(r *catalogv1.Rollout, itemIndex int, digest string) bool {
	if digest == r.Items[itemIndex].Target.Digest {
		return false
	}
	hadImage := func(g *catalogv1.RolloutGroup) bool { return hadBefore(g, itemIndex, digest) }
	return !slices.ContainsFunc(r.Groups, hadImage)
}
