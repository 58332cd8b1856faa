package replication

import (
	"slices"

	"github.com/fanout-io/fanout/internal/names/tagfilter"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/harbor/rules"
	"github.com/fanout-io/fanout/pkg/view"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A replication rule of Harbor selects tags with its tag filters, and fanout selects them with the setting
// subscribe.tags of each group. This file compares the two. In it, "the rule" is Harbor's rule, and a "tag rule" is an
// entry of subscribe.tags.

// tagFilterOf returns a group's setting subscribe.tags. It returns nil if the group gets all tags.
func (r *review) tagFilterOf(g view.Group) *catalogv1.TagFilter {
	return r.facts.groups[g.Group].GetKeepRule().GetTags()
}

// tagFiltersAgree reports whether every destination group of the rule has the rule's tag filters in its
// setting subscribe.tags. It returns false if no destination group is known, or if that setting can't express
// the filters.
func (r *review) tagFiltersAgree() bool {
	include, exclude, ok := rules.Tags(r.rule.policy)
	destinations := filter(r.fabric.groups, r.rule.sendsToGroup)
	if !ok || len(destinations) == 0 {
		return false
	}

	for _, g := range destinations {
		if !hasTagPatterns(r.tagFilterOf(g), include, exclude) {
			return false
		}
	}
	return true
}

// hasTagPatterns reports whether a filter contains all given include and exclude patterns, either at its top
// level or in one of its tag rules. The top-level exclude patterns also count for each tag rule.
func hasTagPatterns(f *catalogv1.TagFilter, include, exclude []string) bool {
	if containsAll(f.GetInclude(), include) && containsAll(f.GetExclude(), exclude) {
		return true
	}
	return slices.ContainsFunc(f.GetRules(), func(tagRule *catalogv1.TagRule) bool {
		excluded := slices.Concat(tagRule.GetExclude(), f.GetExclude())
		return containsAll(tagRule.GetInclude(), include) && containsAll(excluded, exclude)
	})
}

// containsAll reports whether list contains every element of wanted.
func containsAll(list, wanted []string) bool {
	for _, e := range wanted {
		if !slices.Contains(list, e) {
			return false
		}
	}
	return true
}

// checkTags compares the rule's tag filters with subscribe.tags of its destination groups, for every image at
// headquarters. It adds notes for the images that only fanout would deliver, and for those that only the rule
// delivers.
func (r *review) checkTags() {
	destinationGroups := filter(r.fabric.groups, r.rule.sendsToGroup)
	sourceGroups := filter(r.fabric.groups, r.rule.sendsFromGroup)

	filters := &tagFilterCache{review: r, filters: map[groupRepository]func(string) bool{}}

	var extraRefs []string               // the images that only fanout would deliver
	missingRefs := map[string][]string{} // the images that only the rule delivers, by group
	for _, ref := range r.images {
		if !r.rule.Repository(ref.Repository) {
			continue
		}

		// The rule can only send a tag that passes its own filters, and that its source has subscribed to.
		ruleSends := r.rule.Tag(ref.Tag)
		sourceHasTag := filters.allSelect(sourceGroups, ref)

		// A ref is extra if only fanout would deliver it. Without a known destination group, fanout would
		// deliver every tag, so each tag that the rule omits is extra.
		isExtra := !ruleSends && len(destinationGroups) == 0
		for _, g := range destinationGroups {
			selects := filters.get(g, ref.Repository)
			switch {
			case selects == nil:
				// The group gets all tags.
				isExtra = isExtra || !ruleSends
			case !catalog.IsRelease(ref.Tag):
				// The tag belongs to a signature or a pin. These follow their image whatever the filter is, so
				// the tag is neither extra nor missing.
			case selects(ref.Tag):
				// The group subscribes to the tag. Several of Harbor's rules may send to the group, and its one
				// filter replaces them all. So the tag is extra only if none of those rules sends it.
				isExtra = isExtra || !r.anyRuleSends(ref, g)
			case ruleSends && sourceHasTag:
				// The group's filter rejects a tag that the rule sends.
				missingRefs[g.Group] = append(missingRefs[g.Group], ref.String())
			}
		}
		if isExtra {
			extraRefs = append(extraRefs, ref.String())
		}
	}

	r.noteList("fanout would also deliver %s", extraRefs)
	r.mayDiffer = r.mayDiffer || len(missingRefs) > 0
	for _, g := range destinationGroups {
		r.noteList("nobody would deliver %s to %s, whose subscribe.tags does not select it: "+
			"change that at all agents there, and restart them", missingRefs[g.Group], g.Group)
	}
}

// anyRuleSends reports whether any of Harbor's rules sends the ref to the group.
func (r *review) anyRuleSends(ref catalog.Ref, g view.Group) bool {
	return slices.ContainsFunc(r.rules, func(rule harborRule) bool {
		return rule.sendsToGroup(g) && rule.Repository(ref.Repository) && rule.Tag(ref.Tag)
	})
}

// tagFilterCache builds the tag filter of each group for each repository only once.
type tagFilterCache struct {
	review  *review
	filters map[groupRepository]func(tag string) bool
}

type groupRepository struct{ group, repository string }

// get returns the tag filter of a group for a repository, or nil if the group gets all tags of that repository.
func (c *tagFilterCache) get(g view.Group, repository string) func(tag string) bool {
	key := groupRepository{g.Group, repository}
	if _, ok := c.filters[key]; !ok {
		c.filters[key] = tagfilter.For(c.review.tagFilterOf(g), repository)
	}
	return c.filters[key]
}

// allSelect reports whether the tag of ref passes the filters of all the groups.
func (c *tagFilterCache) allSelect(groups []view.Group, ref catalog.Ref) bool {
	for _, g := range groups {
		if selects := c.get(g, ref.Repository); selects != nil && !selects(ref.Tag) {
			return false
		}
	}
	return true
}

// sendsFromGroup reports whether the rule's source registry belongs to a member of the group.
func (r harborRule) sendsFromGroup(g view.Group) bool {
	return slices.ContainsFunc(g.Members, func(m view.Member) bool { return slices.Contains(r.sourceSites, m.Site) })
}
