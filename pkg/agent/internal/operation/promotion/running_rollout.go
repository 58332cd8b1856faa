package promotion

import (
	"slices"

	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/plan"
)

// A CI system repeats a job whose runner has died, while the rollout of the first attempt continues. This file
// lets the second attempt find that rollout. Nothing is stored for this: the rollout is recognized by its
// images and its plan. FindRunning checks the images with bringsExactly, and the plan with wasStartedWith.

// FindRunning returns the running rollout that does exactly what a request asks for. It returns nil if there
// is none, or if the request does not accept a running rollout. resolved is the request's plan with its
// groups, and items are all images of the request.
func (pl *Planner) FindRunning(
	req *adminv1.StartRolloutRequest, resolved *catalogv1.Plan, items []*catalogv1.RolloutItem,
) *catalogv1.Rollout {
	if !req.GetAcceptRunning() {
		return nil
	}
	parsed, err := pl.planOf(req)
	if err != nil { // the stored plan was deleted just now
		return nil
	}

	for _, r := range pl.Node.Catalog().Rollouts() {
		if catalog.Ended(r) || isRollingBack(r) {
			continue
		}
		if req.GetSupersede() && restartDiffers(r, resolved, req.GetRelease()) {
			continue
		}
		if bringsExactly(r, items) && wasStartedWith(r, parsed, resolved) {
			return r
		}
	}
	return nil
}

// restartDiffers reports whether a new rollout would differ from r, even with the same images and the same
// plan. That is the case if r is paused, has another release file, or has other groups in its waves. A request
// with --supersede must then replace r.
func restartDiffers(r *catalogv1.Rollout, resolved *catalogv1.Plan, file *catalogv1.ReleaseFile) bool {
	sameGroups := slices.EqualFunc(r.GetPlan().GetWaves(), resolved.GetWaves(), func(a, b *catalogv1.Wave) bool {
		return slices.Equal(a.GetGroups(), b.GetGroups())
	})
	return r.GetPhase() == catalog.RolloutPaused || !proto.Equal(r.GetRelease(), file) || !sameGroups
}

// bringsExactly reports whether a rollout has exactly the given items, and has lost none of them to a later
// rollout.
func bringsExactly(r *catalogv1.Rollout, items []*catalogv1.RolloutItem) bool {
	own := slices.Concat(r.GetItems(), r.GetUnchanged())
	for _, item := range own {
		isRequested := slices.ContainsFunc(items, func(x *catalogv1.RolloutItem) bool { return sameImage(x, item) })
		if !isRequested || item.GetSupersededBy() != "" {
			return false
		}
	}
	return len(own) == len(items)
}

// sameImage reports whether two items give the same ref the same image.
func sameImage(a, b *catalogv1.RolloutItem) bool {
	sameRef := a.GetRepository() == b.GetRepository() && a.GetTag() == b.GetTag()
	return sameRef && a.GetTarget().GetDigest() == b.GetTarget().GetDigest()
}

// wasStartedWith reports whether a rollout was started with a plan. parsed is the plan as it was written, and
// resolved is the same plan with today's groups. Groups may have joined, left or got other labels since the
// start. So wasStartedWith puts the rollout's own groups into a copy of resolved, and compares that copy.
func wasStartedWith(r *catalogv1.Rollout, parsed *plan.Plan, resolved *catalogv1.Plan) bool {
	waves := r.GetPlan().GetWaves()
	if len(waves) != len(resolved.GetWaves()) || len(waves) != len(parsed.Waves) {
		return false
	}

	resolvedAtStart := proto.CloneOf(resolved)
	resolvedAtStart.AllGroups = r.GetPlan().GetAllGroups()
	for i, w := range resolvedAtStart.GetWaves() {
		w.Groups = waves[i].GetGroups()
		// An older leader does not set SoakNeedsContact, so ignore a difference in it.
		w.SoakNeedsContact = waves[i].GetSoakNeedsContact()

		// These limits may be percentages of the wave's size at the start, rounded down and up.
		size := sizeAtStart(r, waves[i])
		w.MaxConcurrent = parsed.Waves[i].MaxConcurrent.Down(size)
		w.MaxFailures = parsed.Waves[i].MaxFailures.Up(size)
	}
	return proto.Equal(resolvedAtStart, r.GetPlan())
}

// sizeAtStart returns the number of groups in a wave, without the groups that joined after the rollout had
// started.
func sizeAtStart(r *catalogv1.Rollout, w *catalogv1.Wave) int {
	size := len(w.GetGroups())
	for _, step := range r.GetSteps() {
		// The steps are the rollout's history. Joined is set only in a step that adds a group.
		if slices.Contains(w.GetGroups(), step.GetJoined()) {
			size--
		}
	}
	return size
}
