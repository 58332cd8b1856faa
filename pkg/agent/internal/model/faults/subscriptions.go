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
	// maxGroups bounds the groups that a warning names.
	maxGroups = 5
	// maxTags bounds the tags that are checked for all filters together.
	maxTags = 2_000_000
)

// Subscriptions returns the warnings about the subscriptions of the groups below. Groups with the same mistake share one.
func (f Fabric) Subscriptions() []string {
	var w warnings
	having := map[string][]string{} // the groups by pattern
	for g := range f.snap.Groups() {
		for _, s := range g.GetDemand().GetAnyOf() {
			for _, p := range s.GetRepositories() {
				// A demand includes those of the groups below, which come later. Only the lowest group certainly has the pattern.
				covered := func(other string) bool { return other == g.GetPath() || other == path.Dir(g.GetPath()) }
				having[p] = append(slices.DeleteFunc(having[p], covered), g.GetPath())
			}
		}
	}
	for _, p := range slices.Sorted(maps.Keys(having)) {
		w.each("subscribe.repositories of "+phrase.List(having[p], maxGroups), []string{p}, func(one string) string {
			return f.noRepository(one, nil)
		})
	}

	alike := map[string][]string{} // the groups by filter and demand
	for g := range f.snap.Groups() {
		if tags := g.GetKeepRule().GetTags(); tags != nil {
			key := tags.String() + "\n" + g.GetDemand().String()
			alike[key] = append(alike[key], g.GetPath())
		}
	}
	left := maxTags
	for _, groups := range slices.SortedFunc(maps.Values(alike), slices.Compare) {
		if g, _ := f.snap.Group(groups[0]); len(w) < maxWarnings && f.noTag(g, &left) {
			w = append(w, "subscribe.tags of "+phrase.List(groups, maxGroups)+" selects no tag now")
		}
	}
	return w
}

// noTag reports whether a group's repositories have tags, and its filter selects none. It counts down the tags that it
// may check, and reports false when none are left.
func (f Fabric) noTag(g *catalogv1.Group, left *int) (none bool) {
	for repo := range f.snap.Repositories("**") {
		if !catalog.MatchScope(g.GetDemand(), repo) {
			continue
		}
		selects := tagfilter.For(g.GetKeepRule().GetTags(), repo)
		for ref := range f.snap.Refs(repo) {
			*left--
			if *left < 0 || catalog.IsRelease(ref.Tag) && (selects == nil || selects(ref.Tag)) {
				return false
			}
			none = true
		}
	}
	return none
}
