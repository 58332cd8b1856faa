package overview

import (
	"maps"
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// A project is mixed while it is private in one Harbor of headquarters, and public in another. Each member
// asks its own Harbor, and the leader compares their last reports. Nothing is stored. No agent changes the
// project, because Harbor does not reveal which of the two settings is newer.

// mixedProjects returns the mixed projects in the reports of the members of headquarters, sorted by name.
func mixedProjects(members []*treev1.SiteHealth) (mixed []*adminv1.MixedProject) {
	privateAt := map[string][]string{}
	publicAt := map[string][]string{}
	for _, h := range members {
		for _, project := range h.GetProjects().GetPrivate() {
			privateAt[project] = append(privateAt[project], h.GetSite())
		}
	}

	for _, h := range members {
		// Compare only members with different Harbors. Members that share a Harbor can differ only because
		// they have asked it at different times.
		hasOtherHarbor := func(site string) bool { return !slices.Contains(h.GetSharesRegistryWith(), site) }
		for _, project := range h.GetProjects().GetPublic() {
			if slices.ContainsFunc(privateAt[project], hasOtherHarbor) {
				publicAt[project] = append(publicAt[project], h.GetSite())
			}
		}
	}

	for _, project := range slices.Sorted(maps.Keys(publicAt)) {
		mixed = append(mixed, &adminv1.MixedProject{
			Project:   project,
			PrivateAt: privateAt[project],
			PublicAt:  publicAt[project],
		})
	}
	return mixed
}

// isPublicInMixed reports whether a group already lists a site as the public side of a mixed project.
func isPublicInMixed(g *adminv1.TreeGroup, site, project string) bool {
	return slices.ContainsFunc(g.GetMixedProjects(), func(p *adminv1.MixedProject) bool {
		return p.GetProject() == project && slices.Contains(p.GetPublicAt(), site)
	})
}
