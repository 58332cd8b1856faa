package overview

import (
	"context"
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// GroupsWithoutWave returns the groups that subscribe to a ref of a rollout, but are in no wave of its plan.
// Such a group may have joined the tree after the rollout started. It returns nil for a settled rollout, whose
// result is final, since other releases may have replaced it.
func (o *Overview) GroupsWithoutWave(r *catalogv1.Rollout) (out []string) {
	if r.GetSettled() {
		return nil
	}

	snap := o.Node.Catalog()
	for _, g := range o.Node.Health().Groups {
		if !rollout.LeavesOut(snap, r, g.GetGroup(), rollout.Labels(snap, g)) {
			continue
		}
		isSubscribed := func(item *catalogv1.RolloutItem) bool { return o.Subscribes(g.GetGroup(), item.GetRepository()) }
		if slices.ContainsFunc(r.GetItems(), isSubscribed) {
			out = append(out, g.GetGroup())
		}
	}
	return out
}

// RolloutSites returns the state of a rollout's refs at every site of its groups. It asks the sites what their
// registries serve now. If watch is set, the caller repeats the call, and the sites are asked less often.
func (o *Overview) RolloutSites(ctx context.Context, watch bool, r *catalogv1.Rollout) []*adminv1.RolloutSite {
	groups := map[string]bool{}
	for _, g := range r.GetGroups() {
		groups[g.GetGroup()] = true
	}

	// The rollout's refs are those that it moves (Items), and those that all groups served already (Unchanged).
	var refs []catalog.Ref
	var records []*catalogv1.Record
	for _, it := range slices.Concat(r.GetItems(), r.GetUnchanged()) {
		ref := catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()}
		rec, _ := o.Node.Catalog().Get(ref)
		refs = append(refs, ref)
		records = append(records, rec)
	}

	view := o.Node.Health(refs...)
	versions := o.Versions()
	siteAnswers := o.askSites(ctx, watch, view, func(group string) bool { return groups[group] }, records...)

	var out []*adminv1.RolloutSite
	for i, ref := range refs {
		sites := o.siteRefs(view, ref, records[i], siteAnswers)
		sites = slices.DeleteFunc(sites, func(s *adminv1.SiteRef) bool { return !groups[s.GetGroup()] })
		versions.AddTo(ref, sites...)

		// All refs have the same sites in the same order, so the first ref creates the entries.
		if i == 0 {
			for _, s := range sites {
				out = append(out, &adminv1.RolloutSite{Site: s.GetSite(), Group: s.GetGroup()})
			}
		}
		for n, s := range sites {
			out[n].Refs = append(out[n].Refs, s)
		}
	}
	return out
}
