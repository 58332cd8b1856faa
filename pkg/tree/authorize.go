package tree

import (
	"context"
	"fmt"
	"maps"
	"slices"
)

// authorizeMember returns an error unless the caller in ctx may act as a member of this group. group and site
// are the names that the caller claims. The error wraps ErrRemoved for a removed site, and ErrRefused
// otherwise.
func (n *Node) authorizeMember(ctx context.Context, group, site string) error {
	if group != n.cfg.Group {
		return refused("this is site %s of group %s, and the caller %s is of group %s: check raft.members "+
			"and group", n.cfg.Site, n.cfg.Group, site, group)
	}

	if n.Catalog().Member(site).GetRemoved() {
		return fmt.Errorf("%w: site %s was removed from group %s; 'fanoutctl member add %s RAFT-ADDRESS' "+
			"lets it in again", ErrRemoved, site, group, site)
	}
	if !n.isMemberSite(site) {
		return refused("site %s is not a member of group %s: raft.members at %s does not list it, and "+
			"'fanoutctl member add %s RAFT-ADDRESS' was not called", site, group, n.cfg.Site, site)
	}

	if err := n.cfg.AuthorizePeer(ctx, group, site); err != nil {
		return refused("%v", err)
	}
	return nil
}

// isMemberSite reports whether a site belongs to this group. If the catalog lists the site, the catalog
// decides, so a removed site is never a member. Otherwise a site is a member if this agent's configuration or
// its raft log lists it, or if another member has reported it. The reports matter to a new member, which has
// only its configuration.
func (n *Node) isMemberSite(site string) bool {
	if m := n.Catalog().Member(site); m != nil {
		return !m.Removed
	}

	if _, ok := n.cfg.Members[site]; ok {
		return true
	}
	if reported := n.reportedMembers.Load(); reported != nil && (*reported)[site] {
		return true
	}
	return slices.ContainsFunc(n.Servers(), func(s Server) bool { return s.Site == site })
}

// memberSites returns the sorted sites that the configuration, the raft log or the catalog lists as members,
// without the removed sites.
func (n *Node) memberSites() []string {
	sites := map[string]bool{}
	for site := range n.cfg.Members {
		sites[site] = true
	}
	for _, s := range n.Servers() {
		sites[s.Site] = true
	}
	snap := n.Catalog()
	for _, m := range snap.Members() {
		sites[m.Site] = true
	}

	return slices.DeleteFunc(slices.Sorted(maps.Keys(sites)),
		func(site string) bool { return snap.Member(site).GetRemoved() })
}
