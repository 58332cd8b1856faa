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

// This file decides on which sites and groups a source may report. A rollout continues when sites report that
// they have an image. So no source may report for a site that is not its own, not even while that site is
// down.
//
// A source is a sender of reports, and is "live" while it is connected. There are three kinds:
//
//   - A member of this group may report only on itself. Source.site names it.
//   - A child group may report on its subtree. Source.childLeader names its leader.
//   - A child group whose leader is not known to be a member of that group may report only on the leader's site.
//     Both fields name the leader.
//
// To choose a check: mayReportGroup is for a group, mayReportSiteOf for a site whose group is named, and
// mayReportSite for a site whose group is not.

// mayReportGroup reports whether a source may report on a group. The group must be in the source's subtree. If
// two live sources report on the group, the closer one wins. For example, a city that is attached here
// directly reports on itself, and its province's reports about the city are ignored.
func (t *Table) mayReportGroup(s *Source, group string) bool {
	if s.isRestrictedToSite() || !grouppath.Within(group, s.group) {
		return false
	}
	e := t.groups[group]
	return e == nil || !isCloser(e.source, s)
}

// mayReportSiteOf reports whether a source may report on a site as a member of group.
func (t *Table) mayReportSiteOf(s *Source, site, group string) bool {
	isItself := site == s.site && group == s.group
	if s.isRestrictedToSite() && !isItself {
		return false
	}
	if !grouppath.Within(group, s.group) {
		return false
	}
	return t.mayReportSite(s, site)
}

// mayReportSite reports whether a source may report on a site, for the parts of an update that do not name the
// site's group. A site's name is unique in the fabric, so a source can't take over a name that a live source
// uses in another subtree.
func (t *Table) mayReportSite(s *Source, site string) bool {
	if s.isRestrictedToSite() && site != s.site {
		return false
	}
	if s.isMember() {
		return true // the member reports on itself
	}
	if t.isForeignSite(s, site) {
		return false
	}

	// Accept the report if no other live source reports on the site.
	e := t.sites[site]
	if e == nil || e.removed {
		return true
	}
	if e.source == s || !e.hasLiveSource() {
		return true
	}

	// Another live source reports on the site. s may take over only inside its own subtree, and only if the
	// other source is not closer.
	return grouppath.Within(e.msg.(*treev1.SiteHealth).Group, s.group) && !isCloser(e.source, s)
}

// isCloser reports whether a is a live source that is closer to the leaves of the tree than b. It is closer if
// its group is deeper, or if it reports on one site and b on a whole subtree. a may be nil. The depth is judged
// by the length of the path, so the result is meaningful only if one group is within the other.
func isCloser(a, b *Source) bool {
	if a == nil || a == b || !a.live {
		return false
	}

	isDeeper := len(a.group) > len(b.group)
	isNarrower := a.isRestrictedToSite() && !b.isRestrictedToSite()
	return isDeeper || isNarrower
}

// refreshFromCatalog refreshes two copies of data from the catalog: t.groupsOf, the groups that list each site, and
// t.newest, the newest epoch and revision of headquarters. Merge calls it once for each update.
func (t *Table) refreshFromCatalog() {
	if t.GroupsOf != nil {
		t.groupsOf = t.GroupsOf()
	}
	t.newest = nil
	if t.Newest != nil {
		t.newest = t.Newest()
	}
}

// isForeignSite reports whether a site is not a child group's to report, because it belongs to this group or to
// another part of the tree.
func (t *Table) isForeignSite(child *Source, site string) bool {
	return t.isMember(site) || !t.mayClaimSite(child, site)
}

// mayClaimSite reports whether a child group may report a site as its own, given the groups in which the catalog
// lists the site.
func (t *Table) mayClaimSite(child *Source, site string) bool {
	siteGroups := t.groupsOf[site]
	if len(siteGroups) == 0 {
		return true // the site is new
	}
	if site == child.childLeader || isAnyWithin(siteGroups, child.group) {
		return true
	}

	// The catalog lists the site elsewhere, but the site may have moved. That is assumed if the catalog lists the
	// site in the same subtree as the child's leader, because the two have then moved together.
	for _, leaderGroup := range t.groupsOf[child.childLeader] {
		if isAnyWithin(siteGroups, leaderGroup) {
			return true
		}
	}

	// It is also assumed if all groups that list the site have been away for a long time.
	for _, group := range siteGroups {
		if !t.isGone(group) {
			return false
		}
	}
	return true
}

