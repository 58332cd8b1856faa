package promotion

import (
	"fmt"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/plan"
	"github.com/fanout-io/fanout/pkg/tree"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Plan reads the plan, if there is one, and finds its groups among those that headquarters knows.
func (pl *Planner) Plan(
	req *adminv1.StartRolloutRequest, health tree.HealthView,
) (*catalogv1.Plan, []plan.Warning, error) {
	parsed, err := pl.planOf(req)
	if err != nil {
		return nil, nil, err
	}
	resolved, warnings, err := plan.Resolve(parsed, pl.groups(health))
	if err != nil {
		return nil, nil, status.Error(codes.InvalidArgument, err.Error())
	}
	if err := rollout.AllowedChecks(pl.Config.Rollouts.Checks, pl.Node.Catalog().Level(), resolved); err != nil {
		return nil, nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	return resolved, warnings, nil
}

// RolledBack adds the images that were rolled back before, or that a gate refused, to the response, with a warning for
// each rollout. Those that went back together with an image that is now another one are left out: that is the fix. It may be among
// the unchanged ones.
func (pl *Planner) RolledBack(items, unchanged []*catalogv1.RolloutItem, resp *adminv1.StartRolloutResponse) {
	snap := pl.Node.Catalog()
	var rolledBack []*catalogv1.Rollout
	refs := map[string][]string{} // by rollout
	for _, it := range items {
		digest := it.GetTarget().GetDigest()
		r := snap.RolledBack(digest)
		if r == nil || catalog.Fixes(slices.Concat(items, unchanged), r) {
			continue
		}
		b := DescribeBack(r, it.GetRepository()+":"+it.GetTag(), digest)
		resp.RolledBack = append(resp.RolledBack, b)
		if refs[r.GetId()] == nil {
			rolledBack = append(rolledBack, r)
		}
		refs[r.GetId()] = append(refs[r.GetId()], b.GetRef())
	}
	for _, r := range rolledBack {
		were := "this image was"
		if len(refs[r.GetId()]) > 1 {
			were = "these images were"
		}
		resp.Warnings = append(resp.Warnings, fmt.Sprintf("%s: %s %s, with rollout %s", phrase.List(refs[r.GetId()], maxDetailed), were, catalog.DescribeFault(r),
			r.GetId()))
	}
}

// DescribeBack describes the rollout after which an image should not ship again; nil if there is none.
func DescribeBack(r *catalogv1.Rollout, ref, digest string) *adminv1.RolledBack {
	if r == nil {
		return nil
	}
	b := &adminv1.RolledBack{Ref: ref, Digest: digest, Rollout: r.GetId()}
	if u := catalog.UndoneOf(r); u != nil {
		b.By = u.GetBy()
		b.At = u.GetAt()
		b.Reason = u.GetReason()
	} else {
		b.By = "fanout"
		b.At = r.GetEnded()
		b.Reason = catalog.RefusedBy(r).GetReason()
		b.Refused = true
	}
	return b
}

// Planned returns a rollout as it would begin.
func Planned(snap *catalog.Snapshot, given *catalogv1.Rollout, actor string) *catalogv1.Rollout {
	r := &catalogv1.Rollout{
		Items:     given.GetItems(),
		Unchanged: given.GetUnchanged(),
		Plan:      given.GetPlan(),
		Phase:     catalog.RolloutPending,
		Actor:     actor,
		Release:   given.GetRelease(),
		Urgent:    given.GetUrgent(),
	}
	for i, w := range r.GetPlan().GetWaves() {
		r.Waves = append(r.Waves, &catalogv1.RolloutWave{Name: w.GetName(), Phase: catalog.WavePending})
		for _, path := range w.GetGroups() {
			g := &catalogv1.RolloutGroup{Group: path, Wave: uint32(i), Phase: catalog.GroupPending}
			for _, it := range r.GetItems() {
				rec, _ := snap.Get(catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()})
				g.Before = append(g.Before, catalog.ShownBy(rec, path))
			}
			r.Groups = append(r.Groups, g)
		}
	}
	return r
}
