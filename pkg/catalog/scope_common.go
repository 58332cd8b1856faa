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
	others := Union(other).AnyOf
	patterns := newCoverage(others)
	anyPattern := func(int, string) bool { return true }

	// coveredSubs gets the patterns of scope that other covers completely. For each remaining pattern of
	// scope, narrowedSubs gets the patterns of other that lie within it, with the exclusions of both.
	var coveredSubs, narrowedSubs []*catalogv1.Subscription
	for _, s := range Union(scope).AnyOf {
		covered := &catalogv1.Subscription{Exclude: s.Exclude, Keep: s.Keep}
		var uncovered []string
		for _, p := range s.Repositories {
			if patterns.covers(p, s, anyPattern) {
				covered.Repositories = append(covered.Repositories, p)
			} else {
				uncovered = append(uncovered, p)
			}
		}
		coveredSubs = append(coveredSubs, covered)
		if len(uncovered) == 0 {
			continue
		}

		isUncovered := func(p string) bool { return slices.Contains(uncovered, p) }
		for _, o := range others {
			part := &catalogv1.Subscription{Exclude: slices.Concat(s.Exclude, o.Exclude), Keep: s.Keep}
			for _, narrow := range o.Repositories {
				if slices.ContainsFunc(append(widerThan(narrow), narrow), isUncovered) {
					part.Repositories = append(part.Repositories, narrow)
				}
			}
			narrowedSubs = append(narrowedSubs, part)
		}
	}
	return unionWithoutCovered(coveredSubs, narrowedSubs)
}

// unionWithoutCovered returns the union of two lists of subscriptions. It keeps fixedSubs as they are, and
// drops each pattern of optionalSubs that another pattern covers. Such a pattern selects nothing more, and
// would only change the hash of the scope.
func unionWithoutCovered(fixedSubs, optionalSubs []*catalogv1.Subscription) *catalogv1.Scope {
	all := Union(&catalogv1.Scope{AnyOf: slices.Concat(fixedSubs, optionalSubs)}).AnyOf
	patterns := newCoverage(all)
	kept := Union(&catalogv1.Scope{AnyOf: fixedSubs}).AnyOf
	for i, s := range all {
		if _, found := slices.BinarySearchFunc(kept, s, compareSubscriptions); found {
			continue
		}

		remaining := &catalogv1.Subscription{Exclude: s.Exclude, Keep: s.Keep}
		for _, p := range s.Repositories {
			// A pattern does not cover itself. Of equal patterns, the first covers the later ones.
			isOtherOrEarlier := func(by int, pattern string) bool { return pattern != p || by < i }
			if !patterns.covers(p, s, isOtherOrEarlier) {
				remaining.Repositories = append(remaining.Repositories, p)
			}
		}
		kept = append(kept, remaining)
	}
	return Union(&catalogv1.Scope{AnyOf: kept})
}
