package catalog

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Common returns the intersection of two scopes. A scope is a list of subscriptions, each of which selects
// repositories by patterns and exclusions. For example, the intersection of {app/**, lib/base} and {app/web,
// lib/**} is {app/web, lib/base}.
//
// The result never selects a repository that either scope lacks. It may leave out common repositories where two
// patterns overlap and neither is clearly wider, such as app/*-web and app/w*. The numbers of tags to keep come from
// scope.
//
// A pattern "covers" another if it selects at least the same repositories and tags. If the patterns of other cover
// a subscription of scope, that subscription stays as it is.
func Common(scope, other *catalogv1.Scope) *catalogv1.Scope {
	otherSubs := Union(other).AnyOf
	otherPatterns := newCoverage(otherSubs)

	var coveredSubs, narrowedSubs []*catalogv1.Subscription
	for _, s := range Union(scope).AnyOf {
		var covered, uncovered []string
		for _, p := range s.Repositories {
			if otherPatterns.covers(p, s) {
				covered = append(covered, p)
			} else {
				uncovered = append(uncovered, p)
			}
		}

		// A covered pattern, such as lib/base in the example, is common as a whole.
		coveredSubs = append(coveredSubs, &catalogv1.Subscription{Repositories: covered, Exclude: s.Exclude, Keep: s.Keep})
		if len(uncovered) == 0 {
			continue
		}

		// An uncovered pattern, such as app/**, is narrowed to the patterns of other that lie within it.
		for _, o := range otherSubs {
			narrowedSubs = append(narrowedSubs, &catalogv1.Subscription{
				Repositories: patternsWithin(o.Repositories, uncovered),
				Exclude:      slices.Concat(s.Exclude, o.Exclude),
				Keep:         s.Keep,
			})
		}
	}
	return unionWithoutCovered(coveredSubs, narrowedSubs)
}

// patternsWithin returns those of the patterns that are equal to, or clearly narrower than, one of the bounds.
func patternsWithin(patterns, bounds []string) (within []string) {
	isBound := func(p string) bool { return slices.Contains(bounds, p) }
	for _, p := range patterns {
		if slices.ContainsFunc(sameOrWider(p), isBound) {
			within = append(within, p)
		}
	}
	return within
}

// unionWithoutCovered returns the union of two lists of subscriptions. It keeps fixedSubs as they are, and
// drops each pattern of optionalSubs that another pattern covers. Such a pattern selects nothing more, and
// would only change the hash of the scope.
func unionWithoutCovered(fixedSubs, optionalSubs []*catalogv1.Subscription) *catalogv1.Scope {
	all := Union(&catalogv1.Scope{AnyOf: slices.Concat(fixedSubs, optionalSubs)}).AnyOf
	patterns := newCoverage(all)
	kept := Union(&catalogv1.Scope{AnyOf: fixedSubs}).AnyOf
	for i, s := range all {
		if _, isKept := slices.BinarySearchFunc(kept, s, compareSubscriptions); isKept {
			continue
		}

		remaining := &catalogv1.Subscription{Exclude: s.Exclude, Keep: s.Keep}
		for _, p := range s.Repositories {
			// p must not be dropped in favour of itself. If several subscriptions have p, only an earlier one may
			// cover a later one, so that one of them keeps it.
			mayCover := func(subIndex int, pattern string) bool { return pattern != p || subIndex < i }
			if !patterns.coversAmong(p, s, mayCover) {
				remaining.Repositories = append(remaining.Repositories, p)
			}
		}
		kept = append(kept, remaining)
	}
	return Union(&catalogv1.Scope{AnyOf: kept})
}
