package region

import (
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/text/storedtext"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// groupStepKinds are the kinds of steps that may be about a single group, and not about the whole rollout.
var groupStepKinds = []catalogv1.RolloutStep_Kind{
	catalogv1.RolloutStep_KIND_WARNING,
	catalogv1.RolloutStep_KIND_SKIPPED,
	catalogv1.RolloutStep_KIND_RETRIED,
	catalogv1.RolloutStep_KIND_JOINED,
	catalogv1.RolloutStep_KIND_BACK,
}

// LimitStep returns copies of a rollout and of one of its steps, as the region may see them. The copy of the
// rollout has no steps, and has the reason of the step. Both are nil if the step is only about other regions.
func (r *Region) LimitStep(
	rollout *catalogv1.Rollout, step *catalogv1.RolloutStep,
) (*catalogv1.Rollout, *catalogv1.RolloutStep) {
	limited := proto.CloneOf(catalog.TypedStep(step))
	limited.Text, limited.What = r.limitReason(step.GetText(), step.GetWhat())
	reason, why := r.limitReason(catalog.StepReason(step), rollout.GetWhy())

	otherWave := r.waveOfOthers(rollout, step.GetWave())
	isAboutOtherGroup := slices.Contains(groupStepKinds, limited.Kind) && limited.Text != step.GetText()
	isOtherCheck := otherWave != nil && limited.Kind == catalogv1.RolloutStep_KIND_CHECKED
	if isAboutOtherGroup || isOtherCheck {
		return nil, nil
	}

	// The region does not see the gates of such a wave, so it does not learn why one of them stopped the rollout.
	hasFailed := func(g *catalogv1.RolloutGate) bool { return g.GetResult() == catalog.GateFailed }
	isAutomaticStop := step.GetActor() == "fanout" && step.GetReason() != "" && step.GetAwaited() == ""
	if isAutomaticStop && slices.ContainsFunc(otherWave.GetGates(), hasFailed) {
		why = storedtext.New("in-wave", "wave %s: %s", otherWave.GetName(), sentence.ToStore(anotherRegion))
		reason = why.Text
		limited.What = storedtext.Colon(storedtext.State(step.GetPhase()), why)
		limited.Text = limited.What.Text
	}
	limited.Reason = reason

	visible := proto.CloneOf(rollout)
	r.limitRollout(visible)
	r.redactFields(visible.ProtoReflect())
	visible.Reason = reason
	visible.Why = why
	return visible, limited
}

// waveOfOthers returns the wave with the given name if it has no group of the region, and otherwise nil.
func (r *Region) waveOfOthers(rollout *catalogv1.Rollout, name string) *catalogv1.RolloutWave {
	for i, wave := range rollout.GetWaves() {
		if wave.GetName() == name && !r.isInWave(rollout, i) {
			return wave
		}
	}
	return nil
}
