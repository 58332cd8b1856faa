package rollout

import (
	"slices"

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
	id := fullRecord.GetReleases()[len(fullRecord.GetReleases())-1].GetRollout()
	if id == "" || recovery.IsUndecided(fullRecord) {
		return "", nil // The image waits for a promotion.
	}

	// hotfix is a later rollout that has taken over refs of r. The group must get the hotfix first. groupIndex
	// is -1 if the group is not part of r.
	hotfix := blockingHotfix(snap, r, plan.Group{Path: group, Labels: labels})
	groupIndex := slices.IndexFunc(r.GetGroups(), func(g *catalogv1.RolloutGroup) bool { return g.GetGroup() == group })
	switch {
	case catalog.UndoneOf(r) != nil:
		// The rollout is being rolled back, and other groups have not returned yet.
		explanation := causes.Undone(r)
		return explanation.GetSummary() + "; its content is here", explanation
	case LeavesOut(snap, r, group, labels):
		return "its group is in no wave of rollout " + id + "; its content is here", causes.NoWave(r, advise())
	case groupIndex >= 0 && catalog.LeftOut(r.GetGroups()[groupIndex]) && catalog.RefusedBy(r) == nil:
		// The rollout continued without this group, and no gate has refused its images.
		return "rollout " + id + " left out its group; its content is here", causes.LeftOut(r, r.GetGroups()[groupIndex], advise)
	case hotfix != nil:
		return "waits for rollout " + hotfix.GetId() + ", which took over a part of rollout " + id + "; its content is here",
			causes.Behind(r, hotfix)
	case groupIndex < 0 && r != nil && catalog.TakesIn(r):
		// The group has just joined, and gets the release soon.
		return "", nil
	case r == nil || catalog.Ended(r):
		// The groups that the rollout did not reach have nothing to wait for.
		return "rollout " + id + " ended before it got here; its content is here", causes.WaveEnded(id, r, advise)
	}
	return "", nil
}
