package health

import (
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// What a source may report. Rollouts continue when sites report that they have an image, so no source may
// speak for a site that is not its own, also while that site is down.

// mayReportGroup reports whether a source may report on a group: it must be in the source's subtree, and no
// live source closer to it may report on it. (A city that is attached here directly, not through its
// province, reports on itself.)
func (t *Table) mayReportGroup(s *Source, group string) bool {
	if s.site != "" || !grouppath.Within(group, s.group) {
		return false
	}
	e := t.groups[group]
	return e == nil || !isCloser(e.source, s)
}

// mayReportSiteOf does the same for a site of a group. A site's name is unique in the fabric, so a source
// can't take over one that a live source uses elsewhere.
func (t *Table) mayReportSiteOf(s *Source, site, group string) bool {
	if s.site != "" && (site != s.site || group != s.group) || !grouppath.Within(group, s.group) {
		return false
	}
	return t.mayReportSite(s, site)
}

// mayReportSite is mayReportSiteOf for a source that names no group.
func (t *Table) mayReportSite(s *Source, site string) bool {
	switch {
	case s.site != "" && site != s.site:
		return false
	case s.isMember():
		return true
	case t.isMember(site) || !t.mayClaimSite(s, site):
		return false
	}
	e := t.sites[site]
	if e == nil || e.removed || e.source == s || e.source == nil || !e.source.live {
		return true
	}
	return grouppath.Within(e.msg.(*treev1.SiteHealth).Group, s.group) && !isCloser(e.source, s)
}

// isCloser reports whether a is live and closer to the leaves than b.
func isCloser(a, b *Source) bool {
	return a != nil && a != b && a.live && (len(a.group) > len(b.group) || a.site != "" && b.site == "")
}

// readCatalog reads what the catalog has now. It is called once for each update.
func (t *Table) readCatalog() {
	if t.GroupsOf != nil {
		t.groupsOf = t.GroupsOf()
	}
	t.newest = nil
	if t.Newest != nil {
		t.newest = t.Newest()
	}
}

// mayClaimSite reports whether a child may call a site its own. It may not if the catalog has that site in a group
// elsewhere, unless that group has been away for long, or the child's own speaker comes from there: then the
// site has moved.
func (t *Table) mayClaimSite(s *Source, site string) bool {
	groups := t.groupsOf[site]
	inside := func(above string) bool {
		return slices.ContainsFunc(groups, func(g string) bool { return grouppath.Within(g, above) })
	}
	return len(groups) == 0 || site == s.childLeader || inside(s.group) ||
		slices.ContainsFunc(t.groupsOf[s.childLeader], inside) ||
		!slices.ContainsFunc(groups, func(g string) bool { return !t.isGone(g) })
}

// isGone reports whether there has been no contact with a group for so long that its sites may be elsewhere.
func (t *Table) isGone(group string) bool {
	away := time.Since(t.began)
	if e := t.groups[group]; e.hasMessage() {
		h := e.msg.(*treev1.GroupHealth)
		if e.source != nil && e.source.live && !h.GetLost() {
			return false
		}
		if h.GetLastContact().IsValid() {
			away = t.Env.Since(h.GetLastContact().AsTime())
		}
	}
	return t.GoneAfter > 0 && away >= t.GoneAfter
}

// warnIfForeignSite notes that a source reports on a site that belongs elsewhere, if that is why its report is ignored.
func (t *Table) warnIfForeignSite(s *Source, site string) {
	if !s.isMember() && !t.mayClaimSite(s, site) {
		s.warnOnce("name", fmt.Sprintf("it reports on site %s, which belongs to %s; if the site has moved, forget "+
			"that group: fanoutctl group forget %s", site, t.groupsOf[site][0], t.groupsOf[site][0]))
	}
}

// withoutForeignSites returns a report on a group without the sites that belong elsewhere.
func (t *Table) withoutForeignSites(s *Source, g *treev1.GroupHealth) *treev1.GroupHealth {
	isForeign := func(m *catalogv1.GroupSite) bool { return t.isMember(m.GetSite()) || !t.mayClaimSite(s, m.GetSite()) }
	if !slices.ContainsFunc(g.GetSites(), isForeign) {
		return g
	}
	g = proto.CloneOf(g)
	g.Sites = slices.DeleteFunc(g.Sites, func(m *catalogv1.GroupSite) bool {
		if !isForeign(m) {
			return false
		}
		t.warnIfForeignSite(s, m.GetSite())
		return true
	})
	return g
}

// limitRevision returns the health of a site with a revision that exists. Otherwise the site would count as
// having everything that is published later.
func (t *Table) limitRevision(s *Source, h *treev1.SiteHealth) *treev1.SiteHealth {
	newest := t.newest.GetRevision()
	claimed := max(h.GetRevision(), h.GetDeferred().GetFollowed())
	if t.newest == nil || s.isMember() || claimed <= newest {
		return h
	}
	s.warnOfFutureRevision(h.GetSite(), claimed, newest)
	h = proto.CloneOf(h)
	h.Revision = min(h.GetRevision(), newest)
	h.Deferred = nil
	return h
}

// limitPosition does the same for the position of a group, if it is of the same epoch.
func (t *Table) limitPosition(s *Source, g *treev1.GroupHealth) *treev1.GroupHealth {
	newest := t.newest
	p := g.GetPosition()
	if newest == nil || p.GetEpoch() != newest.GetEpoch() || p.GetRevision() <= newest.GetRevision() {
		return g
	}
	s.warnOfFutureRevision(g.GetGroup(), p.GetRevision(), newest.GetRevision())
	g = proto.CloneOf(g)
	g.Position.Revision = newest.GetRevision()
	return g
}

// isMember reports whether a source is a member of this group. Members may apply a change before the leader
// does.
func (s *Source) isMember() bool { return s.site != "" && s.childLeader == "" }

func (s *Source) warnOfFutureRevision(name string, revision, newest uint64) {
	s.warnOnce("revision", fmt.Sprintf("%s reports revision %d, and the newest is %d", name, revision, newest))
}

// warnOnce notes a problem with what a source reports, the first of each kind.
func (s *Source) warnOnce(kind, warning string) {
	if s.warnedKinds[kind] {
		return
	}
	if s.warnedKinds == nil {
		s.warnedKinds = map[string]bool{}
	}
	s.warnedKinds[kind] = true
	s.warnings = append(s.warnings, warning)
}

// TakeWarnings returns the new problems with what a source reports.
func (t *Table) TakeWarnings(s *Source) (warnings []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	warnings = s.warnings
	s.warnings = nil
	return warnings
}
