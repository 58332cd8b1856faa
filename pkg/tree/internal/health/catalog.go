package health

import (
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// This file connects the table with the catalog's list of groups. The leader stores the groups that report in
// the catalog, and it marks the groups and sites of the catalog that do not report as unreachable.
//
// A "source" is the member or child group from which a report came. A group is "lost" if there is no contact
// with it, so that its health has only the last known values. The catalog stores these fields of a group:
//
//   - Labels and Sites.
//   - Demand: the repositories to which the group and the groups below it subscribe.
//   - Keep and KeepRule: which tags of each repository its registries keep.
//   - Own: the values from the group's own configuration.

// GroupsBelow returns the groups below group whose source is connected, in the form in which the catalog
// stores them. They are ordered by path.
func (t *Table) GroupsBelow(group string) []*catalogv1.Group {
	t.mu.Lock()
	defer t.mu.Unlock()

	var out []*catalogv1.Group
	for path, e := range t.groups {
		if e.removed || !grouppath.Below(path, group) || !e.hasLiveSource() {
			continue
		}
		h, _ := e.msg.(*treev1.GroupHealth)
		if len(h.GetSites()) == 0 {
			continue // only a report from the group's own leader lists its sites
		}

		bySite := func(a, b *catalogv1.GroupSite) int { return strings.Compare(a.GetSite(), b.GetSite()) }
		out = append(out, &catalogv1.Group{
			Path:     path,
			Labels:   h.Labels,
			Demand:   catalog.Union(h.Demand),
			Sites:    slices.SortedFunc(slices.Values(h.Sites), bySite),
			Keep:     h.Keep,
			KeepRule: h.KeepRule,
			Own:      h.Own,
		})
	}

	slices.SortFunc(out, func(a, b *catalogv1.Group) int { return strings.Compare(a.Path, b.Path) })
	return out
}

// Shape returns a counter that changes whenever the result of GroupsBelow or the leftovers of a site change.
// Leftovers are tags that a site still serves, although its group no longer subscribes to them. A push does
// not change the counter, so the leader can use it to skip comparing the groups with the catalog.
func (t *Table) Shape() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.shape
}

// hasSameShape reports whether a group's new health g agrees with its entry in all fields that the catalog
// stores, and in whether the group is lost.
func hasSameShape(e *entry, g *treev1.GroupHealth) bool {
	old, _ := e.msg.(*treev1.GroupHealth)
	if old == nil {
		return false
	}

	sameSite := func(a, b *catalogv1.GroupSite) bool { return proto.Equal(a, b) }
	return maps.Equal(old.Labels, g.Labels) &&
		old.Keep == g.Keep &&
		old.Lost == g.Lost &&
		proto.Equal(old.Demand, g.Demand) &&
		proto.Equal(old.KeepRule, g.KeepRule) &&
		proto.Equal(old.Own, g.Own) &&
		slices.EqualFunc(old.Sites, g.Sites, sameSite)
}

// hasSameLeftovers reports whether a site's new health h agrees with its entry on two things:
//
//   - The repositories that have leftovers.
//   - The subscription on which the leftovers are based: its repositories (Followed), and the hash of its tag
//     filter (FilterSum).
func hasSameLeftovers(e *entry, h *treev1.SiteHealth) bool {
	last, _ := e.msg.(*treev1.SiteHealth)
	before := last.GetLeftovers()
	after := h.GetLeftovers()

	sameRepository := func(x, y *treev1.LeftoverTag) bool { return x.GetRepository() == y.GetRepository() }
	return slices.EqualFunc(before.GetTags(), after.GetTags(), sameRepository) &&
		slices.Equal(before.GetUnlisted(), after.GetUnlisted()) &&
		before.GetFilterSum() == after.GetFilterSum() &&
		proto.Equal(before.GetFollowed(), after.GetFollowed())
}

// FromCatalogGroup returns the health of a group with only the fields that the catalog stores. Its state is
// empty.
func FromCatalogGroup(g *catalogv1.Group) *treev1.GroupHealth {
	return &treev1.GroupHealth{
		Group:    g.Path,
		Labels:   g.Labels,
		Demand:   g.Demand,
		Sites:    g.Sites,
		Keep:     g.Keep,
		KeepRule: g.KeepRule,
		Own:      g.Own,
	}
}

