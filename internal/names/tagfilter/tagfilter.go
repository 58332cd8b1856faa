// Package tagfilter selects tags by patterns and version ranges. It implements the setting subscribe.tags.
//
// A filter has lists of entries that include or exclude tags. An entry is a version range if it begins with an
// operator, which no tag can contain. Otherwise it is a doublestar pattern.
//
// A range may end with a pattern for tags with a suffix, as in ">=2 <3 *-alpine". Without a pattern, the meaning
// of a range depends on its list: ">=2" does not include 2.1-alpine, but it does exclude it. So a tag is never
// selected when the meaning of an entry is in doubt.
package tagfilter

import (
	"fmt"
	"hash/fnv"
	"regexp"
	"slices"
	"strings"

	"github.com/Masterminds/semver/v3"
	"github.com/bmatcuk/doublestar/v4"

	"github.com/fanout-io/fanout/internal/names/pattern"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// MaxBytes is the maximum size of an encoded filter. It is limited because all groups above a group store its
// filter.
const MaxBytes = 16 << 10

// For returns a function that reports whether the filter selects a tag of the repository. It returns nil if
// the filter does not restrict the tags of that repository.
func For(f *catalogv1.TagFilter, repository string) func(tag string) bool {
	return newSelector(f, repository, false /* shortOnly */)
}

// ForShort is like For, but does not treat a long version (see IsLongVersion) as a version, so no range
// matches it. That is how fanout behaved up to version 0.3.0. The catalog's state machine uses ForShort, so
// its results must not change.
func ForShort(f *catalogv1.TagFilter, repository string) func(tag string) bool {
	return newSelector(f, repository, true /* shortOnly */)
}

// IsLongVersion reports whether a tag is a version with more than three numbers, such as 2.1.0.345, or with a
// suffix that does not begin with '-' or '_', such as 5.6.Final.
func IsLongVersion(tag string) bool {
	return !versionTag.MatchString(tag) && longVersionTag.MatchString(tag)
}

// newSelector implements For and, if shortOnly is true, ForShort.
func newSelector(f *catalogv1.TagFilter, repository string, shortOnly bool) func(tag string) bool {
	rules := rulesFor(f, repository)

	// One rule is enough to select a tag, and a rule without entries selects all tags.
	for _, r := range rules {
		if len(r.include) == 0 && len(r.exclude) == 0 {
			return nil
		}
	}
	return func(tag string) bool {
		return slices.ContainsFunc(rules, func(r rule) bool { return r.selects(tag, shortOnly) })
	}
}

// rulesFor returns the rules that apply to a repository. A filter has a general include list and exclude list,
// and may have rules for certain repositories. Such rules replace the general include list. The general exclude
// list always applies.
func rulesFor(f *catalogv1.TagFilter, repository string) []rule {
	var rules []rule
	for _, r := range f.GetRules() {
		if slices.ContainsFunc(r.GetRepositories(), func(p string) bool { return matchesPattern(p, repository) }) {
			exclude := slices.Concat(r.GetExclude(), f.GetExclude())
			rules = append(rules, newRule(r.GetInclude(), exclude))
		}
	}

	if len(rules) == 0 {
		return []rule{newRule(f.GetInclude(), f.GetExclude())}
	}
	return rules
}

// rule is a parsed include list with its exclude list.
type rule struct{ include, exclude []entry }

func newRule(include, exclude []string) (r rule) {
	// Errors are ignored, because each group validates its own entries. An entry that this version of fanout
	// can't parse matches no tag.
	for _, text := range include {
		e, _ := parse(text)
		r.include = append(r.include, e)
	}
	for _, text := range exclude {
		e, _ := parse(text)
		r.exclude = append(r.exclude, e)
	}
	return r
}

// selects reports whether the rule includes a tag and does not exclude it. An empty include list includes all
// tags. If shortOnly is true, no range matches a long version such as 2.1.0.345.
func (r rule) selects(tag string, shortOnly bool) bool {
	anyMatches := func(list []entry, isExclusion bool) bool {
		return slices.ContainsFunc(list, func(e entry) bool { return e.matches(tag, isExclusion, shortOnly) })
	}
	isIncluded := len(r.include) == 0 || anyMatches(r.include, false /* isExclusion */)
	return isIncluded && !anyMatches(r.exclude, true /* isExclusion */)
}

// entry is a parsed entry of a list: a pattern, a range, or a range followed by a pattern.
type entry struct {
	pattern  string              // empty if the entry is only a range
	versions *semver.Constraints // nil if the entry is only a pattern
	bounds   string              // the text from which versions was parsed
}

// IsRange reports whether an entry is a range of versions.
func IsRange(text string) bool {
	return strings.IndexAny(text, "<>=~^") == 0 || strings.HasPrefix(text, "!=")
}

// parse parses the text of an entry. After an error it returns the zero entry, which matches no tag.
func parse(text string) (e entry, err error) {
	if !IsRange(text) {
		return entry{pattern: text}, nil
	}

	// A pattern after a range begins with a star, as in ">=2 <3 *-alpine".
	e.bounds = text
	if i := strings.LastIndex(text, " *"); i > 0 {
		e.bounds = text[:i]
		e.pattern = text[i+1:]
	}

	if e.versions, err = semver.NewConstraint(e.bounds); err != nil {
		return entry{}, err
	}
	return e, nil
}

var (
	// versionTag matches a tag that is a version of up to three numbers. It captures the numbers and the
	// suffix.
	versionTag = regexp.MustCompile(`^v?([0-9]+(?:\.[0-9]+){0,2})([-_].+)?$`)
	// longVersionTag also matches long versions, such as 2.1.0.345 or 5.6.Final. It captures the first three
	// numbers, the remaining numbers and the suffix. It requires a dot, since the hash of a commit may also
	// begin with digits.
	longVersionTag = regexp.MustCompile(`^v?([0-9]+(?:\.[0-9]+){1,2})((?:\.[0-9]+)*)([-_].+|\.?[A-Za-z].*)?$`)
)

// matches reports whether a tag matches the entry. isExclusion is true for an entry of an exclude list. If
// shortOnly is true, no range matches a long version.
func (e entry) matches(tag string, isExclusion, shortOnly bool) bool {
	if e.versions == nil {
		return matchesPattern(e.pattern, tag)
	}

	numbers, extraNumbers, suffix := splitVersion(tag, shortOnly)
	version, err := semver.NewVersion(numbers)
	if err != nil {
		return false // The tag is not a version.
	}

	if !e.acceptsSuffix(tag, suffix, isExclusion) {
		return false
	}

	// Zeros after the third number do not change a version: 2.1.0.0 is 2.1.0.
	if strings.Trim(extraNumbers, ".0") == "" {
		return e.versions.Check(version)
	}

	// The tag is like 2.1.0.345, and version is 2.1.0. An entry that excludes 2.1.0 also excludes the tag.
	if isExclusion && e.versions.Check(version) {
		return true
	}
	return e.containsJustAbove(version)
}

// acceptsSuffix reports whether a range accepts the suffix of a tag, such as "-alpine". suffix may be empty.
func (e entry) acceptsSuffix(tag, suffix string, isExclusion bool) bool {
	if e.pattern != "" {
		return matchesPattern(e.pattern, tag)
	}
	// Without a pattern, ">=2" does not include 2.1-alpine, but it does exclude it.
	return suffix == "" || isExclusion
}

// containsJustAbove reports whether a range contains the versions between v and the next patch version, such as
// 2.1.0.345 for 2.1.0. Semantic versions have no fourth number, so it tests the prerelease 2.1.1-0, which lies
// in the same gap.
func (e entry) containsJustAbove(v *semver.Version) bool {
	withPrereleases := *e.versions
	withPrereleases.IncludePrerelease = true
	return withPrereleases.Check(semver.New(v.Major(), v.Minor(), v.Patch()+1, "0", ""))
}

// splitVersion returns the first three numbers of a version, its remaining numbers and its suffix. All are empty
// if the tag is not a version. If shortOnly is true, a long version does not count as one.
func splitVersion(tag string, shortOnly bool) (numbers, extraNumbers, suffix string) {
	if m := versionTag.FindStringSubmatch(tag); m != nil {
		return m[1], "", m[2]
	}
	if m := longVersionTag.FindStringSubmatch(tag); m != nil && !shortOnly {
		return m[1], m[2], m[3]
	}
	return "", "", ""
}

// matchesPattern reports whether name matches the doublestar pattern p. An invalid pattern matches nothing.
func matchesPattern(p, name string) bool {
	return pattern.CheckSyntax(p) == nil && doublestar.MatchUnvalidated(p, name)
}

// Sum returns a hash by which two agents can compare their filters. It is 0 if there is no filter.
func Sum(f *catalogv1.TagFilter) uint64 {
	if f == nil {
		return 0
	}

	hash := fnv.New64a()
	fmt.Fprintf(hash, "%q %q", f.GetInclude(), f.GetExclude())
	for _, r := range f.GetRules() {
		fmt.Fprintf(hash, " %q %q %q", r.GetRepositories(), r.GetInclude(), r.GetExclude())
	}
	return hash.Sum64()
}
