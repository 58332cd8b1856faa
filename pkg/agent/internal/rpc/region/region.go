// Package region limits answers for a person whose roles cover only some groups. Those groups are the person's
// region. Commands, the web page and the notifications for a region use the same rules.
//
// The entries of all other groups are removed from lists. Texts may still name the groups above the region,
// because content comes through them. The name of any other group or site is replaced by a placeholder, and
// so is the part of a reason that is about such a group.
package region

import (
	"slices"

	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Region is the set of groups that a person may view. A nil *Region stands for the whole tree, but Limit and
// Redact must not be called on it.
type Region struct {
	// includes reports whether a group is in the region.
	includes func(group string) bool
	// groups are the groups of the region, in the order of the catalog.
	groups []*catalogv1.Group
	// isForeign is true for the paths of other regions' groups, and for the names of their sites. The groups
	// above the region are not foreign.
	isForeign map[string]bool
}

// New returns the region that consists of the groups in a catalog for which includes returns true.
func New(snap *catalog.Snapshot, includes func(group string) bool) *Region {
	r := &Region{includes: includes, isForeign: map[string]bool{}}

	// Collect the groups of the region. These and their ancestors are "on the route" by which content reaches the
	// region, and all other groups are foreign.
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

// Top returns the path of the region's first group, in the order of the catalog. It is empty if r is nil, and
// for a region without groups.
func (r *Region) Top() string {
	if r == nil || len(r.groups) == 0 {
		return ""
	}
	return r.groups[0].GetPath()
}

// Select returns those of the given groups that are in the region. An empty list stands for all groups, so it yields
// those of the region. ok is false if no group is left.
func (r *Region) Select(groups []string) (selected []string, ok bool) {
	if r == nil {
		return groups, true
	}

	for _, group := range r.groups {
		if len(groups) == 0 || slices.Contains(groups, group.GetPath()) {
			selected = append(selected, group.GetPath())
		}
	}
	return selected, len(selected) > 0
}

// Has reports whether a group is in the region.
func (r *Region) Has(group string) bool { return r == nil || r.includes(group) }

// IsOnRoute reports whether a group is in the region or above it. It also reports true for a group that is not
// in the catalog.
func (r *Region) IsOnRoute(group string) bool { return r == nil || !r.isForeign[group] }

// SubscribesTo reports whether any group of the region subscribes to a repository.
func (r *Region) SubscribesTo(repository string) bool {
	// A group's demand is the union of its subscription and those of all groups below it.
	demands := func(g *catalogv1.Group) bool { return catalog.MatchScope(g.GetDemand(), repository) }
	return r == nil || slices.ContainsFunc(r.groups, demands)
}

// Limit returns a copy of an answer without the information about other regions. It returns nil if the answer
// is an event of another region.
func (r *Region) Limit(answer proto.Message) proto.Message {
	answer = proto.Clone(answer)

	switch msg := answer.(type) {
	case *adminv1.TreeResponse:
		msg.Groups = keepInRegion(r, msg.Groups)
		// Unpublished and Unread describe the pushes and the registries of headquarters.
		msg.Unpublished = nil
		msg.UnpublishedTotal = 0
		msg.Unread = nil
	case *adminv1.WhereResponse:
		msg.Sites = keepInRegion(r, msg.Sites)
		msg.Running = keepInRegion(r, msg.Running)
		msg.Unpublished = nil
		msg.Unread = nil
		msg.Notes = nil // the notes are about headquarters
	case *adminv1.LinksResponse:
		msg.Links = keepInRegion(r, msg.Links)
		msg.Absent = r.keepOnRoute(msg.Absent)
	case *adminv1.TopResponse:
		msg.Transfers = keepInRegion(r, msg.Transfers)
		msg.Absent = r.keepOnRoute(msg.Absent)
	case *adminv1.RolloutsResponse:
		msg.Rollouts = r.limitRollouts(msg.Rollouts)
		msg.Versions = limitVersions(msg.Versions, msg.Rollouts)
		msg.Regional = r.limitRegional(msg.Regional)
		msg.Sites = keepInRegion(r, msg.Sites)
		msg.WithoutWave = r.keepPaths(msg.WithoutWave)
	case *adminv1.DescribeResponse:
		msg.Rollouts = r.limitRollouts(msg.Rollouts)
		msg.Sites = keepInRegion(r, msg.Sites)
		msg.Conflicts = nil
		msg.Events = slices.DeleteFunc(msg.Events, func(e *adminv1.EventsResponse) bool { return r.isForeign[e.GetSite()] })
		// Each release of a record lists the groups that get its image, so these lists are limited, too. Shown is
		// the record as the answering group serves it.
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

// keepInRegion removes the entries of groups outside the region from a list, in place.
func keepInRegion[T interface{ GetGroup() string }](r *Region, list []T) []T {
	return slices.DeleteFunc(list, func(x T) bool { return !r.includes(x.GetGroup()) })
}

// keepPaths removes the groups outside the region from a list of paths, in place.
func (r *Region) keepPaths(list []string) []string {
	return slices.DeleteFunc(list, func(path string) bool { return !r.includes(path) })
}

// keepOnRoute filters a list of agents that did not answer, in place. It keeps the agents in the region, and
// also those above it: if an agent above does not answer, a part of the region may be missing from the answer.
func (r *Region) keepOnRoute(list []*adminv1.Absent) []*adminv1.Absent {
	return slices.DeleteFunc(list, func(a *adminv1.Absent) bool { return !r.IsOnRoute(a.GetGroup()) })
}
