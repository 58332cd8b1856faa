package faults

import (
	"maps"
	"path"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/tagfilter"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/catalog"
)

const (
	// maxGroupsInWarning limits the number of groups that a warning about a subscription names.
	maxGroupsInWarning = 5
	// maxCheckedTags limits the total number of tags that are checked against the tag filters of all groups.
	maxCheckedTags = 2_000_000
)

// Subscriptions returns the warnings about the groups below headquarters whose subscriptions match no repository or
// select no tag. Groups with the same mistake share one warning.
func (f Fabric) Subscriptions() []string {
	var w warnings
	subscribers := f.subscribersByPattern()
	for _, p := range slices.Sorted(maps.Keys(subscribers)) {
		owner := "subscribe.repositories of " + phrase.List(subscribers[p], maxGroupsInWarning)
		w.checkPatterns(owner, []string{p}, f.noRepositoryWarning)
	}

	checksLeft := maxCheckedTags
	for _, groups := range f.groupsWithEqualFilters() {
		// These groups select the same tags, so it is enough to check one of them.
		first, _ := f.snap.Group(groups[0])
		if len(w) < maxWarnings && f.selectsNoTag(first, &checksLeft) {
			w = append(w, "subscribe.tags of "+phrase.List(groups, maxGroupsInWarning)+" selects no tag now")
		}
	}
	return w
}

// subscribersByPattern maps each pattern of repositories to the groups that certainly subscribe to it.
//
// The catalog has only the demand of a group, which also includes the patterns of the groups below. So if hq/gd and
// hq/gd/sz both demand "shop/**", only hq/gd/sz certainly subscribes.
func (f Fabric) subscribersByPattern() map[string][]string {
	subscribers := map[string][]string{}
	for g := range f.snap.Groups() {
		group := g.GetPath()
		parent := path.Dir(group)
		for _, s := range g.GetDemand().GetAnyOf() {
			for _, p := range s.GetRepositories() {
				// Parents are visited first, so a group replaces its parent in the list. It may also be listed
				// itself already, if its demand has the pattern twice.
				others := slices.DeleteFunc(subscribers[p], func(other string) bool { return other == parent || other == group })
				subscribers[p] = append(others, group)
			}
		}
	}
	return subscribers
}

// groupsWithEqualFilters returns the groups that have a filter of tags, in sorted lists. The groups of one list
// have the same filter and the same demand.
func (f Fabric) groupsWithEqualFilters() [][]string {
	groupsByFilter := map[string][]string{}
	for g := range f.snap.Groups() {
		if tags := g.GetKeepRule().GetTags(); tags != nil {
			key := tags.String() + "\n" + g.GetDemand().String()
			groupsByFilter[key] = append(groupsByFilter[key], g.GetPath())
		}
	}
	return slices.SortedFunc(maps.Values(groupsByFilter), slices.Compare)
}

// selectsNoTag reports whether the repositories of a group have tags, but the group's filter selects none of them.
// It decrements *checksLeft for each tag that it checks, and returns false when that budget is used up.
func (f Fabric) selectsNoTag(g *catalogv1.Group, checksLeft *int) bool {
	hasTags := false
	for repo := range f.snap.Repositories("**") {
		if !catalog.MatchScope(g.GetDemand(), repo) {
			continue
		}

		selects := tagfilter.For(g.GetKeepRule().GetTags(), repo)
		for ref := range f.snap.Refs(repo) {
			*checksLeft--
			if *checksLeft < 0 {
				return false
			}

			hasTags = true
			if !catalog.IsRelease(ref.Tag) {
				// Signatures and pins do not count as selected.
				continue
			}
			if selects == nil || selects(ref.Tag) {
				return false
			}
		}
	}
	return hasTags
}
