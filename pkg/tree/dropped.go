package tree

import (
	"slices"
	"strings"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A group has "dropped" a repository if it once got more of it than it got afterwards. Its registries may then
// keep images that no site reports: those without a tag, and those that an agent has forgotten with its data. So
// the groups above remember these repositories for good, and a purge or a rollback asks the sites about them.
//
// Such a question reveals a name. So a repository counts as dropped only if the group had the grant for it.

// maxDroppedNames limits the names that one change of a subscription adds to the dropped repositories. Above it,
// wider patterns are stored.
const maxDroppedNames = 64

// droppedOf returns the dropped repositories of a group, or nil if there are none. updated is the group's new
// entry for the catalog, and stored is its current entry or nil.
func (l *leadership) droppedOf(snap *catalog.Snapshot, stored, updated *catalogv1.Group) *catalogv1.Scope {
	dropped := droppedByChange(snap, stored, updated)

	// A leftover tag shows a change that this catalog may have missed, for example because it was restored.
	for _, site := range updated.GetSites() {
		for _, tag := range l.table.ReadSite(site.GetSite()).GetLeftovers().GetTags() {
			repository := tag.GetRepository()
			if catalog.MatchScope(dropped, repository) {
				continue
			}

			// A site can report any name, so its word must not be enough to get questions about a repository.
			if hasRecords(snap, repository) && catalog.MayHave(snap.Access(), updated.GetPath(), repository) {
				dropped = catalog.Union(dropped, scopeOfPatterns(repository))
			}
		}
	}
	return dropped
}

// droppedByChange returns the stored dropped repositories of a group, and those that its updated entry adds.
func droppedByChange(snap *catalog.Snapshot, stored, updated *catalogv1.Group) *catalogv1.Scope {
	hasChangedFilter := mayHaveChangedFilter(stored, updated)
	if !hasChangedFilter && catalog.Covers(updated.GetDemand(), stored.GetDemand()) {
		return stored.GetDropped()
	}

	// Only the repositories that exist now count, since the group has never had a later one.
	var added []string
	for repository := range snap.Repositories("**") {
		if !catalog.MatchScope(stored.GetDemand(), repository) {
			continue
		}
		getsLess := hasChangedFilter || !catalog.MatchScope(updated.GetDemand(), repository)
		if getsLess && !catalog.MatchScope(stored.GetDropped(), repository) {
			added = append(added, repository)
		}
	}

	if len(added) == 0 {
		return stored.GetDropped()
	}
	return catalog.Union(stored.GetDropped(), shortScopeOf(added, stored.GetDemand()))
}

// mayHaveChangedFilter reports whether a group may have replaced the value of subscribe.tags under which it has got
// tags. A group reports its own values (Own) once it has settings. So the value with which a new group begins is no
// change. But a group that has lost its settings with its data may begin again with any value.
func mayHaveChangedFilter(stored, updated *catalogv1.Group) bool {
	if stored.GetOwn() == nil {
		return false
	}
	return updated.GetOwn() == nil || hasNewFilter(stored, updated)
}

// shortScopeOf returns a scope with few patterns that selects the given repositories, and nothing outside demand.
// It has their names. If those are too many it has their projects, and if those are too many it is demand itself.
func shortScopeOf(repositories []string, demand *catalogv1.Scope) *catalogv1.Scope {
	if len(repositories) <= maxDroppedNames {
		return scopeOfPatterns(repositories...)
	}

	var patterns []string
	for _, repository := range repositories {
		if catalog.MatchPatterns(patterns, nil /* exclude */, repository) {
			continue
		}
		if len(patterns) == maxDroppedNames {
			return demand
		}

		project, _, _ := strings.Cut(repository, "/")
		wholeProject := project + "/**"
		if catalog.Covers(demand, scopeOfPatterns(wholeProject)) {
			patterns = append(patterns, wholeProject)
		} else {
			patterns = append(patterns, repository)
		}
	}
	return scopeOfPatterns(patterns...)
}

func scopeOfPatterns(patterns ...string) *catalogv1.Scope {
	return &catalogv1.Scope{AnyOf: []*catalogv1.Subscription{{Repositories: slices.Clone(patterns)}}}
}

// hasRecords reports whether the catalog has any record of a repository.
func hasRecords(snap *catalog.Snapshot, repository string) bool {
	for range snap.Repository(repository) {
		return true
	}
	return false
}
