package rules

import (
	"fmt"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// Selection determines which images a Harbor rule replicates.
//
// A repository can have three names: one at headquarters, by which fanout identifies it, one in the sending
// registry (Source), and one in the receiving registry (Destination). The methods take the name at
// headquarters, unless they state otherwise. An image is replicated if Repository, Tag and Labels all return
// true.
type Selection struct {
	policy *harbor.Policy
	// nameFilters are the rule's patterns. They match the names in the sending registry.
	nameFilters []string
	// renames are the rename rules of the sending site, and renameMap is their parsed form.
	renames   []rename.Rule
	renameMap *rename.Map
}

// Select returns the selection of a rule. names are the rename rules (registry.names) of the sending site. If
// they are empty or invalid, its repositories are assumed to have the same names as at headquarters.
func Select(p *harbor.Policy, names []rename.Rule) *Selection {
	m, problems := rename.New(names)
	if len(problems) > 0 {
		names = nil
		m = nil // a nil Map renames nothing
	}
	return &Selection{policy: p, nameFilters: Repositories(p), renames: names, renameMap: m}
}

// Source returns the name that a repository has in the sending registry.
func (s *Selection) Source(repository string) string { return s.renameMap.Name(repository) }

// Destination returns the name that the rule gives a repository in the receiving registry. It returns false if
// Harbor refuses to replicate the repository, because its name has too few parts.
func (s *Selection) Destination(repository string) (string, bool) {
	name, err := destinationName(s.Source(repository), s.policy.Namespace, s.policy.Replaces())
	return name, err == nil
}

// Sends reports whether the rule replicates the repository that has the given name in the sending registry.
func (s *Selection) Sends(name string) bool { return matchesAny(s.nameFilters, name) }

// matchesAny reports whether the name of a repository or a tag matches one of the patterns.
func matchesAny(patterns []string, name string) bool {
	return catalog.MatchPatterns(patterns, nil /* exclude */, name)
}

// Repository reports whether the rule replicates the repository that has the given name at headquarters.
func (s *Selection) Repository(repository string) bool { return s.Sends(s.Source(repository)) }

// Tag reports whether a tag passes the rule's tag filters.
func (s *Selection) Tag(tag string) bool {
	for _, f := range s.policy.Filters {
		if f.Type != harbor.FilterTag || f.Text() == "" {
			continue
		}
		matches := matchesAny([]string{f.Text()}, tag)
		if !passesFilter(f, matches) {
			return false
		}
	}
	return true
}

// passesFilter reports whether a tag or an image passes a filter, given whether it matches the filter.
func passesFilter(f harbor.Filter, matches bool) bool {
	if f.Excludes() {
		return !matches
	}
	return matches
}

// ByLabel reports whether the rule selects images by their labels.
func (s *Selection) ByLabel() bool {
	return slices.ContainsFunc(s.policy.Filters, func(f harbor.Filter) bool {
		return f.Type == harbor.FilterLabel && len(f.List()) > 0
	})
}

// Labels reports whether an image with the given labels passes the rule's label filters. A filter matches an
// image that has all of the filter's labels.
func (s *Selection) Labels(labels []string) bool {
	for _, f := range s.policy.Filters {
		if f.Type != harbor.FilterLabel || len(f.List()) == 0 {
			continue
		}
		if !passesFilter(f, hasAllLabels(labels, f.List())) {
			return false
		}
	}
	return true
}

func hasAllLabels(labels, required []string) bool {
	for _, label := range required {
		if !slices.Contains(labels, label) {
			return false
		}
	}
	return true
}

// Patterns translates the rule's name filters into patterns of names at headquarters. known are the
// repositories that exist.
//
// Because of renames, the patterns are not always exact. Two more results describe where they differ from the
// rule:
//   - extra are the known repositories that the patterns select, but the rule does not.
//   - individual are the known repositories that are listed in patterns by their full name, because no
//     wildcard describes them. A similar repository that is created later will not be selected.
func (s *Selection) Patterns(known []string) (patterns, extra, individual []string) {

	for _, f := range s.nameFilters {
		for _, p := range s.patternsAtHeadquarters(f) {
			patterns = appendWidest(patterns, p)
		}
	}

	// Add the repositories that the rule replicates and that the translated patterns miss.
	for _, repository := range known {
		if !s.Repository(repository) || matchesAny(patterns, repository) {
			continue
		}

		// Prefer a pattern to the repository's full name.
		if filter, found := s.usableFilter(repository, known); found {
			patterns = appendWidest(patterns, filter)
		} else {
			patterns = appendWidest(patterns, repository)
			individual = append(individual, repository)
		}
	}

	for _, repository := range known {
		if matchesAny(patterns, repository) && !s.Repository(repository) {
			extra = append(extra, repository)
		}
	}
	return patterns, extra, individual
}

// appendWidest appends a pattern to a list. If one of two patterns covers the other, only the wider one is kept.
func appendWidest(patterns []string, added string) []string {
	for _, p := range patterns {
		if covers(p, added) {
			return patterns
		}
	}
	patterns = slices.DeleteFunc(patterns, func(p string) bool { return covers(added, p) })
	return append(patterns, added)
}

// usableFilter looks among the rule's own name filters for one that can serve, untranslated, as a pattern of
// names at headquarters. The filter must match repository, and must not match any known repository that the
// rule does not replicate. For example, "**/web" matches both "mirror/web" in the sending registry and
// "shop/web" at headquarters.
func (s *Selection) usableFilter(repository string, known []string) (filter string, found bool) {
	for _, f := range s.nameFilters {
		if matchesAny([]string{f}, repository) && !s.selectsTooMuch(f, known) {
			return f, true
		}
	}
	return "", false
}

// selectsTooMuch reports whether a pattern matches a known repository that the rule does not replicate.
func (s *Selection) selectsTooMuch(pattern string, known []string) bool {
	for _, repository := range known {
		if matchesAny([]string{pattern}, repository) && !s.Repository(repository) {
			return true
		}
	}
	return false
}

// patternsAtHeadquarters translates a pattern of names in the sending registry into patterns of names at
// headquarters. If no rename rule affects the pattern, it is returned unchanged.
func (s *Selection) patternsAtHeadquarters(pattern string) (out []string) {
	if pattern == everything {
		return []string{pattern}
	}

	for _, r := range s.renames {
		original := applyRenames(inverted([]rename.Rule{r}), pattern)
		switch {
		case selectsAll(pattern, r.As):
			// The pattern selects every name that r produces, so it selects all that r renames.
			out = append(out, r.Match)
		case original != pattern:
			// The pattern selects only some of the names that r produces, so use the pattern with r undone.
			out = append(out, original)
		}
	}

	if len(out) == 0 {
		out = []string{pattern}
	}
	return out
}

// selectsAll reports whether pattern selects every name that matches the pattern other, which may have only
// the wildcards * and **. For example, "mirror/**" selects all of "mirror/*/web".
//
// It builds a short and a deep sample name from other, and requires pattern to match both. No real name
// contains "~", so only a wildcard in pattern can match the parts that were filled in.
func selectsAll(pattern, other string) bool {
	short := fillWildcards(other, "~")
	deep := fillWildcards(other, "~~/~~/~~")
	return matchesAny([]string{pattern}, short) && matchesAny([]string{pattern}, deep)
}

// fillWildcards turns a pattern into a name, by putting filler in the place of its wildcards. A "*" can't match
// a slash, so it gets filler with "-" instead. For example, the filler "x/y" turns "a/*/**" into "a/x-y/x/y".
func fillWildcards(pattern, filler string) string {
	parts := strings.Split(pattern, "/")
	for i, part := range parts {
		if part == everything {
			parts[i] = filler
		} else {
			parts[i] = strings.Replace(part, "*", strings.ReplaceAll(filler, "/", "-"), 1)
		}
	}
	return strings.Join(parts, "/")
}

// Differences describes how fanout behaves differently from a rule, as far as that follows from the rule
// alone. Each text continues a sentence that begins with the rule's name.
func Differences(p *harbor.Policy) []string { return append(Narrower(p), AtOnce(p)...) }

// holdTagPrefix is the prefix of holds, the extra tags with which fanout protects images from garbage
// collection. Each agent creates its own holds, so a filter that excludes them makes no difference.
const holdTagPrefix = "fanout-hold."

// Narrower returns a note for each filter that limits a rule to some images of its repositories, whereas
// fanout delivers all images of a repository. Each note continues a sentence that begins with the rule's name.
func Narrower(p *harbor.Policy) (notes []string) {
	for _, f := range p.Filters {
		text := f.Text()
		verb := "only sends"
		if f.Excludes() {
			verb = "does not send"
		}

		switch {
		case text == "":
			// An empty filter limits nothing.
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

// AtOnce returns a note for each way in which fanout would change the destination sooner than the rule does.
// fanout makes every change at once, whereas a rule may wait for a person or a schedule, or may never
// overwrite a tag. Each note continues a sentence that begins with the rule's name.
func AtOnce(p *harbor.Policy) (notes []string) {
	switch p.Trigger.Type {
	case harbor.TriggerScheduled:
		notes = append(notes, fmt.Sprintf("runs at %q (UTC, with seconds); fanout sends each push at once. To change tags only at such times, use a policy with a "+
			"window: see docs/release/rollouts.md", p.Trigger.Settings.Cron))
	case harbor.TriggerManual:
		notes = append(notes, "is started by hand; fanout sends at once what is missing, and later each push. To decide yourself when, use a policy with an approval: see docs/release/rollouts.md")
	}

	if !p.Override {
		notes = append(notes, "leaves a tag alone that the destination already has; fanout moves it at once if headquarters has another image. Make such tags immutable in Harbor")
	}
	return notes
}
