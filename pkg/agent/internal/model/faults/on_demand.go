package faults

import (
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/names/grouppath"
)

// OnDemand returns warnings about the sites for which the Group documents in all enable fetching on demand. It
// names the sites that can't fetch on demand, and the sites that have not reported yet.
func OnDemand(all *catalogv1.GroupConfigs, sites []*treev1.SiteHealth) []string {
	hasOldAgent := map[string]bool{} // by group
	for _, site := range sites {
		if isTooOldForOnDemand(site) {
			hasOldAgent[site.GetGroup()] = true
		}
	}

	found := siteWarnings{}
	for _, site := range sites {
		isEnabled := groupconfig.FetchesOnDemand(all, site.GetGroup())
		if !isEnabled || !hasRegistry(site) {
			continue
		}

		switch {
		case site.GetRegistryType() != embeddedRegistry:
			found.add(site, "onDemand: only embedded registries can fetch on demand, so these sites do not")
		case !hasReported(site):
			found.add(site, "onDemand: these sites have not reported, and ignore it if their agents are too old")
		case hasOldAgent[site.GetGroup()], hasOldAgent[grouppath.Parent(site.GetGroup())]:
			found.add(site, "onDemand: these sites need an upgrade of the agents in their group and in its parent")
		}
	}
	return found.list()
}

// isTooOldForOnDemand reports whether the agent of a site is known not to support fetching on demand. An agent
// that supports it always includes Pull.OnDemand in its report.
func isTooOldForOnDemand(site *treev1.SiteHealth) bool {
	if !hasReported(site) {
		return false
	}
	return site.GetPull() == nil || site.Pull.OnDemand == nil
}
