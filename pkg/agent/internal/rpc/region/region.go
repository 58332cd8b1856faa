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
	includes  func(group string) bool
	groups    []*catalogv1.Group
	isForeign map[string]bool // the paths and the sites of other regions
}

// New returns the region of the groups in a catalog that sees selects.
func New(snap *catalog.Snapshot, includes func(group string) bool) *Region {
	r := &Region{includes: includes, isForeign: map[string]bool{}}
	isOnRoute := map[string]bool{}
	for group := range snap.Groups() {
		if !includes(group.GetPath()) {
			continue
		}
		r.groups = append(r.groups, group)
		for path := group.GetPath(); path != ""; path = grouppath.Parent(path) {
			isOnRoute[path] = true
		}
	}
	for group := range snap.Groups() {
		r.isForeign[group.GetPath()] = !isOnRoute[group.GetPath()]
		for _, s := range group.GetSites() {
			r.isForeign[s.GetSite()] = !isOnRoute[group.GetPath()]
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
func (r *Region) Has(group string) bool { return r == nil || r.includes(group) }

// IsOnRoute reports whether a group is in the region, or on the route to it.
func (r *Region) IsOnRoute(group string) bool { return r == nil || !r.isForeign[group] }

// SubscribesTo reports whether a group of the region subscribes to a repository.
func (r *Region) SubscribesTo(repository string) bool {
	demands := func(g *catalogv1.Group) bool { return catalog.MatchScope(g.GetDemand(), repository) }
	return r == nil || slices.ContainsFunc(r.groups, demands)
}

// Limit returns a copy of an answer that has only the region. It returns nil for an event of another region.
func (r *Region) Limit(answer proto.Message) proto.Message {
	answer = proto.Clone(answer)
	switch msg := answer.(type) {
	case *adminv1.TreeResponse:
		msg.Groups = keepInRegion(r, msg.Groups)
		msg.Unpublished = nil
		msg.UnpublishedTotal = 0
		msg.Unread = nil
	case *adminv1.WhereResponse:
		msg.Sites = keepInRegion(r, msg.Sites)
		msg.Running = keepInRegion(r, msg.Running)
		msg.Unpublished = nil
		msg.Unread = nil
		msg.Notes = nil // about headquarters
	case *adminv1.LinksResponse:
		msg.Links, msg.Absent = keepInRegion(r, msg.Links), r.keepOnRoute(msg.Absent)
	case *adminv1.TopResponse:
		msg.Transfers, msg.Absent = keepInRegion(r, msg.Transfers), r.keepOnRoute(msg.Absent)
	case *adminv1.RolloutsResponse:
		msg.Rollouts, msg.Regional = r.limitRollouts(msg.Rollouts), r.limitRegional(msg.Regional)
		msg.Sites, msg.WithoutWave = keepInRegion(r, msg.Sites), r.keepPaths(msg.WithoutWave)
	case *adminv1.DescribeResponse:
		msg.Rollouts = r.limitRollouts(msg.Rollouts)
		msg.Sites = keepInRegion(r, msg.Sites)
		msg.Conflicts = nil
		msg.Events = slices.DeleteFunc(msg.Events, func(e *adminv1.EventsResponse) bool { return r.isForeign[e.GetSite()] })
		for _, release := range slices.Concat(msg.Record.GetReleases(), msg.Shown.GetReleases()) {
			release.Groups = r.keepPaths(release.Groups)
		}
	case *adminv1.EventsResponse:
		if r.isForeign[msg.GetSite()] {
			return nil
		}
	}
	r.redactFields(answer.ProtoReflect())
	return answer
}

func keepInRegion[T interface{ GetGroup() string }](r *Region, list []T) []T {
	return slices.DeleteFunc(list, func(x T) bool { return !r.includes(x.GetGroup()) })
}

func (r *Region) keepPaths(list []string) []string {
	return slices.DeleteFunc(list, func(path string) bool { return !r.includes(path) })
}

// keepOnRoute keeps the agents whose silence may have left out a part of the region.
func (r *Region) keepOnRoute(list []*adminv1.Absent) []*adminv1.Absent {
	return slices.DeleteFunc(list, func(a *adminv1.Absent) bool { return !r.IsOnRoute(a.GetGroup()) })
}
