package promotion

import (
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// describeShadowedTags describes which tags of a rollout a site does not get because it is in shadow mode,
// where the agent does not change the registry. It returns "" if there are no such tags.
//
// takeovers name the exceptions: the repositories that such a site does change. served has the digest that the
// site serves now for each item.
func (pl *Planner) describeShadowedTags(
	takeovers []catalog.Takeover, r *catalogv1.Rollout, health *treev1.SiteHealth, served []string,
) string {
	const maxRefs = 3
	var refs []string
	for i, item := range r.GetItems() {
		isShadowed := rollout.OnlyWatches(takeovers, health, item.GetRepository()) &&
			pl.Overview.Subscribes(health.GetGroup(), item.GetRepository())
		if isShadowed && served[i] != item.GetTarget().GetDigest() {
			refs = append(refs, item.GetRepository()+":"+item.GetTag())
		}
	}

	switch {
	case len(refs) == 0:
		return ""
	case len(refs) == len(r.GetItems()):
		return "it gets no tags"
	case len(refs) > maxRefs:
		refs = append(refs[:maxRefs], "…")
	}
	return "it does not get " + strings.Join(refs, ", ")
}

// isAllInShadowMode reports whether all sites that should get tags of a rollout are in shadow mode, so that
// the rollout changes no registry. It returns false if no site should get any tag.
func (pl *Planner) isAllInShadowMode(r *catalogv1.Rollout) bool {
	takeovers := catalog.Takeovers(pl.Node.Catalog().Access())
	hasShadowSite := false
	for _, h := range pl.Node.Health().Sites {
		isSiteGroup := func(g *catalogv1.RolloutGroup) bool { return g.GetGroup() == h.GetGroup() }
		isInRollout := slices.ContainsFunc(r.GetGroups(), isSiteGroup)
		// The registry type "none" means a witness.
		if !isInRollout || h.GetRegistryType() == "none" {
			continue
		}

		for _, item := range r.GetItems() {
			if !pl.Overview.Subscribes(h.GetGroup(), item.GetRepository()) {
				continue
			}
			if !rollout.OnlyWatches(takeovers, h, item.GetRepository()) {
				return false
			}
			hasShadowSite = true
		}
	}
	return hasShadowSite
}
