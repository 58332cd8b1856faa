package tree

import (
	"context"
	"fmt"
	"maps"
	"slices"
)

// authorizeMember returns an error if the peer in ctx may not act for a site of this group.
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

// isMemberSite reports whether a site belongs to this group: never if the catalog has it as removed; otherwise
// if the catalog, this agent's configuration or its raft log lists it. A new member has only its
// configuration, and also accepts sites that the members in it report.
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

// memberSites returns all sites for which isMemberSite is true.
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
