package catalog

import (
	"fmt"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Combine returns one scope for several, as a group demands it from its parent, and reports whether a parent
// accepts it: a scope may have 4,096 patterns. Up to that number the result is the [Union]. Above it,
// subscriptions with the same exclusions are merged, and patterns that a wider one covers are removed.
//
// Union itself must not do that: raft logs contain the hashes of scopes, and a group whose hash changes needs
// a full resync.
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

// mergeSubscriptions returns a canonical scope that selects the same as u with fewer patterns.
func mergeSubscriptions(scope *catalogv1.Scope) *catalogv1.Scope {
	var subs []*catalogv1.Subscription
	indexByKey := map[string]int{}
	for _, s := range scope.GetAnyOf() {
		key := fmt.Sprintf("%d %q", s.Keep, s.Exclude)
		i, found := indexByKey[key]
		if !found {
			i = len(subs)
			indexByKey[key] = i
			subs = append(subs, &catalogv1.Subscription{Exclude: s.Exclude, Keep: s.Keep})
		}
		subs[i].Repositories = append(subs[i].Repositories, s.Repositories...)
	}
	patterns := newCoverage(subs)
	out := &catalogv1.Scope{}
	for i, s := range subs {
		remaining := &catalogv1.Subscription{Exclude: s.Exclude, Keep: s.Keep}
		for _, p := range s.Repositories {
			if !patterns.covers(p, s, func(by int, pattern string) bool { return by != i || pattern != p }) {
				remaining.Repositories = append(remaining.Repositories, p)
			}
		}
		out.AnyOf = append(out.AnyOf, remaining)
	}
	return Union(out)
}

// coverage finds the patterns of subscriptions that cover others.
type coverage struct {
	subs      []*catalogv1.Subscription
	byPattern map[string][]int // subscriptions that have a pattern
}

func newCoverage(subs []*catalogv1.Subscription) coverage {
	c := coverage{subs: subs, byPattern: map[string][]int{}}
	for i, s := range subs {
		for _, p := range s.Repositories {
			if list := c.byPattern[p]; len(list) == 0 || list[len(list)-1] != i {
				c.byPattern[p] = append(list, i)
			}
		}
	}
	return c
}

// covers reports whether a pattern for which counts is true selects everything that a pattern of s selects.
// Patterns of subscriptions that differ in exclusions or keep never cover each other.
func (c coverage) covers(pattern string, s *catalogv1.Subscription,
	counts func(by int, pattern string) bool) bool {
	for _, wider := range append(widerThan(pattern), pattern) {
		for _, i := range c.byPattern[wider] {
			if o := c.subs[i]; counts(i, wider) && (o.Keep == 0 || s.Keep != 0 && s.Keep <= o.Keep) &&
				isSubset(o.Exclude, s.Exclude) {
				return true
			}
		}
	}
	return false
}

// widerThan returns patterns that select all that a pattern selects, and more: for a/b/* these are ** and
// a/** and a/b/**.
func widerThan(pattern string) []string {
	var out []string
	if pattern != everything {
		out = append(out, everything)
	}
	for i := 0; i < len(pattern) && !strings.ContainsRune(`*?[{\`, rune(pattern[i])); i++ {
		if pattern[i] == '/' && pattern[i+1:] != everything {
			out = append(out, pattern[:i+1]+everything)
		}
	}
	return out
}

// isSubset reports whether each of the sorted patterns a is one of the sorted patterns b.
func isSubset(a, b []string) bool {
	for _, p := range a {
		if _, found := slices.BinarySearch(b, p); !found {
			return false
		}
	}
	return true
}
