// Package region limits answers to what a person may see who has a role for some groups only. Commands and the web page
// use the same rules.
//
// Lists lose the entries of all other groups. The groups above the region may still be named, since content comes through
// them. Any other group or site is replaced in the texts.
package region

import (
	"slices"

	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Region is some groups. A nil Region is the whole tree.
type Region struct {
	sees   func(group string) bool
	groups []*catalogv1.Group
	others map[string]bool // the paths and the sites of other regions
}

// New returns the region of the groups in a catalog that sees selects.
func New(snap *catalog.Snapshot, sees func(group string) bool) *Region {
	r := &Region{sees: sees, others: map[string]bool{}}
	related := map[string]bool{}
	for g := range snap.Groups() {
		if !sees(g.GetPath()) {
			continue
		}
		r.groups = append(r.groups, g)
		for path := g.GetPath(); path != ""; path = grouppath.Parent(path) {
			related[path] = true
		}
	}
	for g := range snap.Groups() {
		r.others[g.GetPath()] = !related[g.GetPath()]
		for _, s := range g.GetSites() {
			r.others[s.GetSite()] = !related[g.GetPath()]
		}
	}
	return r
}

// Top returns the first group of the region. It is empty for the whole tree, and for a region without groups.
func (r *Region) Top() string {
	if r == nil || len(r.groups) == 0 {
		return ""
	}
	return r.groups[0].GetPath()
}

// Has reports whether a group is in the region.
func (r *Region) Has(group string) bool { return r == nil || r.sees(group) }

// IsBehind reports whether a group is in the region, or on the route to it.
func (r *Region) IsBehind(group string) bool { return r == nil || !r.others[group] }

// Gets reports whether a group of the region subscribes to a repository.
func (r *Region) Gets(repository string) bool {
	demands := func(g *catalogv1.Group) bool { return catalog.MatchScope(g.GetDemand(), repository) }
	return r == nil || slices.ContainsFunc(r.groups, demands)
}

// Limit returns a copy of an answer that has only the region. It returns nil for an event of another region.
func (r *Region) Limit(answer proto.Message) proto.Message {
	answer = proto.Clone(answer)
	switch m := answer.(type) {
	case *adminv1.TreeResponse:
		m.Groups = within(r, m.Groups)
		m.Unpublished = nil
		m.UnpublishedTotal = 0
		m.Unread = nil
	case *adminv1.WhereResponse:
		m.Sites = within(r, m.Sites)
		m.Running = within(r, m.Running)
		m.Unpublished = nil
		m.Unread = nil
		m.Notes = nil // about headquarters
	case *adminv1.LinksResponse:
		m.Links, m.Absent = within(r, m.Links), r.onRoute(m.Absent)
	case *adminv1.TopResponse:
		m.Transfers, m.Absent = within(r, m.Transfers), r.onRoute(m.Absent)
	case *adminv1.RolloutsResponse:
		m.Rollouts, m.Regional = r.rollouts(m.Rollouts), r.regional(m.Regional)
		m.Sites, m.WithoutWave = within(r, m.Sites), r.paths(m.WithoutWave)
	case *adminv1.DescribeResponse:
		m.Rollouts = r.rollouts(m.Rollouts)
		m.Sites = within(r, m.Sites)
		m.Conflicts = nil
		m.Events = slices.DeleteFunc(m.Events, func(e *adminv1.EventsResponse) bool { return r.others[e.GetSite()] })
		for _, release := range slices.Concat(m.Record.GetReleases(), m.Shown.GetReleases()) {
			release.Groups = r.paths(release.Groups)
		}
	case *adminv1.EventsResponse:
		if r.others[m.GetSite()] {
			return nil
		}
	}
	r.redactFields(answer.ProtoReflect())
	return answer
}

func within[T interface{ GetGroup() string }](r *Region, list []T) []T {
	return slices.DeleteFunc(list, func(x T) bool { return !r.sees(x.GetGroup()) })
}

func (r *Region) paths(list []string) []string {
	return slices.DeleteFunc(list, func(path string) bool { return !r.sees(path) })
}

// onRoute keeps the agents whose silence may have left out a part of the region.
func (r *Region) onRoute(list []*adminv1.Absent) []*adminv1.Absent {
	return slices.DeleteFunc(list, func(a *adminv1.Absent) bool { return !r.IsBehind(a.GetGroup()) })
}
