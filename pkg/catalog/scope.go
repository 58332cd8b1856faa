package catalog

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"slices"

	"github.com/bmatcuk/doublestar/v4"

	"github.com/fanout-io/fanout/internal/names/pattern"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A scope selects repositories. It is a union of subscriptions, each of which has patterns and exclusions. A group's
// "demand" is the scope that it asks of its parent: its own subscription, and those of all groups below it.
//
// A group's "position" records how far it has received the catalog of headquarters. It includes the "scope hash",
// a hash of the scope that the group receives. If that hash changes, the group can't simply continue with the next
// changes, and needs a resync, in which its parent sends the records that it lacks.

// These constants limit the size of a scope, since scopes come from child groups.
const (
	maxPatterns      = 4096
	maxSubscriptions = 4096
)

// everything is the pattern that matches every repository.
const everything = "**"

// ValidatePattern checks the syntax and the size of a doublestar pattern. It also accepts patterns that no
// repository can match, since older versions stored them.
func ValidatePattern(p string) error {
	if err := pattern.CheckSyntax(p); err != nil {
		return refuse(ErrInvalid, "%v", err)
	}
	return nil
}

// validatePatterns checks the syntax of all patterns in the lists, and their total number. where names the
// checked object in the message of the refusal.
func validatePatterns(where string, lists ...[]string) *Refusal {
	n := 0
	for _, list := range lists {
		n += len(list)
		for _, p := range list {
			if err := pattern.CheckSyntax(p); err != nil {
				return refuse(ErrInvalid, "%s: %v", where, err)
			}
		}
	}

	if n > maxPatterns {
		return refuse(ErrInvalid, "%s: %d patterns, at most %d", where, n, maxPatterns)
	}
	return nil
}

// ValidateScope checks the size of an untrusted scope, and the syntax of its patterns.
func ValidateScope(scope *catalogv1.Scope) error {
	if n := len(scope.GetAnyOf()); n > maxSubscriptions {
		return refuse(ErrInvalid, "%d subscriptions, at most %d", n, maxSubscriptions)
	}

	var all []string
	for _, s := range scope.GetAnyOf() {
		all = append(all, s.GetRepositories()...)
		all = append(all, s.GetExclude()...)
	}
	// Do not return the result directly, since an error that contains a nil *Refusal is not nil.
	if err := validatePatterns("scope", all); err != nil {
		return err
	}
	return nil
}

// MatchScope reports whether a repository is in a scope. A malformed pattern matches nothing.
func MatchScope(scope *catalogv1.Scope, repository string) bool {
	return slices.ContainsFunc(scope.GetAnyOf(), func(s *catalogv1.Subscription) bool {
		return MatchSubscription(s, repository)
	})
}

// MatchSubscription reports whether a repository matches one of a subscription's patterns and none of its
// exclusions.
func MatchSubscription(s *catalogv1.Subscription, repository string) bool {
	return MatchPatterns(s.GetRepositories(), s.GetExclude(), repository)
}

// MatchPatterns reports whether a repository matches one of the patterns and none of the exclusions.
// Subscriptions and publishing use this rule.
func MatchPatterns(patterns, exclude []string, repository string) bool {
	match := func(p string) bool { return p == everything || doublestar.MatchUnvalidated(p, repository) }
	return slices.ContainsFunc(patterns, match) && !slices.ContainsFunc(exclude, match)
}

// Union returns the union of scopes in canonical form, so that equal sets of subscriptions give equal results.
// In that form, patterns and subscriptions are sorted and unique. A subscription is omitted if it selects
// nothing, or if another subscription selects all repositories and keeps at least as many tags.
func Union(scopes ...*catalogv1.Scope) *catalogv1.Scope {
	var subs []*catalogv1.Subscription
	for _, scope := range scopes {
		for _, s := range scope.GetAnyOf() {
			if c := canonicalSubscription(s); c != nil {
				subs = append(subs, c)
			}
		}
	}

	slices.SortFunc(subs, compareSubscriptions)
	subs = slices.CompactFunc(subs, func(a, b *catalogv1.Subscription) bool {
		return compareSubscriptions(a, b) == 0
	})

	out := &catalogv1.Scope{}
	for i, s := range subs {
		if !isAbsorbedByOther(subs, i) {
			out.AnyOf = append(out.AnyOf, s)
		}
	}
	return out
}

// isAbsorbedByOther reports whether another subscription in the list makes subs[i] redundant.
func isAbsorbedByOther(subs []*catalogv1.Subscription, i int) bool {
	for j, other := range subs {
		if j != i && absorbs(other, subs[i]) {
			return true
		}
	}
	return false
}

