package replication

import (
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// fabric is a snapshot of the tree of groups and sites.
type fabric struct {
	asOf                    *time.Time
	groups                  []view.Group
	members                 []member                 // the sites of all groups
	isSiteBelowHeadquarters map[string]bool          // by site
	renameRules             map[string][]rename.Rule // the setting registry.names, by site
}

// member is a site of the tree.
type member struct {
	view.Member
	// takeovers are the names of the takeovers that the site reports as active. A takeover makes a site in
	// shadow mode deliver repositories in place of one of Harbor's rules.
	takeovers []string
}

// fabricOf converts an agent's description of the tree.
func fabricOf(resp *adminv1.TreeResponse) fabric {
	tree := view.TreeOf(resp)
	f := fabric{
		asOf:                    tree.AsOf,
		groups:                  tree.Groups,
		isSiteBelowHeadquarters: map[string]bool{},
		renameRules:             map[string][]rename.Rule{},
	}

	// The lists of takeovers and rename rules are read from resp itself. TreeOf keeps the order of groups and
	// members, so the same indexes are valid in resp and in tree.
	for i, g := range f.groups {
		for j, m := range resp.GetGroups()[i].GetMembers() {
			site := m.GetSite()
			f.members = append(f.members, member{Member: g.Members[j], takeovers: m.GetShadow().GetTakenOver()})
			if isBelowHeadquarters(g) {
				f.isSiteBelowHeadquarters[site] = true
			}
			for _, n := range m.GetRegistryNames() {
				f.renameRules[site] = append(f.renameRules[site], rename.Rule{Match: n.GetMatch(), As: n.GetAs()})
			}
		}
	}
	return f
}

// isBelowHeadquarters reports whether a group is below headquarters. Only the path of headquarters has no slash.
func isBelowHeadquarters(g view.Group) bool { return strings.Contains(g.Group, "/") }

// inShadowMode reports whether a site only compares and reports. Such a site delivers nothing but the
// repositories of its takeovers. Mode is empty for all other sites.
func inShadowMode(m member) bool { return m.Mode != "" }

func isUnreachable(m member) bool { return states.Site(m.State) == states.Unreachable }

// membersNamed returns the members with the given site names, in the order of the tree.
func (f fabric) membersNamed(sites []string) []member {
	return filter(f.members, func(m member) bool { return slices.Contains(sites, m.Site) })
}

// shadowMembers returns the sites that are in shadow mode, without witnesses, which have no registry.
func (f fabric) shadowMembers() []member {
	return filter(f.members, func(m member) bool { return inShadowMode(m) && m.RegistryType != "none" })
}

// nonShadowSites returns those of the given sites that are known to deliver without a takeover. They are not in
// shadow mode, and have reported the address of a registry.
func (f fabric) nonShadowSites(sites []string) (names []string) {
	for _, m := range f.membersNamed(sites) {
		if !inShadowMode(m) && m.Registry != "" {
			names = append(names, m.Site)
		}
	}
	return names
}

// sitesAt returns the sites whose registry is r, the source or destination of a replication rule. It returns
// nil if the address of r is ambiguous, because it matches sites with different registries.
func (f fabric) sitesAt(r harbor.Registry) (sites []string) {
	found := filter(f.members, func(m member) bool { return r.MayBeAt(m.Registry) })
	for _, m := range found {
		if cleanURL(m.Registry) != cleanURL(found[0].Registry) {
			return nil
		}
		sites = append(sites, m.Site)
	}
	return sites
}

// cleanURL normalizes an address, so that it can be compared. It returns an invalid address unchanged.
func cleanURL(address string) string {
	if clean, err := harbor.CleanURL(address); err == nil {
		return clean
	}
	return address
}

// filter returns a new list with the elements for which keep is true.
func filter[S ~[]E, E any](list S, keep func(E) bool) (kept S) {
	for _, e := range list {
		if keep(e) {
			kept = append(kept, e)
		}
	}
	return kept
}

// distinct returns a sorted copy of list without duplicates.
func distinct(list []string) []string { return slices.Compact(slices.Sorted(slices.Values(list))) }
