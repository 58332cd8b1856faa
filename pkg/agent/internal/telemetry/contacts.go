package telemetry

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/tree"
)

const (
	// contactsEvery is how often a root checks its contacts, for which it needs a view of all health.
	contactsEvery = 2 * time.Second
	// memberLostAfter is how long a member must be unreachable before that is reported: connections break and are
	// restored.
	memberLostAfter = 5 * time.Second
	// groupLostAfter is the same for a group below. If its root changes, the next one attaches within some seconds.
	groupLostAfter = 10 * time.Second
)

// contactReporter adds events when a root loses or regains contact with members of its group, or with groups that
// attach to it. The roots of those groups report what is below them. It is for one term of leadership, and one
// goroutine.
type contactReporter struct {
	events  *Events
	group   string
	members contacts
	groups  contacts
	clones  map[string]bool // the reasons of those that were reported
}

// contacts has the members or groups without contact, by name.
type contacts map[string]*lostContact

type lostContact struct {
	since    time.Time
	reported bool
}

// update records whether there is contact, and reports whether that is news. A loss is news after some time.
func (c contacts) update(name string, lost bool, now time.Time, after time.Duration) (news bool) {
	l := c[name]
	switch {
	case lost && l == nil:
		c[name] = &lostContact{since: now}
		return false
	case lost && !l.reported && now.Sub(l.since) >= after:
		l.reported = true
		return true
	case lost:
		return false
	}
	delete(c, name)
	return l != nil && l.reported
}

// keep forgets all that no longer exist.
func (c contacts) keep(exist map[string]bool) {
	maps.DeleteFunc(c, func(name string, _ *lostContact) bool { return !exist[name] })
}

// update reports the news in a view. The texts are always the same, so that equal events are counted if a link breaks
// again and again.
func (r *contactReporter) update(view tree.HealthView, now time.Time) {
	exist := map[string]bool{}
	for _, h := range view.Sites {
		site := h.GetSite()
		if h.GetGroup() != r.group {
			continue
		}
		exist[site] = true
		switch lost := states.OfSite(h) == states.Unreachable; {
		case states.OfSite(h) == states.SiteUnknown && !h.GetStarting(): // it is not known yet
		case !r.members.update(site, lost, now, memberLostAfter):
		case lost:
			r.events.Warning("MemberLost", "", fmt.Sprintf("%s of %s does not respond any more", site, r.group))
		default:
			r.events.Normal("MemberBack", "", fmt.Sprintf("%s of %s responds again", site, r.group))
		}
	}
	r.members.keep(exist)
	clear(exist)
	for _, g := range r.attachedGroups(view) {
		exist[g.name] = true
		switch {
		case g.unknown:
		case !r.groups.update(g.name, g.lost, now, groupLostAfter):
		case g.lost:
			r.events.Warning("GroupLost", "", fmt.Sprintf("%s is not attached to %s any more", g.name, r.group))
		default:
			r.events.Normal("GroupBack", "", fmt.Sprintf("%s is attached to %s again", g.name, r.group))
		}
	}
	r.groups.keep(exist)
	clones := map[string]bool{}
	for _, h := range view.Sites {
		if reason := h.GetReason(); h.GetCloned() && !clones[reason] {
			if clones[reason] = true; !r.clones[reason] {
				r.events.Warning("SiteCloned", "", reason)
			}
		}
	}
	r.clones = clones
}

type attachedGroup struct {
	name          string
	lost, unknown bool
}

// attachedGroups returns the groups that are attached to this one, or were so last. A group without contact since the
// root was elected counts if no other group lies between.
func (r *contactReporter) attachedGroups(view tree.HealthView) (out []attachedGroup) {
	for _, g := range view.Groups {
		name := g.GetGroup()
		between := func(other string) bool { return grouppath.Below(name, other) && grouppath.Below(other, r.group) }
		direct := g.GetParent() == r.group ||
			g.GetParent() == "" && !slices.ContainsFunc(view.Groups,
				func(o *treev1.GroupHealth) bool { return between(o.GetGroup()) })
		if direct && grouppath.Below(name, r.group) {
			out = append(out, attachedGroup{name: name, lost: g.GetLost() && states.OfSite(g) != states.SiteUnknown,
				unknown: g.GetLost() && states.OfSite(g) == states.SiteUnknown})
		}
	}
	return out
}

// ReportContacts reports elections of this agent, and its contacts while it is the root, until ctx ends.
func (e *Events) ReportContacts(ctx context.Context, node *tree.Node, group string) {
	changed, stop := node.WatchRoster()
	defer stop()
	var term uint64
	for {
		if leading, ok := node.RootContext(ctx); ok {
			if now := node.Term(); now != term {
				term = now
				e.Normal("Elected", "", fmt.Sprintf("%s is the root of %s, in term %d", e.site,
					group, term))
			}
			r := &contactReporter{events: e, group: group, members: contacts{}, groups: contacts{}}
			for wait.Sleep(leading, contactsEvery) {
				view := node.Health()
				if !node.IsRoot() { // then the view may be that of a member
					break
				}
				r.update(view, time.Now())
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}
