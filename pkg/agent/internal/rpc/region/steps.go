package region

import (
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// groupStepKinds are the kinds of steps that may be about some groups, and not about the whole rollout.
var groupStepKinds = []catalogv1.RolloutStep_Kind{
	catalogv1.RolloutStep_KIND_WARNING,
	catalogv1.RolloutStep_KIND_SKIPPED,
	catalogv1.RolloutStep_KIND_RETRIED,
	catalogv1.RolloutStep_KIND_JOINED,
	catalogv1.RolloutStep_KIND_BACK,
	catalogv1.RolloutStep_KIND_CHECKED,
}

// LimitStep returns copies of a rollout and of one of its steps, as the region may see them. The copy of the
// rollout has the reason of the step. Its steps begin with that step, and the later ones have only their kinds.
// Both results are nil if the step is only about other regions.
func (r *Region) LimitStep(
	rollout *catalogv1.Rollout, step *catalogv1.RolloutStep,
) (*catalogv1.Rollout, *catalogv1.RolloutStep) {
	limited := r.limitStep(rollout, step)
	if limited == nil {
		return nil, nil
	}

	visible := proto.CloneOf(rollout)
	r.limitRollout(visible)
	r.redactFields(visible.ProtoReflect())

	visible.Reason, visible.Why = r.limitReason(catalog.StepReason(step), rollout.GetWhy())
	if limited.Awaited != "" && limited.Text != step.GetText() { // The step now names a group of the region.
		visible.Reason, visible.Why = limited.Text, limited.What
	}
	limited.Reason = visible.Reason

	visible.Steps = []*catalogv1.RolloutStep{limited}
	for _, later := range rollout.Steps[slices.Index(rollout.Steps, step)+1:] {
		if own := r.limitStep(rollout, later); own != nil {
			visible.Steps = append(visible.Steps, &catalogv1.RolloutStep{Kind: own.Kind, Phase: own.Phase, WavePhase: own.WavePhase})
		}
	}
	return visible, limited
}

// limitStep returns a copy of a step with the text that the region may see, or nil if the step is only about other
// regions.
func (r *Region) limitStep(rollout *catalogv1.Rollout, step *catalogv1.RolloutStep) *catalogv1.RolloutStep {
	limited := proto.CloneOf(catalog.TypedStep(step))
	limited.Text, limited.What = r.limitReason(step.GetText(), step.GetWhat())
	namesOtherRegion := limited.Text != step.GetText()
	if !namesOtherRegion || !slices.Contains(groupStepKinds, limited.Kind) {
		return limited
	}

	// A step about a wait names only the first awaited group, but a group of this region may be awaited, too.
	for _, g := range rollout.GetGroups() {
		if step.GetAwaited() != "" && g.GetAwaited() && r.includes(g.GetGroup()) {
			why := waitsForGroup(g)
			limited.Text, limited.What = r.limitReason(why.Text, why)
			limited.Awaited = g.GetGroup()
			return limited
		}
	}
	return nil
}
