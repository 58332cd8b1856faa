package rollout

import (
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/plan"
)

// ExplainMissed explains why a group will not get the newest release of a record, or will get it only after
// another rollout. Here a release is an entry of the record that gives some groups a new image. ExplainMissed
// works only at headquarters.
//
// reason is a short text for a site that already has the content, and explanation is the full text with
// advice. Both are empty if the group merely waits for its wave or for a promotion.
//
// fullRecord is the record with all its releases, and must have at least one. r is the rollout of the newest
// release, or nil if that rollout is no longer stored in full. advise returns the result of AdviseRepromotion,
// which is slow and so is computed only if needed.
func ExplainMissed(
	snap *catalog.Snapshot, fullRecord *catalogv1.Record, r *catalogv1.Rollout, group string, labels map[string]string,
	advise func() causes.Advice,
) (reason string, explanation *treev1.Trouble) {
	releases := fullRecord.GetReleases()
	id := releases[len(releases)-1].GetRollout()
	if id == "" || recovery.IsUndecided(fullRecord) {
		return "", nil // The image waits for a promotion.
	}

	if catalog.UndoneOf(r) != nil {
		// The rollout is being rolled back, and other groups have not returned yet.
		explanation = causes.Undone(r)
		return explanation.GetSummary() + "; its content is here", explanation
	}
	if LeavesOut(snap, r, group, labels) {
		return "its group is in no wave of rollout " + id + "; its content is here", causes.NoWave(r, advise())
	}

	member := findGroup(r, group)
	continuedWithoutGroup := member != nil && catalog.LeftOut(member)
	if continuedWithoutGroup && catalog.RefusedBy(r) == nil { // No gate has refused the rollout's images.
		return "rollout " + id + " left out its group; its content is here", causes.LeftOut(r, member, advise)
	}

	// A hotfix is a later rollout that has taken over refs of r. The group must get it first.
	if hotfix := blockingHotfix(snap, r, plan.Group{Path: group, Labels: labels}); hotfix != nil {
		return "waits for rollout " + hotfix.GetId() + ", which took over a part of rollout " + id + "; its content is here",
			causes.Behind(r, hotfix)
	}

	acceptsNewGroups := r != nil && catalog.TakesIn(r)
	if member == nil && acceptsNewGroups {
		return "", nil // The group has just joined, and gets the release soon.
	}
	if r == nil || catalog.Ended(r) {
		// The groups that the rollout did not reach have nothing to wait for.
		return "rollout " + id + " ended before it got here; its content is here", causes.WaveEnded(id, r, advise)
	}
	return "", nil // The group waits for its wave.
}
