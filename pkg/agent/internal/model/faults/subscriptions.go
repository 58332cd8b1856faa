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
	// maxGroupsInWarning bounds the groups that a warning names.
	maxGroupsInWarning = 5
	// maxCheckedTags bounds the tags that are checked for all filters together.
	maxCheckedTags = 2_000_000
)

// Subscriptions returns the warnings about the subscriptions of the groups below. Groups with the same mistake share one.
func (f Fabric) Subscriptions() []string {
	var w warnings
	groupsByPattern := map[string][]string{} // the groups by pattern
	for g := range f.snap.Groups() {
		for _, s := range g.GetDemand().GetAnyOf() {
			for _, p := range s.GetRepositories() {
				// A demand includes those of the groups below, which come later. Only the lowest group certainly has the pattern.
				covered := func(other string) bool { return other == g.GetPath() || other == path.Dir(g.GetPath()) }
				groupsByPattern[p] = append(slices.DeleteFunc(groupsByPattern[p], covered), g.GetPath())
			}
		}
	}
	for _, p := range slices.Sorted(maps.Keys(groupsByPattern)) {
		w.checkPatterns("subscribe.repositories of "+phrase.List(groupsByPattern[p], maxGroupsInWarning), []string{p}, func(one string) string {
			return f.repositoryPatternWarning(one, nil)
		})
	}

	groupsByFilter := map[string][]string{} // the groups by filter and demand
	for g := range f.snap.Groups() {
		if tags := g.GetKeepRule().GetTags(); tags != nil {
			key := tags.String() + "\n" + g.GetDemand().String()
			groupsByFilter[key] = append(groupsByFilter[key], g.GetPath())
		}
	}
	checksLeft := maxCheckedTags
	for _, groups := range slices.SortedFunc(maps.Values(groupsByFilter), slices.Compare) {
		if g, _ := f.snap.Group(groups[0]); len(w) < maxWarnings && f.selectsNoTag(g, &checksLeft) {
			w = append(w, "subscribe.tags of "+phrase.List(groups, maxGroupsInWarning)+" selects no tag now")
		}
	}
	return w
}

// selectsNoTag reports whether a group's repositories have tags, and its filter selects none. It counts down the tags that it
// may check, and reports false when none are left.
func (f Fabric) selectsNoTag(g *catalogv1.Group, checksLeft *int) (hasTags bool) {
	for repo := range f.snap.Repositories("**") {
		if !catalog.MatchScope(g.GetDemand(), repo) {
			continue
		}
		selects := tagfilter.For(g.GetKeepRule().GetTags(), repo)
		for ref := range f.snap.Refs(repo) {
			*checksLeft--
			if *checksLeft < 0 || catalog.IsRelease(ref.Tag) && (selects == nil || selects(ref.Tag)) {
				return false
			}
			hasTags = true
		}
	}
	return hasTags
}
