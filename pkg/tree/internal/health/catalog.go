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

// GroupsBelow returns the groups below that report now, in the form in which the catalog stores them.
func (t *Table) GroupsBelow(group string) []*catalogv1.Group {
	t.mu.Lock()
	defer t.mu.Unlock()
	var out []*catalogv1.Group
	for path, e := range t.groups {
		// Only a report of the group's own root lists its sites.
		if h, _ := e.msg.(*treev1.GroupHealth); !e.gone && grouppath.Below(path, group) && e.via != nil &&
			e.via.live &&
			len(h.GetSites()) > 0 {
			sites := slices.SortedFunc(slices.Values(h.Sites),
				func(a, b *catalogv1.GroupSite) int { return strings.Compare(a.GetSite(), b.GetSite()) })
			out = append(out, &catalogv1.Group{
				Path:     path,
				Labels:   h.Labels,
				Demand:   catalog.Union(h.Demand),
				Sites:    sites,
				Keep:     h.Keep,
				KeepRule: h.KeepRule,
				Own:      h.Own,
			})
		}
	}
	slices.SortFunc(out, func(a, b *catalogv1.Group) int { return strings.Compare(a.Path, b.Path) })
	return out
}

// Shape returns a number that changes whenever the result of GroupsBelow does, or the leftovers of a site. A push
// does not change it.
func (t *Table) Shape() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.shape
}

// sameShape reports whether a report on a group has the same as its entry in all that the catalog stores, and in
// whether the group is away.
func sameShape(e *entry, g *treev1.GroupHealth) bool {
	was, _ := e.msg.(*treev1.GroupHealth)
	return was != nil && maps.Equal(was.Labels, g.Labels) && was.Keep == g.Keep && was.Lost == g.Lost &&
		proto.Equal(was.Demand, g.Demand) && proto.Equal(was.KeepRule, g.KeepRule) && proto.Equal(was.Own, g.Own) &&
		slices.EqualFunc(was.Sites, g.Sites, func(a, b *catalogv1.GroupSite) bool { return proto.Equal(a, b) })
}

// sameLeftovers reports whether a site's report and its entry agree on the repositories with leftovers, and on the
// subscription for which that is known.
func sameLeftovers(e *entry, h *treev1.SiteHealth) bool {
	last, _ := e.msg.(*treev1.SiteHealth)
	was := last.GetLeftovers()
	now := h.GetLeftovers()
	sameRepository := func(x, y *treev1.LeftoverTag) bool { return x.GetRepository() == y.GetRepository() }
	return slices.EqualFunc(was.GetTags(), now.GetTags(), sameRepository) && slices.Equal(was.GetUnlisted(), now.GetUnlisted()) &&
		was.GetFilterSum() == now.GetFilterSum() && proto.Equal(was.GetFollowed(), now.GetFollowed())
}

// OfGroup returns the health of a group as far as the catalog has it. It has no state.
func OfGroup(g *catalogv1.Group) *treev1.GroupHealth {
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

// MarkMissing marks what the catalog has and no source has reported as unreachable: the groups below, with
// their sites, and the other sites of this group.
func (t *Table) MarkMissing(snap *catalog.Snapshot, group string, others []*catalogv1.GroupSite,
	reason string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	before := t.seq
	sites := func(group string, list []*catalogv1.GroupSite) {
		for _, s := range list {

			if e := t.siteAt(s.Site); e.seq == 0 || e.gone {
				t.set(e, &treev1.SiteHealth{
					Site:         s.Site,
					Group:        group,
					State:        Unreachable,
					Reason:       reason,
					RegistryType: s.RegistryType,
				}, nil)
			}
		}
	}
	sites(group, others)
	for g := range snap.Groups() {
		if e := t.groupAt(g.Path); e.seq == 0 || e.gone {
			sites(g.Path, g.Sites)
			h := OfGroup(g)
			h.State = Unreachable
			h.Reason = reason
			h.Lost = true
			t.set(e, h, nil)
		}
	}
	t.dropForgotten(snap, group)
	if t.seq != before {
		t.Changed.Notify()
	}
}

// dropForgotten removes entries that came from the catalog, not from a report, and that the catalog no longer
// has.
func (t *Table) dropForgotten(snap *catalog.Snapshot, own string) {
	forgotten := func(group string) bool {
		_, known := snap.Group(group)
		return !known && group != own
	}
	left := func(group, site string) bool { // the site left a group that is away, or that others report on
		g, known := snap.Group(group)
		return known && !slices.ContainsFunc(g.Sites,
			func(s *catalogv1.GroupSite) bool { return s.Site == site })
	}
	for name, e := range t.sites {
		if e.gone || e.via != nil && e.msg.(*treev1.SiteHealth).GetState() != Unknown {
			continue
		}
		if group := e.msg.(*treev1.SiteHealth).GetGroup(); forgotten(group) || left(group, name) {
			t.remove(e)
		}
	}
	for path, e := range t.groups {
		if !e.gone && (e.via == nil || e.msg.(*treev1.GroupHealth).GetLost()) && forgotten(path) {
			t.remove(e)
		}
	}
}

// Forget removes a group and those below it.
func (t *Table) Forget(group string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	before := t.seq
	for _, e := range t.sites {
		if !e.gone && grouppath.Within(e.msg.(*treev1.SiteHealth).GetGroup(), group) {
			t.remove(e)
		}
	}
	for path, e := range t.groups {
		if !e.gone && grouppath.Within(path, group) {
			t.remove(e)
		}
	}
	t.prune()
	if t.seq != before {
		t.Changed.Notify()
	}
}

// Refuse records why a group is refused, and reports whether that is new.
func (t *Table) Refuse(g *catalogv1.Group, reason string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.groupAt(g.Path)
	h := OfGroup(g)
	if e.known() {
		h = proto.CloneOf(e.msg.(*treev1.GroupHealth))
		if e.via != nil && e.via.live && !h.Lost {
			return false // it is attached through another group
		}
	}
	h.State = Unreachable
	h.Reason = message.Shorten(reason)
	h.Lost = true
	if !t.set(e, h, nil) {
		return false
	}
	t.Changed.Notify()
	return true
}
