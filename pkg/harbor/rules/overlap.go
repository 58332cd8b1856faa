package rules

import (
	"slices"

	glob "github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// Overlap reports whether two rules can select the same repository, whether or not that repository exists yet.
func Overlap(a, b *harbor.Policy) bool { return OverlapPatterns(Repositories(a), Repositories(b)) }

// OverlapPatterns reports whether some repository name matches both a pattern in a and a pattern in b. The
// patterns must not have alternatives in braces.
func OverlapPatterns(a, b []string) bool {
	return slices.ContainsFunc(a, func(x string) bool {
		return slices.ContainsFunc(b, func(y string) bool { return glob.Overlap(x, y) })
	})
}

// CoverPatterns reports whether each pattern in others is covered by one of patterns. For example, "shop/**"
// covers "shop/web/*", because it selects all of the same names. CoverPatterns compares only the texts, so it
// may return false for patterns that are in fact covered.
func CoverPatterns(patterns, others []string) bool {
	return !slices.ContainsFunc(others, func(other string) bool {
		return !slices.ContainsFunc(patterns, func(p string) bool { return covers(p, other) })
	})
}
