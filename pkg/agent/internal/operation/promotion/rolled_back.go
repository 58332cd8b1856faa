package promotion

import (
	"fmt"
	"slices"

	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/catalog"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// ReportRolledBack adds the images of items that were rolled back before, or that a gate refused, to the
// response. It also adds a warning for each rollout in which that happened.
//
// It leaves out a rollout if the promotion has a new version of one of that rollout's images. The new version
// counts as the fix, so the other images may ship again. The fix may also be in unchanged, the items that all
// groups serve already.
func (pl *Planner) ReportRolledBack(items, unchanged []*catalogv1.RolloutItem, resp *adminv1.StartRolloutResponse) {
	snap := pl.Node.Catalog()
	var rolledBack []*catalogv1.Rollout
	refs := map[string][]string{} // by the ID of the rollout
	for _, item := range items {
		digest := item.GetTarget().GetDigest()
		r := snap.RolledBack(digest)
		if r == nil || catalog.Fixes(slices.Concat(items, unchanged), r) {
			continue
		}

		description := DescribeRolledBack(r, item.GetRepository()+":"+item.GetTag(), digest)
		resp.RolledBack = append(resp.RolledBack, description)
		if refs[r.GetId()] == nil {
			rolledBack = append(rolledBack, r)
		}
		refs[r.GetId()] = append(refs[r.GetId()], description.GetRef())
	}

	for _, r := range rolledBack {
		subject := "this image was"
		if len(refs[r.GetId()]) > 1 {
			subject = "these images were"
		}
		resp.Warnings = append(resp.Warnings, fmt.Sprintf("%s: %s %s, with rollout %s",
			phrase.List(refs[r.GetId()], maxDetailed), subject, catalog.DescribeFault(r), r.GetId()))
	}
}

// DescribeRolledBack describes who rolled an image back and why, or why a gate refused it. r is the rollout in
// which that happened. It returns nil if r is nil.
func DescribeRolledBack(r *catalogv1.Rollout, ref, digest string) *adminv1.RolledBack {
	if r == nil {
		return nil
	}

	description := &adminv1.RolledBack{Ref: ref, Digest: digest, Rollout: r.GetId()}
	if undone := catalog.UndoneOf(r); undone != nil {
		description.By = undone.GetBy()
		description.At = undone.GetAt()
		description.Reason = undone.GetReason()
	} else {
		description.By = "fanout"
		description.At = r.GetEnded()
		description.Reason = catalog.RefusedBy(r).GetReason()
		description.Refused = true
	}
	return description
}
