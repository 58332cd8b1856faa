package faults

import (
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/names/grouppath"
)

// OnDemand returns the warnings about the sites that should fetch images on demand, and can't.
func OnDemand(all *catalogv1.GroupConfigs, sites []*treev1.SiteHealth) []string {
	isOlder := func(h *treev1.SiteHealth) bool {
		return h.GetVersion() != "" && (h.GetPull() == nil || h.Pull.OnDemand == nil)
	}
	hasOlder := map[string]bool{} // by group
	for _, h := range sites {
		hasOlder[h.GetGroup()] = hasOlder[h.GetGroup()] || isOlder(h)
	}
	found := siteWarnings{}
	for _, h := range sites {
		on := groupconfig.OnDemand(all, h.GetGroup())
		switch {
		case !on || !hasRegistry(h):
		case h.GetRegistryType() != embeddedRegistry:
			found.add(h, "onDemand: only embedded registries can fetch on demand, so these sites do not")
		case h.GetVersion() == "":
			found.add(h, "onDemand: these sites have not reported, and ignore it if their agents are too old")
		case hasOlder[h.GetGroup()], hasOlder[grouppath.Parent(h.GetGroup())]:
			found.add(h, "onDemand: these sites need an upgrade of the agents in their group and in its parent")
		}
	}
	return found.list()
}
