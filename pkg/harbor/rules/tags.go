package rules

import (
	"fmt"
	"slices"
	"strings"

	patterns "github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/names/tagfilter"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// The tag filters of rules become subscribe.tags. A registry passes on only the tags that it has, and a group of
// fanout passes on all. So a group also gets the filters of the rules above it.

// tagRule is the tags that a rule brings to a group, in the repositories of one pattern.
type tagRule struct {
	ruleName, repositories string
	include, exclude       []string
	ignoredRule            string // a rule above whose filter could not be added
}

func (r tagRule) hasFilter() bool { return len(r.include)+len(r.exclude) > 0 }

func (r tagRule) hasSameFilter(other tagRule) bool {
	return slices.Equal(r.include, other.include) && slices.Equal(r.exclude, other.exclude)
}

// Tags returns the tag filters of a rule as the lists of subscribe.tags; false: these can't express them.
func Tags(p *harbor.Policy) (include, exclude []string, ok bool) {
	for _, f := range p.Filters {
		if !limitsTags(f) {
			continue
		}
		entries, ok := tagfilter.FromPattern(f.Text(), f.Excludes())
		switch {
		case !ok, !f.Excludes() && include != nil:
			return nil, nil, false
		case f.Excludes():
			exclude = append(exclude, entries...)
		default:
			include = entries
		}
	}
	return include, exclude, true
}

// limitsTags reports whether a filter leaves out tags that fanout would deliver.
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

// tagRules returns what the rules from other groups bring to a group. Headquarters has none, since it has all tags.
func (g *group) tagRules() (out []tagRule) {
	for _, p := range g.places {
		for _, l := range p.incoming {
			if l.from.group == g {
				continue
			}
			include, exclude, _ := Tags(l.policy)
			upstreamRules := l.from.group.tagRules()
			for _, repositories := range l.selected {
				for _, r := range (tagRule{l.policy.Name, repositories, include, exclude, ""}).intersect(upstreamRules) {
					if !slices.ContainsFunc(out, func(o tagRule) bool { return o.repositories == r.repositories && o.hasSameFilter(r) }) {
						out = append(out, r)
					}
				}
			}
		}
	}
	return out
}

// intersect returns what is left of a rule whose source has only what other rules bring. If patterns can't say that
// exactly, it selects more.
func (r tagRule) intersect(upstreamRules []tagRule) (out []tagRule) {
	for _, upstream := range upstreamRules {
		if !overlaps(upstream.repositories, r.repositories) {
			continue
		}
		combined := r
		combined.ignoredRule = upstream.ignoredRule
		switch {
		case covers(upstream.repositories, r.repositories):
		case covers(r.repositories, upstream.repositories):
			combined.repositories = upstream.repositories
		case upstream.hasFilter():
			combined.ignoredRule, upstream = upstream.ruleName, tagRule{}
		}
		combined.exclude = slices.Compact(slices.Sorted(slices.Values(slices.Concat(r.exclude, upstream.exclude))))
		if len(r.include) == 0 {
			combined.include = upstream.include
		} else if len(upstream.include) > 0 && !slices.Equal(upstream.include, r.include) {
			combined.ignoredRule = upstream.ruleName
		}
		out = append(out, combined)
	}
	if out == nil {
		return []tagRule{r}
	}
	return out
}

// overlaps reports whether a repository can match two patterns.
func overlaps(a, b string) bool {
	return slices.ContainsFunc(patterns.Alternatives(a), func(x string) bool {
		return slices.ContainsFunc(patterns.Alternatives(b), func(y string) bool { return patterns.Overlap(x, y) })
	})
}

// selectTags sets the filter of tags. A rule for all tags is needed only beside one for some.
func (s *settings) selectTags() {
	all := s.place.group.tagRules()
	for _, r := range all {
		if slices.ContainsFunc(all, func(o tagRule) bool { return o.hasFilter() && overlaps(o.repositories, r.repositories) }) {
			s.tags = append(s.tags, r)
		}
		if r.ignoredRule != "" {
			s.place.addNote("%s only passes on the tags that %s brings, and no pattern says both; fanout sends more of %s: "+
				"see subscribe.tags", r.ruleName, r.ignoredRule, r.repositories)
		}
	}
}

// writeTags writes subscribe.tags.
func (s *settings) writeTags(b *strings.Builder) {
	if len(s.tags) == 0 {
		return
	}
	b.WriteString("  tags: # signatures follow their images\n    rules:\n")
	writeList := func(key string, entries []string) {
		if len(entries) > 0 { // no entry has a space
			fmt.Fprintf(b, "        %s: %s\n", key, strings.ReplaceAll(fmt.Sprintf("%q", entries), " ", ", "))
		}
	}
	for _, r := range s.tags {
		fmt.Fprintf(b, "      - repositories: [%q] # %s\n", r.repositories, r.ruleName)
		writeList("include", r.include)
		writeList("exclude", r.exclude)
	}
}