// canonicalSubscription returns a copy of s with sorted and unique patterns, and without a filter of tags. It
// returns nil if s selects nothing.
func canonicalSubscription(s *catalogv1.Subscription) *catalogv1.Subscription {
	c := &catalogv1.Subscription{
		Repositories: sortedOnce(s.GetRepositories()),
		Exclude:      sortedOnce(s.GetExclude()),
		Keep:         s.GetKeep(),
	}
	if len(c.Repositories) == 0 || slices.Contains(c.Exclude, everything) {
		return nil
	}
	if slices.Contains(c.Repositories, everything) {
		c.Repositories = []string{everything}
	}
	return c
}

// sortedOnce returns a sorted copy of a list, without duplicates.
func sortedOnce(list []string) []string { return slices.Compact(slices.Sorted(slices.Values(list))) }

func compareSubscriptions(a, b *catalogv1.Subscription) int {
	if c := slices.Compare(a.Repositories, b.Repositories); c != 0 {
		return c
	}
	if c := slices.Compare(a.Exclude, b.Exclude); c != 0 {
		return c
	}
	return cmp.Compare(a.Keep, b.Keep)
}

// absorbs reports whether the subscription wide makes s redundant: wide selects every repository, and keeps at
// least as many tags of each as s does. Both must be in canonical form.
func absorbs(wide, s *catalogv1.Subscription) bool {
	return wide.Repositories[0] == everything && len(wide.Exclude) == 0 && keepsAsManyTags(wide, s)
}

// keepsAsManyTags reports whether the subscription a keeps at least as many tags of each repository as b. A Keep of 0
// means all tags.
func keepsAsManyTags(a, b *catalogv1.Subscription) bool {
	if a.Keep == 0 {
		return true
	}
	return b.Keep != 0 && b.Keep <= a.Keep
}

// ScopeHash returns the scope hash for the position of a group with the given demand. parentHash is the scope
// hash in its parent's position, which is empty if the parent is headquarters. parentDemand is the demand from
// which that hash was computed, or nil if it is not known.
func ScopeHash(parentHash string, parentDemand, demand *catalogv1.Scope) string {
	// This is the usual case, since a parent's demand includes those of the groups below it. The hash then depends
	// only on the demand, so the group can move to a parent further up without a resync.
	if parentHasAllOf(demand, parentHash, parentDemand) {
		return scopeHash(noParentHash, demand)
	}

	// The group may get only a part of its demand. So its hash must change whenever a scope on the path to
	// headquarters changes.
	return scopeHash(parentHash, demand)
}

// parentHasAllOf reports whether a parent is known to have all records of a demand. The other arguments are as for
// ScopeHash.
func parentHasAllOf(demand *catalogv1.Scope, parentHash string, parentDemand *catalogv1.Scope) bool {
	if parentHash == "" {
		return true // The parent is headquarters.
	}
	if parentDemand == nil {
		return false // The parent's scope is not known.
	}
	if parentHash != scopeHash(noParentHash, parentDemand) {
		return false // The parent itself may get only a part of its demand.
	}
	return covers(parentDemand, demand)
}

// Covers reports whether outer selects everything that inner selects. It only compares their patterns, so it
// can miss a case: true is always right, but false may be wrong.
func Covers(outer, inner *catalogv1.Scope) bool { return covers(outer, inner) }

func covers(outer, inner *catalogv1.Scope) bool {
	// Usually outer has the subscriptions of inner literally.
	outerSubs := Union(outer).AnyOf
	var remaining []*catalogv1.Subscription
	for _, s := range Union(inner).AnyOf {
		includesIt := func(o *catalogv1.Subscription) bool { return compareSubscriptions(o, s) == 0 || absorbs(o, s) }
		if !slices.ContainsFunc(outerSubs, includesIt) {
			remaining = append(remaining, s)
		}
	}
	if len(remaining) == 0 {
		return true
	}

	// outer may have merged the remaining subscriptions with others (see Combine), so compare single patterns.
	patterns := newCoverage(outerSubs)
	for _, s := range remaining {
		for _, p := range s.Repositories {
			if !patterns.covers(p, s) {
				return false
			}
		}
	}
	return true
}

// noParentHash makes scopeHash return a hash that depends on the demand alone.
const noParentHash = ""

// scopeHash hashes the canonical form of a demand together with a parent's scope hash, or with noParentHash.
func scopeHash(parentHash string, demand *catalogv1.Scope) string {
	e := encoder{}
	e.text("fanout scope")
	e.text(parentHash)

	subs := Union(demand).AnyOf
	e.number(uint64(len(subs)))
	for _, s := range subs {
		for _, list := range [][]string{s.Repositories, s.Exclude} {
			e.number(uint64(len(list)))
			for _, p := range list {
				e.text(p)
			}
		}
		e.number(uint64(s.Keep))
	}

	sum := sha256.Sum256(e.Bytes())
	return hex.EncodeToString(sum[:])
}
