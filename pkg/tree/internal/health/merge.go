package health

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
)

// This file stores the updates that a source sends, after validate.go has checked them. A source is a member
// of this group or a child group. An update has the health of groups and sites, the refs that are pending at
// those sites, and the refs that are "settled", which means no longer listed as pending. A "full" update
// starts a report from scratch, so what it does not list is out of date. Any other update has only changes.
//
// A site or group is "silent" while there is no contact with it. A leader that has never heard from one sends
// a "placeholder" for it, which has little more than a name and a state. A placeholder must not erase an
// earlier real report.
//
// The readers of the table get its entries in the order of their last change, and a site's entry must come after
// its pending refs. Otherwise a reader could see the site's revision without a pending ref, and take that ref as
// delivered. So Merge keeps a set of "touched" sites, whose refs have changed after their own entries.

// splitRef splits "repository:tag" at the last colon.
func splitRef(ref string) (repository, tag string) {
	i := strings.LastIndexByte(ref, ':')
	if i < 0 {
		return ref, ""
	}
	return ref[:i], ref[i+1:]
}

// Merge stores an update from a source. It ignores the entries that the source may not report, and those that
// exceed the limits of one source. ignored counts these entries, except for pending refs that do not fit. Such
// refs are recorded as a "gap" in their site's list: a range of revisions in which the list is incomplete.
//
// After an error, the caller must drop the source. Either the update is malformed, and nothing was stored, or
// the source has sent pending refs of too many sites.
func (t *Table) Merge(source *Source, update *treev1.HealthUpdate) (ignored int, err error) {
	if err := checkUpdate(update); err != nil {
		return 0, err
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	seqBefore := t.seq
	t.refreshFromCatalog()

	if update.GetFull() {
		source.droppedFrom = nil
		t.removeUnlisted(source, update)
	}
	t.removeSites(source, update.GetRemovedSites())

	touched := map[string]bool{}
	t.removeSettled(source, update.GetSettled(), touched)
	ignored += t.mergePending(source, update.GetPending(), touched)
	ignored += t.mergeSites(source, update.GetSites(), touched)
	t.moveSitesBehindRefs(source, touched)
	ignored += t.mergeGroups(source, update.GetGroups())

	t.pruneRemoved()
	if t.seq != seqBefore {
		t.Changed.Notify()
	}

	// droppedFrom has an item for each site whose refs did not all fit, and must not grow without limit either.
	if len(source.droppedFrom) > maxSourceSites {
		return ignored, message.Errorf("%s reports pending refs of more than %d sites", source.group, maxSourceSites)
	}
	return ignored, nil
}

// moveSitesBehindRefs makes the entries of the touched sites the latest changes of the table. It also marks the
// gaps that dropped refs have left in their lists.
func (t *Table) moveSitesBehindRefs(source *Source, touched map[string]bool) {
	for site := range touched {
		e := t.sites[site]
		if !e.hasMessage() {
			continue
		}
		report := t.withDroppedGaps(source, e.msg.(*treev1.SiteHealth))
		if changed := t.set(e, report, e.source); !changed {
			t.bump(e) // set moves only an entry that changes
		}
	}
}

// removeSites removes the named sites, as far as the source may report on them.
func (t *Table) removeSites(source *Source, sites []string) {
	for _, site := range sites {
		e := t.sites[site]
		if e == nil || e.removed {
			continue
		}
		if t.mayReportSite(source, site) && grouppath.Within(e.msg.(*treev1.SiteHealth).Group, source.group) {
			t.remove(e)
		}
	}
}

// removeSettled removes refs that are no longer pending, and adds their sites to touched.
func (t *Table) removeSettled(source *Source, refs []*treev1.SettledRef, touched map[string]bool) {
	for _, settled := range refs {
		refName := settled.GetRepository() + ":" + settled.GetTag()
		e := t.pending[settled.GetSite()][refName]
		if e != nil && t.mayReportSite(source, settled.GetSite()) {
			t.remove(e)
			touched[settled.GetSite()] = true
		}
	}
}

// mergePending stores pending refs. It adds a site to touched if one of its refs has changed, or was dropped
// for lack of space. It returns the number of refs that the source may not report.
func (t *Table) mergePending(source *Source, refs []*treev1.PendingRef, touched map[string]bool) (ignored int) {
	for _, p := range oldestFirst(refs) {
		if !t.mayReportSite(source, p.GetSite()) {
			t.warnIfForeignSite(source, p.GetSite())
			ignored++
			continue
		}

		ref := p.GetRepository() + ":" + p.GetTag()
		fitted, ok := t.fit(source, t.pending[p.GetSite()][ref], pendingEntry, p)
		if !ok {
			source.noteDropped(p.GetSite(), p.GetRevision())
			touched[p.GetSite()] = true
			continue
		}

		e := t.ensurePending(p.GetSite(), ref)
		if changed := t.set(e, fitted, source); changed {
			touched[p.GetSite()] = true
		}
	}
	return ignored
}

// mergeSites stores the health of sites, and returns the number of sites that it has ignored. If a site's entry
// changes, the entry already comes after the site's refs, so mergeSites removes the site from touched.
func (t *Table) mergeSites(source *Source, sites []*treev1.SiteHealth, touched map[string]bool) (ignored int) {
	for _, report := range sites {
		if !t.mayReportSiteOf(source, report.GetSite(), report.GetGroup()) {
			t.warnIfForeignSite(source, report.GetSite())
			ignored++
			continue
		}
		fitted, ok := t.fit(source, t.sites[report.GetSite()], siteEntry, report)
		if !ok {
			ignored++
			continue
		}
		report = t.limitRevision(source, fitted.(*treev1.SiteHealth))

		// A real report replaces the pending refs that other sources have reported for the site.
		if !hasNeverReported(report) {
			t.removeRefsOfOtherSources(source, report.GetSite(), touched)
		}

		e := t.ensureSite(report.GetSite())
		toStore := t.withDroppedGaps(source, t.siteToStore(report))
		if changed := t.set(e, toStore, source); changed {
			delete(touched, report.GetSite())
		}
	}
	return ignored
}

// removeRefsOfOtherSources removes a site's pending refs that have not come from source. If there are any, it
// adds the site to touched.
func (t *Table) removeRefsOfOtherSources(source *Source, site string, touched map[string]bool) {
	for _, e := range t.pending[site] {
		if !e.removed && e.source != source {
			t.remove(e)
			touched[site] = true
		}
	}
}

// mergeGroups stores the health of groups. It returns the number of groups that it has ignored.
func (t *Table) mergeGroups(source *Source, groups []*treev1.GroupHealth) (ignored int) {
	for _, g := range groups {
		fitted, ok := t.fit(source, t.groups[g.GetGroup()], groupEntry, g)
		if !ok || !t.mayReportGroup(source, g.GetGroup()) {
			ignored++
			continue
		}

		g = t.withoutForeignSites(source, fitted.(*treev1.GroupHealth))
		g = t.limitPosition(source, g)
		t.set(t.ensureGroup(g.GetGroup()), t.groupToStore(g), source)
	}
	return ignored
}

// oldestFirst returns pending refs ordered by revision, so that the newest are dropped if not all can be
// stored.
func oldestFirst(refs []*treev1.PendingRef) []*treev1.PendingRef {
	older := func(x, y *treev1.PendingRef) int { return cmp.Compare(x.GetRevision(), y.GetRevision()) }
	if slices.IsSortedFunc(refs, older) {
		return refs
	}
	return slices.SortedStableFunc(slices.Values(refs), older)
}

// removeUnlisted removes the entries of a source's subtree that its full update does not list. A site or group
// that the catalog still has is not removed, but gets the state Unknown. Sites are removed before their
// pending refs, so that no reader takes those refs as delivered.
func (t *Table) removeUnlisted(source *Source, update *treev1.HealthUpdate) {
	// The source has no report of a site for which it sends only a placeholder, or which it omits although the
	// catalog has the site. The table keeps the pending refs that it has of such sites.
	keepsRefs := map[string]bool{}
	for _, h := range update.GetSites() {
		keepsRefs[h.GetSite()] = hasNeverReported(h) && t.sites[h.GetSite()].hasMessage()
	}

	reason := fmt.Sprintf("%s has attached again, and has no heartbeat of it yet", source.group)
	for _, site := range t.removeUnlistedSites(source, update.GetSites(), reason) {
		keepsRefs[site] = true
	}
	t.removeUnlistedRefs(source, update.GetPending(), keepsRefs)
	t.removeUnlistedGroups(source, update.GetGroups(), reason)
}

// removeUnlistedSites is the part of removeUnlisted for sites. It returns the sites that it has kept with the
// state Unknown.
func (t *Table) removeUnlistedSites(source *Source, listed []*treev1.SiteHealth, reason string) (kept []string) {
	isListed := map[string]bool{}
	for _, h := range listed {
		isListed[h.GetSite()] = true
	}

	for name, e := range t.sites {
		if e.removed || isListed[name] {
			continue
		}
		group := e.msg.(*treev1.SiteHealth).Group
		if !t.mayReportSiteOf(source, name, group) {
			continue
		}

		if t.InCatalog != nil && t.InCatalog(group, name) {
			kept = append(kept, name)
			t.set(e, e.lastSiteHealth(Unknown, reason), source)
		} else {
			t.remove(e)
		}
	}
	return kept
}

// removeUnlistedRefs is the part of removeUnlisted for pending refs. It skips the sites in keepsRefs.
func (t *Table) removeUnlistedRefs(source *Source, listed []*treev1.PendingRef, keepsRefs map[string]bool) {
	isListed := map[string]bool{}
	for _, p := range listed {
		isListed[p.GetSite()+" "+p.GetRepository()+":"+p.GetTag()] = true
	}

	for site, refs := range t.pending {
		if keepsRefs[site] {
			continue
		}
		for ref, e := range refs {
			if e.removed || isListed[site+" "+ref] {
				continue
			}
			if t.mayRemovePending(source, e) {
				t.remove(e)
			}
		}
	}
}

// removeUnlistedGroups is the part of removeUnlisted for groups.
func (t *Table) removeUnlistedGroups(source *Source, listed []*treev1.GroupHealth, reason string) {
	isListed := map[string]bool{}
	for _, g := range listed {
		isListed[g.GetGroup()] = true
	}

	for path, e := range t.groups {
		if e.removed || isListed[path] || !t.mayReportGroup(source, path) {
			continue
		}

		// The empty site asks about the group itself.
		if t.InCatalog != nil && t.InCatalog(path, "") {
			t.set(e, e.lastGroupHealth(Unknown, reason), source)
		} else {
			t.remove(e)
		}
	}
}

// mayKeepMore reports whether a change of a group's subscribe.keep or subscribe.tags may add tags that the
// group has left out before. If so, Table.set calls markSilentSitesIncomplete.
func mayKeepMore(before, after *treev1.GroupHealth) bool {
	hadLimit := before.GetKeep() > 0
	hasHigherLimit := after.GetKeep() == 0 || after.GetKeep() > before.GetKeep() // 0 keeps all tags
	if hadLimit && hasHigherLimit {
		return true
	}
	// KeepRule has subscribe.tags. Any change of an existing rule counts.
	return before.GetKeepRule() != nil && !proto.Equal(before.GetKeepRule(), after.GetKeepRule())
}

// markSilentSitesIncomplete marks the last reports of a group's silent sites as incomplete. It is called when
// the group may need more tags than before. Those reports do not list the additional refs as pending, so the
// refs would otherwise count as delivered. A site's next report replaces the mark.
func (t *Table) markSilentSitesIncomplete(group string) {
	for _, e := range t.sites {
		h, _ := e.msg.(*treev1.SiteHealth)
		if h.GetGroup() == group && isSilent(h.GetState()) && !hasNeverReported(h) {
			h = proto.CloneOf(h)
			// Mark the whole list as a gap, from revision 1 on. Also disown the index, because a reader would
			// use it to fill the gap.
			h.PendingFrom = 1
			h.IndexSum = 0
			t.set(e, h, e.source)
		}
	}
}

// isSilent reports whether a site or group in a state has no contact with its leader or parent.
func isSilent(state string) bool { return state == Unreachable || state == Unknown }

// hasNeverReported reports whether h is only a placeholder, which a leader has made for a site that has not
// reported to it.
func hasNeverReported(h *treev1.SiteHealth) bool {
	isEmpty := h.GetVersion() == "" && h.GetRevision() == 0 && h.GetLastContact() == nil
	return isEmpty && isSilent(h.GetState())
}

// siteToStore returns the health to store for a site, which is usually h. If h is only a placeholder and the
// table has an earlier report, it returns that report with the state and the reason of h.
//
// A new leader sends such placeholders, because it lacks the reports that its predecessor received.
func (t *Table) siteToStore(h *treev1.SiteHealth) *treev1.SiteHealth {
	e := t.sites[h.GetSite()]
	if e.hasMessage() && hasNeverReported(h) && e.msg.(*treev1.SiteHealth).GetGroup() == h.GetGroup() {
		return e.lastSiteHealth(h.GetState(), h.GetReason())
	}
	return h
}

// groupToStore is like siteToStore, for a group.
func (t *Table) groupToStore(g *treev1.GroupHealth) *treev1.GroupHealth {
	// Root is the group's leader, and Position is how much of the catalog the group has.
	isPlaceholder := g.GetRoot() == "" && g.GetPosition() == nil && isSilent(g.GetState())
	if e := t.groups[g.GetGroup()]; e.hasMessage() && isPlaceholder {
		return e.lastGroupHealth(g.GetState(), g.GetReason())
	}
	return g
}

// hasMessage reports whether an entry has a message. It returns false for a nil entry, a removed one, and one
// that was just created.
func (e *entry) hasMessage() bool { return e != nil && !e.removed && e.msg != nil }

// lastSiteHealth returns a copy of a site's last known health, with another state and reason.
func (e *entry) lastSiteHealth(state, reason string) *treev1.SiteHealth {
	h := proto.CloneOf(e.msg.(*treev1.SiteHealth))
	if h.LastContact == nil && !hasNeverReported(h) && e.source != nil {
		h.LastContact = timestamppb.New(e.source.lastContact)
	}

	h.State = state
	h.Reason = reason
	h.Rate = 0
	h.Diverged = false
	h.Down = nil
	return h
}

// lastGroupHealth returns a copy of a group's last known health, with another state and reason, and marked as
// lost.
func (e *entry) lastGroupHealth(state, reason string) *treev1.GroupHealth {
	h := proto.CloneOf(e.msg.(*treev1.GroupHealth))
	// Only a real report names the group's leader (Root).
	if h.LastContact == nil && h.Root != "" && e.source != nil {
		h.LastContact = timestamppb.New(e.source.lastContact)
	}

	h.State = state
	h.Reason = reason
	h.Lost = true
	return h
}

// mayRemovePending reports whether a source is responsible for a pending ref. If so, a full update from that
// source removes the ref by not listing it.
func (t *Table) mayRemovePending(s *Source, e *entry) bool {
	if site := t.sites[e.name]; site != nil && !site.removed {
		return t.mayReportSiteOf(s, e.name, site.msg.(*treev1.SiteHealth).Group)
	}

	// The table does not have the ref's site. That happens if a stream broke after the ref and before the site's
	// entry. So decide by the source of the ref: it must be in the subtree of s, and must not take precedence
	// over s (isCloser).
	if !t.mayReportSite(s, e.name) {
		return false
	}
	if e.source == nil {
		return true
	}
	return grouppath.Within(e.source.group, s.group) && !isCloser(e.source, s)
}
