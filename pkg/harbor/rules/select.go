package rules

import (
	"fmt"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// Selection is what a rule replicates, by the names at headquarters.
type Selection struct {
	policy      *harbor.Policy
	nameFilters []string // patterns of names in the registry that sends
	renames     []rename.Rule
	renameMap   *rename.Map
}

// Select returns the selection of a rule. names are the registry.names of the site that sends; none: its repositories
// have the names of headquarters.
func Select(p *harbor.Policy, names []rename.Rule) *Selection {
	m, problems := rename.New(names)
	if len(problems) > 0 {
		names = nil
		m = nil
	}
	return &Selection{policy: p, nameFilters: Repositories(p), renames: names, renameMap: m}
}

// Source returns the name of a repository in the registry that sends.
func (s *Selection) Source(repository string) string { return s.renameMap.Name(repository) }

// Destination returns the name that the rule gives a repository in the registry that receives; false: Harbor refuses to
// replicate it.
func (s *Selection) Destination(repository string) (string, bool) {
	name, err := destinationName(s.Source(repository), s.policy.Namespace, s.policy.Replaces())
	return name, err == nil
}

// Sends reports whether the rule replicates a repository that has a name in the registry that sends.
func (s *Selection) Sends(name string) bool { return catalog.MatchPatterns(s.nameFilters, nil, name) }

// Repository reports whether the rule replicates a repository.
func (s *Selection) Repository(repository string) bool { return s.Sends(s.Source(repository)) }

// Tag reports whether the rule replicates a tag, as far as its name decides that.
func (s *Selection) Tag(tag string) bool {
	for _, f := range s.policy.Filters {
		if f.Type == harbor.FilterTag && f.Text() != "" && catalog.MatchPatterns([]string{f.Text()}, nil, tag) == f.Excludes() {
			return false
		}
	}
	return true
}

// ByLabel reports whether the rule selects images by their labels.
func (s *Selection) ByLabel() bool {
	return slices.ContainsFunc(s.policy.Filters, func(f harbor.Filter) bool { return f.Type == harbor.FilterLabel && len(f.List()) > 0 })
}

// Labels reports whether the rule replicates an image with some labels. A filter selects images that have all of its
// labels.
func (s *Selection) Labels(labels []string) bool {
	for _, f := range s.policy.Filters {
		if f.Type != harbor.FilterLabel || len(f.List()) == 0 {
			continue
		}
		lacksLabel := slices.ContainsFunc(f.List(), func(label string) bool { return !slices.Contains(labels, label) })
		if lacksLabel != f.Excludes() {
			return false
		}
	}
	return true
}

// Patterns returns patterns of names at headquarters that select what the rule replicates. known are the repositories
// that exist. Of these, beyond are those that the patterns select and the rule does not, and alone are those that have a
// pattern of their own, since none describes them and later ones like them.
func (s *Selection) Patterns(known []string) (patterns, extra, individual []string) {
	add := func(p string) {
		if !slices.ContainsFunc(patterns, func(q string) bool { return covers(q, p) }) {
			patterns = append(slices.DeleteFunc(patterns, func(q string) bool { return covers(p, q) }), p)
		}
	}
	for _, f := range s.nameFilters {
		for _, p := range s.patternsAtHeadquarters(f) {
			add(p)
		}
	}
	for _, repository := range known {
		if !s.Repository(repository) || catalog.MatchPatterns(patterns, nil, repository) {
			continue
		}
		i := slices.IndexFunc(s.nameFilters, func(f string) bool { // it has the same name in both registries, or a similar one
			return catalog.MatchPatterns([]string{f}, nil, repository) && !slices.ContainsFunc(known, func(other string) bool {
				return catalog.MatchPatterns([]string{f}, nil, other) && !s.Repository(other)
			})
		})
		if i >= 0 {
			add(s.nameFilters[i])
		} else {
			add(repository)
			individual = append(individual, repository)
		}
	}
	for _, repository := range known {
		if catalog.MatchPatterns(patterns, nil, repository) && !s.Repository(repository) {
			extra = append(extra, repository)
		}
	}
	return patterns, extra, individual
}

// patternsAtHeadquarters returns the patterns at headquarters for a pattern of the registry that sends.
func (s *Selection) patternsAtHeadquarters(pattern string) (out []string) {
	if pattern == everything {
		return []string{pattern}
	}
	for _, r := range s.renames {
		original := applyRenames(inverted([]rename.Rule{r}), pattern)
		switch {
		case selectsAll(pattern, r.As):
			out = append(out, r.Match)
		case original != pattern:
			out = append(out, original)
		}
	}
	if len(out) == 0 {
		out = []string{pattern}
	}
	return out
}

// selectsAll reports whether a pattern selects every name of the form of another one, which has only the wildcards * and
// **.
func selectsAll(pattern, form string) bool {
	for _, sample := range []string{"~", "~~/~~/~~"} { // only wildcards match these
		parts := strings.Split(form, "/")
		for i, part := range parts {
			if part == everything {
				parts[i] = sample
			} else {
				parts[i] = strings.Replace(part, "*", strings.ReplaceAll(sample, "/", "-"), 1)
			}
		}
		if !catalog.MatchPatterns([]string{pattern}, nil, strings.Join(parts, "/")) {
			return false
		}
	}
	return true
}

// Differences says what fanout does otherwise than a rule, as far as the rule shows it. Each text continues a sentence that
// begins with the rule.
func Differences(p *harbor.Policy) []string { return append(Narrower(p), AtOnce(p)...) }

// holdTagPrefix begins the tags by which fanout keeps content. Each agent puts its own.
const holdTagPrefix = "fanout-hold."

// Narrower names the filters by which a rule replicates only some images of its repositories. fanout delivers all.
func Narrower(p *harbor.Policy) (notes []string) {
	for _, f := range p.Filters {
		text := f.Text()
		verb := "only sends"
		if f.Excludes() {
			verb = "does not send"
		}
		switch {
		case text == "":
		case limitsTags(f):
			notes = append(notes, fmt.Sprintf("%s tags that match %s; fanout sends all tags of a repository, unless a group below headquarters sets subscribe.tags", verb, text))
		case f.Type == harbor.FilterLabel:
			notes = append(notes, fmt.Sprintf("%s images with the labels %s; fanout does not know labels. Put such images into repositories of their own", verb, text))
		case f.Type == harbor.FilterResource && text != "artifact":
			notes = append(notes, fmt.Sprintf("%s the type %s; fanout also sends charts and other artifacts", verb, text))
		}
	}
	return notes
}

// AtOnce names what a rule leaves to people or to a schedule, and fanout does as soon as it replaces the rule.
func AtOnce(p *harbor.Policy) (notes []string) {
	switch p.Trigger.Type {
	case harbor.TriggerScheduled:
		notes = append(notes, fmt.Sprintf("runs at %q (UTC, with seconds); fanout sends each push at once. To change tags only at such times, use a policy with a "+
			"window: see docs/rollouts.md", p.Trigger.Settings.Cron))
	case harbor.TriggerManual:
		notes = append(notes, "is started by hand; fanout sends at once what is missing, and later each push. To decide yourself when, use a policy with an approval: see docs/rollouts.md")
	}
	if !p.Override {
		notes = append(notes, "leaves a tag alone that the destination already has; fanout moves it at once if headquarters has another image. Make such tags immutable in Harbor")
	}
	return notes
}
