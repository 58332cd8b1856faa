package rules

import (
	"fmt"
	"slices"
	"strings"

	patterns "github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/names/tagfilter"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// This file converts the tag filters of Harbor's rules into the key subscribe.tags.
//
// In a chain of registries, Harbor's filters add up, because a registry can pass on only the tags that it has
// received. In fanout, a group passes on all tags to the groups below it, whatever its own filter is. To get
// the same tags as before, a group therefore also needs the filters of the "upstream" rules, which are the
// rules between headquarters and the group's sender.
//
// For example, one rule sends only the tags "v*" from hq to gd, and another sends all tags but "*-rc" from gd
// to sz. Then sz must include "v*" and exclude "*-rc".
//
// A place is a registry, and its incoming links are the Harbor rules that send images to it: see tree.go.

// tagRule is one entry of subscribe.tags. It describes which tags a Harbor rule delivers to a group, in the
// repositories that match one pattern.
type tagRule struct {
	// ruleName is the name of the Harbor rule.
	ruleName string
	// repositories is a pattern of repository names at headquarters.
	repositories string
	// include and exclude are patterns of tags. If include is empty, all tags that are not excluded are selected.
	include, exclude []string
	// ignoredRule is the name of an upstream rule whose filter could not be combined with this entry. The
	// entry then selects more tags than Harbor delivered. ignoredRule is empty if no filter was ignored.
	ignoredRule string
}

// hasFilter reports whether r selects only some tags.
func (r tagRule) hasFilter() bool { return len(r.include)+len(r.exclude) > 0 }

// hasSameFilter reports whether both entries have the same patterns of tags.
func (r tagRule) hasSameFilter(other tagRule) bool {
	return slices.Equal(r.include, other.include) && slices.Equal(r.exclude, other.exclude)
}

// selectsSameTags reports whether both entries have the same patterns of repositories and of tags.
func (r tagRule) selectsSameTags(other tagRule) bool {
	return r.repositories == other.repositories && r.hasSameFilter(other)
}

// Tags returns the tag filters of a rule as the include and exclude lists of subscribe.tags. ok is false if
// these lists cannot express the filters.
func Tags(p *harbor.Policy) (include, exclude []string, ok bool) {
	for _, f := range p.Filters {
		if !limitsTags(f) {
			continue
		}

		// Harbor requires a tag to match all including filters, whereas the include list requires only one
		// match. So the list cannot express a second including filter.
		entries, isExpressible := tagfilter.FromPattern(f.Text(), f.Excludes())
		isSecondInclude := !f.Excludes() && include != nil
		switch {
		case !isExpressible || isSecondInclude:
			return nil, nil, false
		case f.Excludes():
			exclude = append(exclude, entries...)
		default:
			include = entries
		}
	}
	return include, exclude, true
}

// limitsTags reports whether f is a tag filter that omits some tags which fanout would deliver. Two kinds of
// tag filters do not count:
//   - a filter that matches all tags;
//   - a filter that excludes only hold tags, because each agent creates its own hold tags.
func limitsTags(f harbor.Filter) bool {
	text := f.Text()
	if f.Type != harbor.FilterTag || text == "" {
		return false
	}
	if f.Excludes() {
		return !strings.HasPrefix(text, holdTagPrefix)
	}
	return text != everything && text != "*"
}

// tagRules returns the tags that g receives from other groups, as entries without duplicates. Each entry
// includes the filters of the upstream rules. The result is empty for headquarters, which has all tags.
func (g *group) tagRules() (out []tagRule) {
	for _, p := range g.places {
		for _, l := range p.incoming {
			if l.from.group == g {
				continue
			}

			// A filter that the lists cannot express counts as no filter. addRule adds a note about it.
			include, exclude, _ := Tags(l.policy)
			upstreamRules := l.from.group.tagRules()
			for _, repositories := range l.selected {
				own := tagRule{ruleName: l.policy.Name, repositories: repositories, include: include, exclude: exclude}
				for _, r := range own.intersect(upstreamRules) {
					if !slices.ContainsFunc(out, r.selectsSameTags) {
						out = append(out, r)
					}
				}
			}
		}
	}
	return out
}

// intersect returns the tags that r really delivers if its sender has only the tags of upstreamRules. The
// result has one entry for each upstream rule that shares repositories with r, or is r alone if there is no
// such rule.
//
// If patterns cannot express an intersection exactly, the entry selects more tags, and its ignoredRule names
// the upstream rule whose filter is missing.
func (r tagRule) intersect(upstreamRules []tagRule) (out []tagRule) {
	for _, upstream := range upstreamRules {
		if overlaps(upstream.repositories, r.repositories) {
			out = append(out, r.combine(upstream))
		}
	}

	if out == nil {
		return []tagRule{r}
	}
	return out
}

// combine returns the intersection of r and one upstream entry, whose repositories overlap.
func (r tagRule) combine(upstream tagRule) tagRule {
	combined := r
	combined.ignoredRule = upstream.ignoredRule

	// Use the narrower of the two patterns of repositories.
	switch {
	case covers(upstream.repositories, r.repositories):
		// The pattern of r is the narrower one, and combined already has it.
	case covers(r.repositories, upstream.repositories):
		combined.repositories = upstream.repositories
	case upstream.hasFilter():
		// The patterns overlap only in part. The upstream filter would also apply to repositories outside of its
		// own pattern, so it is ignored.
		combined.ignoredRule = upstream.ruleName
		combined.exclude = sortedUnion(r.exclude, nil)
		return combined
	}

	// The exclude lists add up. Two different include lists cannot be written as one, so that of r wins.
	combined.exclude = sortedUnion(r.exclude, upstream.exclude)
	switch {
	case len(r.include) == 0:
		combined.include = upstream.include
	case len(upstream.include) > 0 && !slices.Equal(upstream.include, r.include):
		combined.ignoredRule = upstream.ruleName
	}
	return combined
}

// sortedUnion returns the elements of both lists, sorted and without duplicates.
func sortedUnion(a, b []string) []string {
	union := slices.Concat(a, b)
	slices.Sort(union)
	return slices.Compact(union)
}

// overlaps reports whether some repository name matches both patterns, which may have alternatives in braces.
func overlaps(a, b string) bool {
	for _, x := range patterns.Alternatives(a) {
		for _, y := range patterns.Alternatives(b) {
			if patterns.Overlap(x, y) {
				return true
			}
		}
	}
	return false
}

// selectTags sets the entries of the site's subscribe.tags, and adds a note for each entry that selects more
// tags than Harbor delivered.
func (s *settings) selectTags() {
	all := s.place.group.tagRules()
	for _, r := range all {
		// An entry without a filter is needed only if an entry with a filter applies to some of its repositories.
		// An entry with a filter overlaps itself, so it is always kept.
		isNeeded := slices.ContainsFunc(all, func(other tagRule) bool {
			return other.hasFilter() && overlaps(other.repositories, r.repositories)
		})
		if isNeeded {
			s.tags = append(s.tags, r)
		}

		if r.ignoredRule != "" {
			s.place.addNote("%s only passes on the tags that %s brings, and no pattern says both; fanout sends more of %s: "+
				"see subscribe.tags", r.ruleName, r.ignoredRule, r.repositories)
		}
	}
}

// writeTags writes the key subscribe.tags as YAML. It writes nothing if the site gets all tags.
func (s *settings) writeTags(b *strings.Builder) {
	if len(s.tags) == 0 {
		return
	}

	b.WriteString("  tags: # signatures follow their images\n    rules:\n")
	writeList := func(key string, entries []string) {
		if len(entries) > 0 {
			// %q separates the entries by spaces, and YAML needs commas. No entry contains a space itself.
			list := strings.ReplaceAll(fmt.Sprintf("%q", entries), " ", ", ")
			fmt.Fprintf(b, "        %s: %s\n", key, list)
		}
	}

	for _, r := range s.tags {
		fmt.Fprintf(b, "      - repositories: [%q] # %s\n", r.repositories, r.ruleName)
		writeList("include", r.include)
		writeList("exclude", r.exclude)
	}
}
