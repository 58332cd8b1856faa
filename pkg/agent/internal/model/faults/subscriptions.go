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

	// Find the groups that subscribe to each pattern. The catalog has only the demand of a group, which also
	// includes the patterns of the groups below. For example, if hq/gd and hq/gd/sz both demand "shop/**", only
	// hq/gd/sz certainly subscribes. Parents are visited first, so each group replaces its parent in the list.
	groupsByPattern := map[string][]string{}
	for g := range f.snap.Groups() {
		isSelfOrParent := func(other string) bool { return other == g.GetPath() || other == path.Dir(g.GetPath()) }
		for _, s := range g.GetDemand().GetAnyOf() {
			for _, p := range s.GetRepositories() {
				others := slices.DeleteFunc(groupsByPattern[p], isSelfOrParent)
				groupsByPattern[p] = append(others, g.GetPath())
			}
		}
	}

	for _, p := range slices.Sorted(maps.Keys(groupsByPattern)) {
		owner := "subscribe.repositories of " + phrase.List(groupsByPattern[p], maxGroupsInWarning)
		w.checkPatterns(owner, []string{p}, f.noRepositoryWarning)
	}

	// Groups with the same tag filter and the same demand select the same tags, so check only one of them.
	groupsByFilter := map[string][]string{}
	for g := range f.snap.Groups() {
		if tags := g.GetKeepRule().GetTags(); tags != nil {
			key := tags.String() + "\n" + g.GetDemand().String()
			groupsByFilter[key] = append(groupsByFilter[key], g.GetPath())
		}
	}

	checksLeft := maxCheckedTags
	for _, groups := range slices.SortedFunc(maps.Values(groupsByFilter), slices.Compare) {
		first, _ := f.snap.Group(groups[0])
		if len(w) < maxWarnings && f.selectsNoTag(first, &checksLeft) {
			w = append(w, "subscribe.tags of "+phrase.List(groups, maxGroupsInWarning)+" selects no tag now")
		}
	}
	return w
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
