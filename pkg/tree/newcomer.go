package tree

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// This file decides which sites may represent a child group at its parent.
//
// A site's certificate names its group, but it does not prove that the site is a member. The site may have been
// removed, or may never have joined. So the parent relies on the sites that the group's leaders have reported
// before, the known sites. Any other site is a newcomer.
//
// A newcomer may be genuine. It may be a new member that was elected before the last leader could report it, or
// all members of the group may have been replaced. So a newcomer gets records, but it can't replace the stream
// of a known site, and it may report only on itself. When the known sites have been away for Timeouts.Newcomer,
// the newcomer is accepted and represents the whole group.

// claim records which sites may represent a child group. It is guarded by leadership.mu.
//
// For example, the known sites of a group are a and b, and c is a newcomer:
//
//	situation                      acceptedNewcomer  originalSites  may represent the group
//	normal, or c is waiting        ""                nil            the sites in the catalog (a, b)
//	c was accepted                 "c"               a, b           a, b, c, and the sites in the catalog
//	a is back, catalog has only c  ""                a, b           a, b
type claim struct {
	// waitingSince is when newcomers began to attach while all known sites were away. It is zero if no newcomer
	// is waiting, for example because a known site is back.
	waitingSince time.Time
	// acceptedNewcomer is the newcomer that represents the group, because the known sites were away for too
	// long. It is empty if there is none.
	acceptedNewcomer string
	// originalSites are the sites that were known before a newcomer was accepted. They may always return and
	// replace the newcomer. It is nil if the known sites are simply the group's sites in the catalog.
	originalSites []string
}

// recognizeSite is called when a site attaches for a child group. It updates the group's claim, and reports
// whether the site may represent the whole group. The result is:
//   - true for a known site, for a newcomer that has waited long enough, and if the group has no sites yet
//   - false for a newcomer that must still wait
//   - an error for a newcomer while this leader has contact with the group through another site
func (l *leadership) recognizeSite(group, site string) (mayRepresent bool, err error) {
	g, _ := l.node.Catalog().Group(group)
	_, isGroupAway := l.awaySince(group)
	formerSites := l.node.fsm.formerSites(group)

	l.mu.Lock()
	defer l.mu.Unlock()

	catalogSites := siteNames(g.GetSites())
	// The group is new or was forgotten, so any site may represent it.
	if len(catalogSites) == 0 {
		delete(l.claims, group)
		return true, nil
	}

	c := l.claims[group]
	if c == nil {
		c = newClaim(catalogSites, formerSites)
		l.claims[group] = c
	}
	// After the return of an original site, the claim needs its own list only until the catalog has the same.
	if c.hasOriginalReturned() && slices.Equal(c.originalSites, catalogSites) {
		c.originalSites = nil
	}

	if c.isKnownSite(site, catalogSites) {
		c.endWait()
		// An original site that returns takes the place of the accepted newcomer.
		if site != c.acceptedNewcomer && slices.Contains(c.originalSites, site) {
			c.acceptedNewcomer = ""
		}
		return true, nil
	}

	// The site is a newcomer. It is refused while a known site has an open stream, or while this leader has any
	// other contact with the group.
	if attached := l.children[group]; attached != nil && attached.known {
		c.endWait()
		return false, refuseNewcomer(group, site, attached.site)
	}
	if !isGroupAway {
		c.endWait()
		return false, refuseNewcomer(group, site, "another site")
	}
	return c.acceptAfterWait(site, catalogSites, l.node.cfg.Timeouts.Newcomer), nil
}

// newClaim returns the first claim of a term for a group. formerSites are the sites that the group had before the
// catalog replaced all of them at once, or nil.
func newClaim(catalogSites, formerSites []string) *claim {
	if formerSites == nil {
		return &claim{}
	}
	// An earlier leader has accepted a newcomer, whose report has replaced the sites in the catalog. Any of those
	// sites can stand for that newcomer, since they all count as known.
	return &claim{acceptedNewcomer: catalogSites[0], originalSites: formerSites}
}

// acceptAfterWait is called for a newcomer while all known sites are away. The first such call starts the wait.
// Once the wait is over, it accepts the newcomer and returns true.
func (c *claim) acceptAfterWait(newcomer string, catalogSites []string, wait time.Duration) (accepted bool) {
	if c.waitingSince.IsZero() {
		c.waitingSince = time.Now()
	}
	if time.Since(c.waitingSince) < wait {
		return false
	}

	c.endWait()
	c.acceptedNewcomer = newcomer
	// If an earlier newcomer was accepted, the original sites stay those from before it.
	if c.originalSites == nil {
		c.originalSites = catalogSites
	}
	return true
}

// endWait records that no newcomer is waiting.
func (c *claim) endWait() { c.waitingSince = time.Time{} }

// hasOriginalReturned reports whether an original site has taken the group back from a newcomer, while the catalog
// may still have the newcomer's sites. This is the last row of the table above.
func (c *claim) hasOriginalReturned() bool { return c.acceptedNewcomer == "" && c.originalSites != nil }

