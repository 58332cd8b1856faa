package rules

import (
	"slices"

	glob "github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// Overlap reports whether two rules select the same repository: one that exists, or one that may come.
func Overlap(a, b *harbor.Policy) bool { return OverlapPatterns(Repositories(a), Repositories(b)) }

// OverlapPatterns reports whether a repository can match patterns of both lists, which have no alternatives in braces.
func OverlapPatterns(a, b []string) bool {
	return slices.ContainsFunc(a, func(x string) bool {
		return slices.ContainsFunc(b, func(y string) bool { return glob.Overlap(x, y) })
	})
}

// CoverPatterns reports whether each of the other patterns selects only what one of the patterns does, as far as their texts
// show it.
func CoverPatterns(patterns, others []string) bool {
	return !slices.ContainsFunc(others, func(other string) bool {
		return !slices.ContainsFunc(patterns, func(p string) bool { return covers(p, other) })
	})
}
