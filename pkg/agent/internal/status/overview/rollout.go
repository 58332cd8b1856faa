package overview

import (
	"context"
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// WithoutWave returns the groups that a rollout leaves out since they are in no wave of its plan; they may have joined later.
// There are none once other releases may have replaced it.
func (o *Overview) WithoutWave(r *catalogv1.Rollout) (out []string) {
	if r.GetSettled() {
		return nil
	}
	snap := o.Node.Catalog()
	for _, g := range o.Node.Health().Groups {
		if rollout.LeavesOut(snap, r, g.GetGroup(), rollout.Labels(snap, g)) && slices.ContainsFunc(r.GetItems(), func(it *catalogv1.RolloutItem) bool {
			return o.InScope(g.GetGroup(), it.GetRepository())
		}) {
			out = append(out, g.GetGroup())
		}
	}
	return out
}

// RolloutSites returns the state of a rollout's refs at every site of its groups.
func (o *Overview) RolloutSites(ctx context.Context, watch bool, r *catalogv1.Rollout) []*adminv1.RolloutSite {
	groups := map[string]bool{}
	for _, g := range r.GetGroups() {
		groups[g.GetGroup()] = true
	}
	var out []*adminv1.RolloutSite
	var reported []Reported
	bySite := map[string]*adminv1.RolloutSite{}
	items := slices.Concat(r.GetItems(), r.GetUnchanged())
	for i, it := range items {
		ref := catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()}
		rec, _ := o.Node.Catalog().Get(ref)
		sites := o.Where(ref, rec).GetSites()
		sites = slices.DeleteFunc(sites, func(w *adminv1.SiteRef) bool { return !groups[w.GetGroup()] })
		reported = append(reported, Reported{Record: rec, Sites: sites})
		for _, w := range sites {
			site := bySite[w.GetSite()]
			if site == nil {
				site = &adminv1.RolloutSite{Site: w.GetSite(), Group: w.GetGroup(), Refs: make([]*adminv1.SiteRef,
					len(items))}
				for j := range site.GetRefs() {
					site.Refs[j] = &adminv1.SiteRef{Site: w.GetSite(), Group: w.GetGroup(), State: string(states.Unknown)}
				}
				bySite[w.GetSite()] = site
				out = append(out, site)
			}
			site.Refs[i] = w
		}
	}
	o.Confirm(ctx, watch, reported...)
	versions := o.Versions()
	for _, x := range reported {
		versions.AddTo(catalog.RefOf(x.Record), x.Sites...)
	}
	return out
}