// isAnyWithin reports whether one of the groups is top or a group below it.
func isAnyWithin(groups []string, top string) bool {
	return slices.ContainsFunc(groups, func(group string) bool { return grouppath.Within(group, top) })
}

// isGone reports whether a group has been out of contact for at least GoneAfter, so that its sites may have
// moved. If the time of the last contact is not known, it counts from the creation of the table. If GoneAfter
// is zero, no group is ever gone.
func (t *Table) isGone(group string) bool {
	away := time.Since(t.createdAt)
	if e := t.groups[group]; e.hasMessage() {
		h := e.msg.(*treev1.GroupHealth)
		if e.hasLiveSource() && !h.GetLost() {
			return false
		}
		if h.GetLastContact().IsValid() {
			away = t.Env.Since(h.GetLastContact().AsTime())
		}
	}
	return t.GoneAfter > 0 && away >= t.GoneAfter
}

// warnIfForeignSite is called when a source's report on a site is ignored. It raises a warning if the reason
// is that the site belongs to another group.
func (t *Table) warnIfForeignSite(s *Source, site string) {
	if !s.isMember() && !t.mayClaimSite(s, site) {
		// mayClaimSite returns false only for a site that some group lists, so the index 0 exists.
		s.warnOnce("name", fmt.Sprintf("it reports on site %s, which belongs to %s; if the site has moved, forget "+
			"that group: fanoutctl group forget %s", site, t.groupsOf[site][0], t.groupsOf[site][0]))
	}
}

// withoutForeignSites returns the health of a group without the members that belong to other groups. It may raise
// a warning for the source. It does not modify g.
func (t *Table) withoutForeignSites(s *Source, g *treev1.GroupHealth) *treev1.GroupHealth {
	isForeign := func(m *catalogv1.GroupSite) bool { return t.isForeignSite(s, m.GetSite()) }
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

// limitRevision returns the health of a site, with its revision lowered to the newest one that exists. A site
// with a higher revision would count as having everything that is published later.
func (t *Table) limitRevision(s *Source, h *treev1.SiteHealth) *treev1.SiteHealth {
	if t.newest == nil {
		return h // the newest revision is not known
	}
	if s.isMember() {
		return h // a member of this group may apply a change before the leader does
	}

	newest := t.newest.GetRevision()
	// A site that puts off part of its backlog also reports the newest revision that it has read (Followed).
	claimed := max(h.GetRevision(), h.GetDeferred().GetFollowed())
	if claimed <= newest {
		return h
	}

	s.warnOfFutureRevision(h.GetSite(), claimed, newest)
	h = proto.CloneOf(h)
	h.Revision = min(h.GetRevision(), newest)
	h.Deferred = nil
	return h
}

// limitPosition is like limitRevision, for the position of a group: the epoch and the revision that its
// catalog has reached. It changes only a position in the current epoch.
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

// isRestrictedToSite reports whether a source may report only on one site, and not on a whole subtree.
func (s *Source) isRestrictedToSite() bool { return s.site != "" }

// isMember reports whether a source is a member of this group.
func (s *Source) isMember() bool { return s.site != "" && s.childLeader == "" }

// warnOfFutureRevision warns that the named site or group reports a revision that does not exist yet.
func (s *Source) warnOfFutureRevision(name string, revision, newest uint64) {
	s.warnOnce("revision", fmt.Sprintf("%s reports revision %d, and the newest is %d", name, revision, newest))
}

// warnOnce records a warning about a source's reports, unless the source has already had a warning of that
// kind.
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

// TakeWarnings returns the warnings about a source's reports that were raised since the last call.
func (t *Table) TakeWarnings(s *Source) (warnings []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	warnings = s.warnings
	s.warnings = nil
	return warnings
}