// MarkMissing adds entries in the state Unreachable for the groups and sites on which no source has reported.
// It covers the catalog's groups with their sites, and absentMembers, which are sites of the leader's own group.
// It also removes such entries again when the catalog no longer has them.
func (t *Table) MarkMissing(
	snap *catalog.Snapshot, ownGroup string, absentMembers []*catalogv1.GroupSite, reason string,
) {
	t.mu.Lock()
	defer t.mu.Unlock()
	seqBefore := t.seq // each change of an entry advances t.seq

	t.markMissingSites(ownGroup, absentMembers, reason)
	for g := range snap.Groups() {
		e := t.ensureGroup(g.Path)
		if e.hasMessage() {
			continue
		}
		t.markMissingSites(g.Path, g.Sites, reason)
		h := FromCatalogGroup(g)
		h.State = Unreachable
		h.Reason = reason
		h.Lost = true
		t.set(e, h, nil /* source */)
	}

	t.dropForgottenSites(snap, ownGroup)
	t.dropForgottenGroups(snap, ownGroup)
	if t.seq != seqBefore {
		t.Changed.Notify()
	}
}

// markMissingSites adds an entry in the state Unreachable for each of a group's sites that the table lacks.
func (t *Table) markMissingSites(group string, sites []*catalogv1.GroupSite, reason string) {
	for _, s := range sites {
		e := t.ensureSite(s.Site)
		if e.hasMessage() {
			continue
		}
		h := &treev1.SiteHealth{
			Site:         s.Site,
			Group:        group,
			State:        Unreachable,
			Reason:       reason,
			RegistryType: s.RegistryType,
		}
		t.set(e, h, nil /* source */)
	}
}

// dropForgottenSites removes the sites that the catalog no longer has, unless a source has reported their state.
func (t *Table) dropForgottenSites(snap *catalog.Snapshot, ownGroup string) {
	for name, e := range t.sites {
		if e.removed {
			continue
		}
		h := e.msg.(*treev1.SiteHealth)
		isReported := e.source != nil && h.GetState() != Unknown
		if isReported {
			continue
		}
		if isGroupForgotten(snap, h.GetGroup(), ownGroup) || hasLeftGroup(snap, h.GetGroup(), name) {
			t.remove(e)
		}
	}
}

// dropForgottenGroups removes the groups that the catalog no longer has, unless a source reports contact with
// them.
func (t *Table) dropForgottenGroups(snap *catalog.Snapshot, ownGroup string) {
	for path, e := range t.groups {
		if e.removed {
			continue
		}
		isAway := e.source == nil || e.msg.(*treev1.GroupHealth).GetLost()
		if isAway && isGroupForgotten(snap, path, ownGroup) {
			t.remove(e)
		}
	}
}

// isGroupForgotten reports whether the catalog no longer has a group. The catalog lists only the groups below,
// so the leader's own group never counts as forgotten.
func isGroupForgotten(snap *catalog.Snapshot, group, ownGroup string) bool {
	_, known := snap.Group(group)
	return !known && group != ownGroup
}

// hasLeftGroup reports whether the catalog has a group, but no longer lists the site in it.
func hasLeftGroup(snap *catalog.Snapshot, group, site string) bool {
	g, known := snap.Group(group)
	return known && !slices.ContainsFunc(g.Sites, func(s *catalogv1.GroupSite) bool { return s.Site == site })
}

// Forget removes a group and all groups below it, with their sites.
func (t *Table) Forget(group string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	seqBefore := t.seq

	for _, e := range t.sites {
		if !e.removed && grouppath.Within(e.msg.(*treev1.SiteHealth).GetGroup(), group) {
			t.remove(e)
		}
	}
	for path, e := range t.groups {
		if !e.removed && grouppath.Within(path, group) {
			t.remove(e)
		}
	}

	t.pruneRemoved()
	if t.seq != seqBefore {
		t.Changed.Notify()
	}
}

// MarkRefused marks a group as unreachable, because its attempt to connect to this group was refused for
// reason. It does nothing if the group is in contact in another way. It reports whether it has changed the
// table.
func (t *Table) MarkRefused(g *catalogv1.Group, reason string) (changed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	e := t.ensureGroup(g.Path)
	h := FromCatalogGroup(g)
	if e.hasMessage() {
		h = proto.CloneOf(e.msg.(*treev1.GroupHealth))
		if e.hasLiveSource() && !h.Lost {
			return false // the group is attached through another group
		}
	}

	h.State = Unreachable
	h.Reason = message.Shorten(reason)
	h.Lost = true
	if !t.set(e, h, nil /* source */) {
		return false
	}
	t.Changed.Notify()
	return true
}
