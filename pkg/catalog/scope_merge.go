package catalog

import (
	"fmt"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Combine returns one scope that selects everything that the given scopes select. A scope is a list of
// subscriptions, each of which selects repositories by patterns and exclusions. A group asks its parent for
// the combination of its own scope and those of its children. ok is false if the result has more than
// [MaxPatterns] patterns, so that a parent would refuse it.
//
// Up to that number of patterns, the result is the [Union]. Above it, Combine merges the subscriptions that
// have the same exclusions and keep the same number of tags, and removes the patterns that a wider pattern
// includes. Union itself must not do that, because raft logs contain the hashes of scopes, and a group whose
// hash changes must receive its records again.
func Combine(scopes ...*catalogv1.Scope) (combined *catalogv1.Scope, ok bool) {
	u := Union(scopes...)
	if Patterns(u) > maxPatterns {
		u = mergeSubscriptions(u)
	}
	return u, Patterns(u) <= maxPatterns
}

// MaxPatterns is the maximum number of patterns in a scope.
const MaxPatterns = maxPatterns

// Patterns returns the number of patterns in a scope.
func Patterns(scope *catalogv1.Scope) (n int) {
	for _, s := range scope.GetAnyOf() {
		n += len(s.GetRepositories()) + len(s.GetExclude())
	}
	return n
}

// mergeSubscriptions returns a scope in canonical form that selects the same as the given scope, with fewer
// patterns.
func mergeSubscriptions(scope *catalogv1.Scope) *catalogv1.Scope {
	subs := mergeByExclusionsAndKeep(scope.GetAnyOf())

	// Remove each pattern that another pattern covers.
	patterns := newCoverage(subs)
	out := &catalogv1.Scope{}
	for i, s := range subs {
		remaining := &catalogv1.Subscription{Exclude: s.Exclude, Keep: s.Keep}
		for _, p := range s.Repositories {
			// The index also contains p itself, which must not count.
			isOtherPattern := func(subIndex int, pattern string) bool { return subIndex != i || pattern != p }
			if !patterns.coversAmong(p, s, isOtherPattern) {
				remaining.Repositories = append(remaining.Repositories, p)
			}
		}
		out.AnyOf = append(out.AnyOf, remaining)
	}
	return Union(out)
}

// mergeByExclusionsAndKeep merges the subscriptions that have the same exclusions and keep the same number of tags.
func mergeByExclusionsAndKeep(subs []*catalogv1.Subscription) (merged []*catalogv1.Subscription) {
	byKey := map[string]*catalogv1.Subscription{}
	for _, s := range subs {
		key := fmt.Sprintf("%d %q", s.Keep, s.Exclude)
		into := byKey[key]
		if into == nil {
			into = &catalogv1.Subscription{Exclude: s.Exclude, Keep: s.Keep}
			byKey[key] = into
			merged = append(merged, into)
		}
		into.Repositories = append(into.Repositories, s.Repositories...)
	}
	return merged
}

// coverage is an index of the patterns in a list of subscriptions. It finds out whether one of them covers a
// given pattern, which means that it selects at least the same repositories and tags.
type coverage struct {
	subs []*catalogv1.Subscription
	// byPattern maps each pattern to the indexes of the subscriptions that have it.
	byPattern map[string][]int
}

func newCoverage(subs []*catalogv1.Subscription) coverage {
	c := coverage{subs: subs, byPattern: map[string][]int{}}
	for i, s := range subs {
		for _, p := range s.Repositories {
			// List a subscription only once, even if it has the pattern twice.
			if list := c.byPattern[p]; len(list) == 0 || list[len(list)-1] != i {
				c.byPattern[p] = append(list, i)
			}
		}
	}
	return c
}

// covers reports whether an indexed pattern selects everything that pattern selects. pattern belongs to the
// subscription s. The subscription of the indexed pattern must keep at least as many tags as s, and must have no
// exclusion that s lacks.
func (c coverage) covers(pattern string, s *catalogv1.Subscription) bool {
	anyPattern := func(int, string) bool { return true }
	return c.coversAmong(pattern, s, anyPattern)
}

// coversAmong is like covers, but considers only the indexed patterns for which isCandidate returns true.
// isCandidate gets the index of a subscription in c.subs, and one of its patterns.
func (c coverage) coversAmong(pattern string, s *catalogv1.Subscription,
	isCandidate func(subIndex int, pattern string) bool) bool {
	for _, covering := range sameOrWider(pattern) {
		for _, i := range c.byPattern[covering] {
			other := c.subs[i]
			if isCandidate(i, covering) && keepsAsManyTags(other, s) && isSubset(other.Exclude, s.Exclude) {
				return true
			}
		}
	}
	return false
}

// sameOrWider returns patterns that select everything that the given pattern selects. For "a/b/*", these are "**",
// "a/**", "a/b/**" and the pattern itself.
func sameOrWider(pattern string) []string {
	var out []string
	if pattern != everything {
		out = append(out, everything)
	}

	// Each slash before the first special character ends a directory, which is widened with "**".
	literal := pattern
	if i := strings.IndexAny(pattern, `*?[{\`); i >= 0 {
		literal = pattern[:i]
	}
	for i := range len(literal) {
		if literal[i] != '/' {
			continue
		}
		if wider := literal[:i+1] + everything; wider != pattern {
			out = append(out, wider)
		}
	}
	return append(out, pattern)
}

// isSubset reports whether each pattern in a is also in b. Both lists must be sorted.
func isSubset(a, b []string) bool {
	for _, p := range a {
		if _, found := slices.BinarySearch(b, p); !found {
			return false
		}
	}
	return true
}
