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

// A site's certificate names its group. It does not say that the site is a member: it may have been removed, or
// never have joined. A parent knows the members from the reports of the group's roots. A site that it does not
// know yet, a newcomer, may be a new member that was elected before the last root could report it, or all
// members may have been replaced. So a newcomer is served, but it can't replace a known site, and it speaks
// only for itself until the known ones have been away for a while.

// claim describes which sites may speak for a child group.
type claim struct {
	// waitingSince is when newcomers began to attach while all known sites were away; zero if one is back.
	waitingSince time.Time
	// acceptedNewcomer is the newcomer that speaks for the group now that the known sites have been away for long.
	acceptedNewcomer string
	// originalSites may always return and replace it. Nil: as in the catalog.
	originalSites []string
}

// recognizeSite reports whether a site is known as one of a child group's. It returns an error for a newcomer while
// a known site speaks for the group.
func (l *leadership) recognizeSite(group, site string) (known bool, err error) {
	g, _ := l.node.Catalog().Group(group)
	_, away := l.awaySince(group)
	former := l.node.fsm.formerSites(group)
	l.mu.Lock()
	defer l.mu.Unlock()
	listed := siteNames(g.GetSites())
	if len(listed) == 0 { // a new group, or one that was forgotten
		delete(l.claims, group)
		return true, nil
	}
	c := l.claims[group]
	if c == nil {
		c = (&claim{})
		if former != nil { // an earlier root has let newcomers speak for the group
			c.acceptedNewcomer = listed[0]
			c.originalSites = former
		}
		l.claims[group] = c
	}
	if c.acceptedNewcomer == "" && slices.Equal(c.originalSites, listed) {
		c.originalSites = nil // the catalog has what a returned site has reported
	}
	current := l.children[group]
	switch {
	case c.isKnownSite(site, listed):
		c.waitingSince = time.Time{}
		if site != c.acceptedNewcomer && slices.Contains(c.originalSites, site) {
			c.acceptedNewcomer = ""
		}
		return true, nil
	case current != nil && current.known:
		c.waitingSince = time.Time{}
		return false, refuseNewcomer(group, site, current.site)
	case !away:
		c.waitingSince = time.Time{}
		return false, refuseNewcomer(group, site, "another site")
	case c.waitingSince.IsZero():
		c.waitingSince = time.Now()
	}
	if time.Since(c.waitingSince) < l.node.cfg.Timeouts.Newcomer {
		return false, nil
	}
	c.waitingSince = (time.Time{})
	c.acceptedNewcomer = site
	if c.originalSites == nil {
		c.originalSites = listed
	}
	return true, nil
}

// isKnownSite reports whether a site is known as one of the group's, whose sites in the catalog are listed.
func (c *claim) isKnownSite(site string, listed []string) bool {
	switch {
	case c.originalSites == nil:
		return slices.Contains(listed, site)
	case c.acceptedNewcomer != "" && (site == c.acceptedNewcomer || slices.Contains(listed, site)):
		return true
	}
	return slices.Contains(c.originalSites, site)
}

// noteReportedSites stores which sites a group has according to one that has returned. Until the catalog has them, it
// may still have those that a newcomer reported.
func (l *leadership) noteReportedSites(c *child, update *treev1.HealthUpdate) {
	l.mu.Lock()
	defer l.mu.Unlock()
	claim := l.claims[c.group]
	if claim == nil || claim.acceptedNewcomer != "" || claim.originalSites == nil || !c.known || l.children[c.group] != c {
		return
	}
	for _, g := range update.GetGroups() {
		if g.GetGroup() == c.group && len(g.GetSites()) > 0 {
			claim.originalSites = siteNames(g.GetSites())
		}
	}
}

// superviseNewcomer shows in the group's health that a newcomer is attached, and lets it attach again when it may
// speak for the whole group. The returned function must be called when it is no longer attached.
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
	reason := fmt.Sprintf("site %s has attached for this group, but is not one of its known sites (%s). If none "+
		"of those returns, the new site represents the group from %s UTC", c.site, strings.Join(siteNames(g.GetSites()), ", "),
		until.UTC().Format(time.TimeOnly))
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

// siteGroups caches in which groups below the catalog has each site. It is read at every health update, and the
// groups rarely change.
type siteGroups struct {
	node          *Node
	mu            sync.Mutex
	index         uint64 // of the raft log, up to which groups is current
	catalogGroups []*catalogv1.Group
	groupsBySite  map[string][]string
}

func (s *siteGroups) get() map[string][]string {
	s.mu.Lock()
	defer s.mu.Unlock()
	index := s.node.fsm.appliedIndex()
	if s.groupsBySite != nil && index == s.index {
		return s.groupsBySite
	}
	s.index = index
	listed := slices.Collect(s.node.Catalog().Groups())
	if s.groupsBySite != nil && slices.Equal(listed, s.catalogGroups) { // groups are replaced, never modified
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
