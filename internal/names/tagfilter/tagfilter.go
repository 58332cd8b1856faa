// Package tagfilter selects tags by patterns and version ranges, as subscribe.tags does.
//
// An entry is a range if it begins with an operator, which no tag can contain. Otherwise it is a doublestar
// pattern. A range may end with a pattern for tags with a suffix, as in ">=2 <3 *-alpine". Without one it includes
// only plain versions, but excludes a version with any suffix. So a doubt never lets a tag through.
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

// MaxBytes is the largest size of an encoded filter. Each group above stores it.
const MaxBytes = 16 << 10

// For returns the function that reports whether a filter selects a tag of a repository. It is nil if the filter
// does not limit that repository.
func For(f *catalogv1.TagFilter, repository string) func(tag string) bool {
	return newSelector(f, repository, false)
}

// ForShort is For as releases up to 0.3.0 have it: a tag for which IsLongVersion holds is no version. The catalog's state
// machine uses it, so it can't change.
func ForShort(f *catalogv1.TagFilter, repository string) func(tag string) bool {
	return newSelector(f, repository, true)
}

// IsLongVersion reports whether a tag is a version with more than three numbers, or with a suffix such as .Final.
func IsLongVersion(tag string) bool {
	return !versionTag.MatchString(tag) && longVersionTag.MatchString(tag)
}

func newSelector(f *catalogv1.TagFilter, repository string, shortOnly bool) func(tag string) bool {
	var rules []rule
	for _, r := range f.GetRules() {
		if slices.ContainsFunc(r.GetRepositories(), func(p string) bool { return matchesPattern(p, repository) }) {
			rules = append(rules, newRule(r.GetInclude(), slices.Concat(r.GetExclude(), f.GetExclude())))
		}
	}
	if rules == nil {
		rules = []rule{newRule(f.GetInclude(), f.GetExclude())}
	}
	if slices.ContainsFunc(rules, func(r rule) bool { return len(r.include)+len(r.exclude) == 0 }) {
		return nil
	}
	return func(tag string) bool {
		return slices.ContainsFunc(rules, func(r rule) bool { return r.selects(tag, shortOnly) })
	}
}

type rule struct{ include, exclude []entry }

func newRule(include, exclude []string) (r rule) {
	// A group checks its own entries. One that this version can't read matches no tag.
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

func (r rule) selects(tag string, shortOnly bool) bool {
	listed := func(list []entry, excludes bool) bool {
		return slices.ContainsFunc(list, func(e entry) bool { return e.matches(tag, excludes, shortOnly) })
	}
	return (len(r.include) == 0 || listed(r.include, false)) && !listed(r.exclude, true)
}

// entry is a pattern, a range, or both.
type entry struct {
	pattern  string
	versions *semver.Constraints
	bounds   string // the text of versions
}

// IsRange reports whether an entry is a range of versions.
func IsRange(text string) bool {
	return strings.IndexAny(text, "<>=~^") == 0 || strings.HasPrefix(text, "!=")
}

func parse(text string) (e entry, err error) {
	if !IsRange(text) {
		return entry{pattern: text}, nil
	}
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
	// versionTag matches a tag that is a version, with its numbers and its suffix.
	versionTag = regexp.MustCompile(`^v?([0-9]+(?:\.[0-9]+){0,2})([-_].+)?$`)
	// longVersionTag matches further versions, with their first three numbers, the other numbers and the suffix. It
	// needs a dot, since the hash of a commit may also begin with digits.
	longVersionTag = regexp.MustCompile(`^v?([0-9]+(?:\.[0-9]+){1,2})((?:\.[0-9]+)*)([-_].+|\.?[A-Za-z].*)?$`)
)

// matches reports whether a tag matches. In an exclusion, a range without a pattern matches any suffix.
func (e entry) matches(tag string, isExclusion, shortOnly bool) bool {
	if e.versions == nil {
		return matchesPattern(e.pattern, tag)
	}
	var numbers, extraNumbers, suffix string
	if m := versionTag.FindStringSubmatch(tag); m != nil {
		numbers = m[1]
		suffix = m[2]
	} else if m := longVersionTag.FindStringSubmatch(tag); m != nil && !shortOnly {
		numbers = m[1]
		extraNumbers = m[2]
		suffix = m[3]
	}
	v, err := semver.NewVersion(numbers)
	if err != nil || e.pattern != "" && !matchesPattern(e.pattern, tag) || e.pattern == "" && suffix != "" && !isExclusion {
		return false
	}
	if strings.Trim(extraNumbers, ".0") == "" {
		return e.versions.Check(v)
	}
	// 2.1.0.345 lies between 2.1.0 and 2.1.1, as a prerelease of 2.1.1 does. An exclusion of 2.1.0 also means it.
	between := *e.versions
	between.IncludePrerelease = true
	return between.Check(semver.New(v.Major(), v.Minor(), v.Patch()+1, "0", "")) || isExclusion && e.versions.Check(v)
}

func matchesPattern(p, name string) bool {
	return pattern.Syntax(p) == nil && doublestar.MatchUnvalidated(p, name)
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