// isKnownSite reports whether a site may represent the group. catalogSites has the group's sites in the
// catalog.
func (c *claim) isKnownSite(site string, catalogSites []string) bool {
	if c.originalSites == nil {
		return slices.Contains(catalogSites, site)
	}
	if c.hasOriginalReturned() {
		return slices.Contains(c.originalSites, site)
	}

	// While a newcomer is accepted, both it and the sites that it has reported to the catalog count as known too.
	return slices.Contains(c.originalSites, site) || site == c.acceptedNewcomer || slices.Contains(catalogSites, site)
}

// noteReportedSites copies the sites in a child's health update to the claim's originalSites. It does so only
// after an original site has returned. The catalog may then still have the sites that the newcomer has
// reported, so the claim needs its own list.
func (l *leadership) noteReportedSites(c *child, update *treev1.HealthUpdate) {
	l.mu.Lock()
	defer l.mu.Unlock()

	claim := l.claims[c.group]
	if claim == nil || !claim.hasOriginalReturned() {
		return
	}
	// Only the group's newest stream counts, and only if it comes from a known site.
	isNewestStream := l.children[c.group] == c
	if !isNewestStream || !c.known {
		return
	}

	for _, g := range update.GetGroups() {
		if g.GetGroup() == c.group && len(g.GetSites()) > 0 {
			claim.originalSites = siteNames(g.GetSites())
		}
	}
}

// superviseNewcomer reports in the group's health that a newcomer is attached. When the newcomer has waited
// long enough, it ends the stream, so that the newcomer attaches again and is accepted. It does nothing for a
// known site. The caller must call done when the stream has ended.
func (l *leadership) superviseNewcomer(c *child) (done func()) {
	if c.known {
		return func() {}
	}

	until := time.Now().Add(l.node.cfg.Timeouts.Newcomer)
	l.mu.Lock()
	if claim := l.claims[c.group]; claim != nil && !claim.waitingSince.IsZero() {
		until = claim.waitingSince.Add(l.node.cfg.Timeouts.Newcomer)
	}
	l.mu.Unlock()

	g, stored := l.node.Catalog().Group(c.group)
	if !stored {
		g = &catalogv1.Group{Path: c.group} // it was forgotten just now
	}
	knownSites := strings.Join(siteNames(g.GetSites()), ", ")
	reason := fmt.Sprintf("site %s has attached for this group, but is not one of its known sites (%s). If none "+
		"of those returns, the new site represents the group from %s UTC",
		c.site, knownSites, until.UTC().Format(time.TimeOnly))
	l.table.MarkRefused(g, reason)
	l.node.log.Warn("an unknown site attached for a group", "child", c.group, "peer", c.site,
		"reason", reason)

	timer := time.AfterFunc(time.Until(until), func() {
		c.stream.cancel(fmt.Errorf("%w: site %s may represent %s now", errAttachAgain, c.site, c.group))
	})
	return func() {
		timer.Stop()
		l.table.MarkRefused(g, "no contact with the root of "+c.group)
	}
}

// refuseNewcomer returns the error for a newcomer that attaches while another site represents its group.
func refuseNewcomer(group, site, representative string) error {
	return refused("%s represents %s, and %s is not one of its known sites: if it is new there, add it with "+
		"'fanoutctl member add'; if it is at another place, give its group another path", representative, group, site)
}

// siteNames returns the names of sites, sorted.
func siteNames(sites []*catalogv1.GroupSite) []string {
	out := make([]string, 0, len(sites))
	for _, s := range sites {
		out = append(out, s.GetSite())
	}
	slices.Sort(out)
	return out
}

// siteGroups caches, for each site below this group, the paths of the groups in which the catalog lists that
// site. The result is needed for every health update, and the groups rarely change.
type siteGroups struct {
	node *Node

	mu sync.Mutex
	// index is the index of the raft log up to which groupsBySite is current.
	index uint64
	// catalogGroups are the groups from which groupsBySite was computed.
	catalogGroups []*catalogv1.Group
	groupsBySite  map[string][]string
}

// get returns the paths of the groups that list each site. The caller must not modify the result.
func (s *siteGroups) get() map[string][]string {
	s.mu.Lock()
	defer s.mu.Unlock()

	index := s.node.fsm.appliedIndex()
	if s.groupsBySite != nil && index == s.index {
		return s.groupsBySite
	}

	s.index = index
	listed := slices.Collect(s.node.Catalog().Groups())
	// The catalog replaces a group instead of modifying it, so comparing the pointers is enough.
	if s.groupsBySite != nil && slices.Equal(listed, s.catalogGroups) {
		return s.groupsBySite
	}

	s.catalogGroups = listed
	s.groupsBySite = map[string][]string{}
	for _, g := range listed {
		for _, site := range g.GetSites() {
			s.groupsBySite[site.GetSite()] = append(s.groupsBySite[site.GetSite()], g.GetPath())
		}
	}
	return s.groupsBySite
}
