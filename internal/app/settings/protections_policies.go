package settings

import (
	"fmt"
	"slices"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// policyRule is one repository pattern of a policy. The first rule that matches a repository applies to it.
type policyRule struct {
	pattern      string
	alternatives []string          // the patterns that result from expanding lists such as {a,b}
	prefix       string            // a prefix of all names that the pattern matches
	policy       *catalogv1.Policy // it is nil for the default rule, which applies if no policy matches
}

// rulesOf returns one rule for each valid pattern of the policies, in order.
func rulesOf(policies []*catalogv1.Policy) (rules []policyRule) {
	for _, p := range policies {
		for _, text := range p.GetRepositories() {
			// An older version of fanout may have stored an invalid pattern, which matches nothing.
			if pattern.Repositories.Check(text) != nil {
				continue
			}
			rules = append(rules, ruleOf(text, p))
		}
	}
	return rules
}

// ruleOf returns the rule for the pattern text of the policy p.
func ruleOf(text string, p *catalogv1.Policy) policyRule {
	literal := text
	if firstWildcard := strings.IndexAny(text, `*?[{\`); firstWildcard >= 0 {
		literal = text[:firstWildcard]
	}
	return policyRule{
		pattern:      text,
		alternatives: pattern.Alternatives(text),
		prefix:       strings.TrimSuffix(literal, "/"), // a/** also matches a
		policy:       p,
	}
}

// maxComparisons is the maximum number of pairs of patterns that are compared in full. Each comparison takes
// some microseconds.
const maxComparisons = 100_000

// overlapFinder finds the rules that have repositories in common, with a limit on its work.
type overlapFinder struct {
	comparisons int // the number of pairs of patterns that needed a full comparison
}

// isExhausted reports whether the finder has skipped a comparison, and so may have missed an overlap.
func (f *overlapFinder) isExhausted() bool { return f.comparisons > maxComparisons }

// overlappingPatterns returns the patterns of those rules in others that overlap with r.
func (f *overlapFinder) overlappingPatterns(r policyRule, others []policyRule) (patterns []string) {
	for _, other := range others {
		if f.overlap(r, other) {
			patterns = append(patterns, other.pattern)
		}
	}
	return patterns
}

// overlap reports whether a repository can match both rules. Once the finder is exhausted, it only finds the
// obvious cases: equal patterns, and the pattern that matches everything.
func (f *overlapFinder) overlap(a, b policyRule) bool {
	if a.pattern == b.pattern || a.pattern == pattern.Everything || b.pattern == pattern.Everything {
		return true
	}
	// Two patterns can only match the same name if the prefix of one begins with the prefix of the other.
	if !strings.HasPrefix(a.prefix, b.prefix) && !strings.HasPrefix(b.prefix, a.prefix) {
		return false
	}

	for _, x := range a.alternatives {
		for _, y := range b.alternatives {
			f.comparisons++
			if f.isExhausted() {
				return false
			}
			if pattern.Overlap(x, y) {
				return true
			}
		}
	}
	return false
}

// comparePolicies reports the repositories that a weaker policy applies to after the change. For example, if
// shop/** was staged, and a new first policy without staging matches shop/web, it reports that shop/web no
// longer waits for a promotion.
//
// It compares patterns, so it also covers repositories that nobody has pushed yet. If it can't decide whether
// any repository passes from an old rule to a weaker new one, it warns.
func (l *lossReport) comparePolicies(before, after []*catalogv1.Policy) {
	// Merge reuses the stored policies that a request leaves alone, so equal pointers show that nothing changes.
	if slices.Equal(before, after) {
		return
	}

	oldRules := rulesOf(before)
	defaultRule := ruleOf(pattern.Everything, nil /* policy */)
	newRules := append(rulesOf(after), defaultRule)

	var finder overlapFinder
	for i, oldRule := range oldRules {
		// A repository that matches an earlier rule never belonged to oldRule.
		takenBefore := finder.overlappingPatterns(oldRule, oldRules[:i])
		l.compareRule(&finder, oldRule, takenBefore, newRules)
	}

	if finder.isExhausted() {
		l.add("the policies have too many patterns that begin alike to compare them all; more protections may be gone")
	}
}

// compareRule reports what the repositories of oldRule lose under the new rules that take them over. taken has the
// patterns of the repositories that match oldRule, but are already accounted for.
func (l *lossReport) compareRule(finder *overlapFinder, oldRule policyRule, taken []string, newRules []policyRule) {
	for _, newRule := range newRules {
		if !finder.overlap(oldRule, newRule) {
			continue
		}

		lost := policyLosses(oldRule.policy, newRule.policy)
		if len(lost) > 0 && mayShareRepositories(oldRule, newRule, taken) {
			for _, loss := range lost {
				l.add("%s %s", finder.describeShared(oldRule, newRule, taken), loss)
			}
		}

		if newRule.pattern == oldRule.pattern {
			return // newRule takes all remaining repositories of oldRule
		}
		taken = append(taken, newRule.pattern) // the later new rules can't get these repositories
	}
}

// mayShareRepositories reports whether two overlapping rules may have a repository in common that matches none of
// the patterns in taken.
func mayShareRepositories(a, b policyRule, taken []string) bool {
	return !covers(taken, a.pattern) && !covers(taken, b.pattern)
}

// describeShared names the repositories that match both rules, and none of the patterns in taken.
func (f *overlapFinder) describeShared(oldRule, newRule policyRule, taken []string) string {
	text := describeIntersection(oldRule.pattern, newRule.pattern)

	// Mention only the exceptions that matter for newRule.
	var except []string
	for _, p := range taken {
		if f.overlap(newRule, ruleOf(p, nil /* policy */)) {
			except = append(except, p)
		}
	}
	if len(except) == 0 {
		return text
	}
	slices.Sort(except)
	return text + " (except " + phrase.List(slices.Compact(except), maxNamed) + ")"
}

// describeIntersection names the repositories that match both patterns.
func describeIntersection(oldPattern, newPattern string) string {
	if covers([]string{newPattern}, oldPattern) {
		return oldPattern
	}
	if covers([]string{oldPattern}, newPattern) {
		return newPattern
	}
	return "the part of " + oldPattern + " that matches " + newPattern
}

// policyLosses describes the protections that a repository loses if newPolicy applies to it in place of
// oldPolicy. newPolicy is nil if no policy applies.
func policyLosses(oldPolicy, newPolicy *catalogv1.Policy) (lost []string) {
	losesStaging := oldPolicy.GetDelivery() == catalog.DeliveryStaged && newPolicy.GetDelivery() != catalog.DeliveryStaged
	losesApproval := oldPolicy.GetApproval() != "" && newPolicy.GetApproval() == ""
	switch {
	case losesApproval && losesStaging:
		lost = append(lost, "no longer needs an approval; the next push goes live")
	case losesApproval:
		lost = append(lost, "no longer needs an approval; the next promotion can go live without one")
	case losesStaging:
		lost = append(lost, "no longer waits for a promotion; the next push goes live")
	}

	for _, name := range missingFrom(oldPolicy.GetRequire(), newPolicy.GetRequire()) {
		lost = append(lost, "no longer requires the verifier "+name+"; the pushes that it has refused are published")
	}

	if oldPolicy.GetPlan() != "" && newPolicy.GetPlan() == "" {
		lost = append(lost, "no longer has the plan "+oldPolicy.GetPlan()+"; a promotion without --plan reaches all groups at once")
	}
	if oldPolicy.GetRolledBack() != "" && newPolicy.GetRolledBack() == "" {
		lost = append(lost, "no longer refuses an image that was rolled back")
	}

	oldMaxFreeze := oldPolicy.GetMaxFreeze().AsDuration()
	newMaxFreeze := newPolicy.GetMaxFreeze().AsDuration()
	if oldMaxFreeze != newMaxFreeze {
		lost = append(lost, maxFreezeLoss(oldMaxFreeze, newMaxFreeze))
	}
	return lost
}

// maxFreezeLoss describes a change of maxFreeze, which is how long a freeze may delay the repositories of a
// policy. 0 means no limit. A freeze protects a group from releases, and maxFreeze protects a fix from freezes. So
// a change in either direction removes a protection.
func maxFreezeLoss(before, after time.Duration) string {
	losesLimit := after == 0
	raisesLimit := before > 0 && after > before
	if losesLimit || raisesLimit {
		return fmt.Sprintf("no longer passes a freeze after %s; a freeze can delay a fix for longer", durationText(before))
	}
	return fmt.Sprintf("no longer waits for a freeze that lasts more than %s", durationText(after))
}

// covers reports whether patterns together match all repositories that the pattern other matches. It returns
// false if the patterns are too complex to decide that.
func covers(patterns []string, other string) bool {
	if slices.Contains(patterns, other) || slices.Contains(patterns, pattern.Everything) {
		return true
	}

	// A pattern.List tags each pattern with an owner. Hiders returns the owners of the patterns that together
	// cover other, or nil if there are none. Only that difference matters here, so all get the same owner.
	const anyOwner = 0
	var list pattern.List
	for _, p := range patterns {
		list.Add(p, anyOwner)
	}
	return list.Hiders(other) != nil
}

// uncovered returns those of patterns that are not covered by others, in the sense of covers.
func uncovered(patterns, others []string) []string {
	return slices.DeleteFunc(slices.Clone(patterns), func(p string) bool { return covers(others, p) })
}
