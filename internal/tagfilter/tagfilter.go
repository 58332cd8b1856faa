// Package tagfilter selects tags by patterns and version ranges, as subscribe.tags does.
//
// An entry is a range if it begins with an operator, which no tag can contain. Otherwise it is a doublestar
// pattern. A range may end with a pattern for tags with a suffix, as in ">=2 <3 *-alpine". Without one it includes
// only plain versions, but excludes a version with any suffix. So a doubt never lets a tag through.
package tagfilter

import (
	"regexp"
	"slices"
	"strings"

	"github.com/Masterminds/semver/v3"
	"github.com/bmatcuk/doublestar/v4"

	"github.com/fanout-io/fanout/internal/pattern"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// MaxBytes is the largest size of an encoded filter. Each group above stores it.
const MaxBytes = 16 << 10

// For returns the function that reports whether a filter selects a tag of a repository. It is nil if the filter
// does not limit that repository.
func For(f *catalogv1.TagFilter, repository string) func(tag string) bool {
	var rules []rule
	for _, r := range f.GetRules() {
		if slices.ContainsFunc(r.GetRepositories(), func(p string) bool { return matches(p, repository) }) {
			rules = append(rules, newRule(r.GetInclude(), slices.Concat(r.GetExclude(), f.GetExclude())))
		}
	}
	if rules == nil {
		rules = []rule{newRule(f.GetInclude(), f.GetExclude())}
	}
	if slices.ContainsFunc(rules, func(r rule) bool { return len(r.include)+len(r.exclude) == 0 }) {
		return nil
	}
	return func(tag string) bool { return slices.ContainsFunc(rules, func(r rule) bool { return r.selects(tag) }) }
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

func (r rule) selects(tag string) bool {
	return (len(r.include) == 0 || slices.ContainsFunc(r.include, func(e entry) bool { return e.matches(tag, false) })) &&
		!slices.ContainsFunc(r.exclude, func(e entry) bool { return e.matches(tag, true) })
}

// entry is a pattern, a range, or both.
type entry struct {
	pattern  string
	versions *semver.Constraints
	bounds   string // the text of versions
}

func isRange(text string) bool {
	return strings.IndexAny(text, "<>=~^") == 0 || strings.HasPrefix(text, "!=")
}

func parse(text string) (e entry, err error) {
	if !isRange(text) {
		return entry{pattern: text}, nil
	}
	e.bounds = text
	if i := strings.LastIndex(text, " *"); i > 0 {
		e.bounds, e.pattern = text[:i], text[i+1:]
	}
	if e.versions, err = semver.NewConstraint(e.bounds); err != nil {
		return entry{}, err
	}
	return e, nil
}

// versionTag matches a tag that is a version, with its numbers and its suffix.
var versionTag = regexp.MustCompile(`^v?([0-9]+(?:\.[0-9]+){0,2})([-_].+)?$`)

// matches reports whether a tag matches. anySuffix applies to a range without a pattern.
func (e entry) matches(tag string, anySuffix bool) bool {
	if e.versions == nil {
		return matches(e.pattern, tag)
	}
	m := versionTag.FindStringSubmatch(tag)
	if m == nil || e.pattern != "" && !matches(e.pattern, tag) || e.pattern == "" && m[2] != "" && !anySuffix {
		return false
	}
	v, err := semver.NewVersion(m[1])
	return err == nil && e.versions.Check(v)
}

func matches(p, name string) bool {
	return pattern.Syntax(p) == nil && doublestar.MatchUnvalidated(p, name)
}
