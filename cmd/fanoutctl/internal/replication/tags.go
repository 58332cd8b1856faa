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
// headquarters. It adds notes for the images that only fanout would deliver ("extra"), and for those that only the
// rule delivers ("missing").
func (r *review) checkTags() {
	c := &tagComparison{
		review:            r,
		sourceGroups:      filter(r.fabric.groups, r.rule.sendsFromGroup),
		destinationGroups: filter(r.fabric.groups, r.rule.sendsToGroup),
		filters:           map[groupRepository]func(string) bool{},
	}

	var extraRefs []string
	missingRefs := map[string][]string{} // by group
	for _, ref := range r.images {
		if !r.rule.Repository(ref.Repository) {
			continue // the rule does not send this repository
		}
		if c.isExtra(ref) {
			extraRefs = append(extraRefs, ref.String())
		}
		for _, g := range c.destinationGroups {
			if c.isMissingAt(g, ref) {
				missingRefs[g.Group] = append(missingRefs[g.Group], ref.String())
				r.mayDiffer = true
			}
		}
	}

	r.noteList("fanout would also deliver %s", extraRefs)
	for _, g := range c.destinationGroups {
		r.noteList("nobody would deliver %s to %s, whose subscribe.tags does not select it: "+
			"change that at all agents there, and restart them", missingRefs[g.Group], g.Group)
	}
}

// tagComparison decides for checkTags whether an image is extra or missing.
type tagComparison struct {
	*review
	sourceGroups, destinationGroups []view.Group
	// filters caches the results of filterFor.
	filters map[groupRepository]func(tag string) bool
}

type groupRepository struct{ group, repository string }

// isExtra reports whether only fanout would deliver the ref to one of the destination groups.
func (c *tagComparison) isExtra(ref catalog.Ref) bool {
	if len(c.destinationGroups) == 0 {
		return !c.rule.Tag(ref.Tag) // no filter is known, so fanout would deliver every tag
	}
	return slices.ContainsFunc(c.destinationGroups, func(g view.Group) bool { return c.isExtraAt(g, ref) })
}

// isExtraAt reports whether only fanout would deliver the ref to the group.
func (c *tagComparison) isExtraAt(g view.Group, ref catalog.Ref) bool {
	selects := c.filterFor(g, ref.Repository)
	if selects == nil {
		return !c.rule.Tag(ref.Tag) // the group gets all tags
	}
	if !catalog.IsRelease(ref.Tag) {
		return false // a signature or a pin follows its image, whatever the filter is
	}

	// Several of Harbor's rules may send to the group, and its one filter replaces them all.
	return selects(ref.Tag) && !c.anyRuleSends(ref, g)
}

// isMissingAt reports whether the rule delivers the ref to the group, and the group's filter rejects it.
func (c *tagComparison) isMissingAt(g view.Group, ref catalog.Ref) bool {
	if !catalog.IsRelease(ref.Tag) || c.subscribes(g, ref) {
		return false
	}

	// The rule can only send a tag that its source has subscribed to, and that passes its own filters.
	for _, source := range c.sourceGroups {
		if !c.subscribes(source, ref) {
			return false
		}
	}
	return c.rule.Tag(ref.Tag)
}

// subscribes reports whether the tag of ref passes the group's filter.
func (c *tagComparison) subscribes(g view.Group, ref catalog.Ref) bool {
	selects := c.filterFor(g, ref.Repository)
	return selects == nil || selects(ref.Tag)
}

// filterFor returns the tag filter of a group for a repository, or nil if the group gets all tags of that
// repository. It builds each filter only once.
func (c *tagComparison) filterFor(g view.Group, repository string) func(tag string) bool {
	key := groupRepository{g.Group, repository}
	if _, ok := c.filters[key]; !ok {
		c.filters[key] = tagfilter.For(c.tagFilterOf(g), repository)
	}
	return c.filters[key]
}

// anyRuleSends reports whether any of Harbor's rules sends the ref to the group.
func (r *review) anyRuleSends(ref catalog.Ref, g view.Group) bool {
	return slices.ContainsFunc(r.rules, func(rule harborRule) bool {
		return rule.sendsToGroup(g) && rule.Repository(ref.Repository) && rule.Tag(ref.Tag)
	})
}

// sendsFromGroup reports whether the rule's source registry belongs to a member of the group.
func (r harborRule) sendsFromGroup(g view.Group) bool {
	return slices.ContainsFunc(g.Members, func(m view.Member) bool { return slices.Contains(r.sourceSites, m.Site) })
}
