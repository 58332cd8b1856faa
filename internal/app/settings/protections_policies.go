package settings

import (
	"fmt"
	"slices"
	"strings"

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

// comparisonCounter compares patterns, and counts the pairs that it has compared in full, to limit the work.
type comparisonCounter int

// findsOverlap reports whether a repository can match both rules. Once the counter exceeds maxComparisons, it only
// finds the obvious cases: equal patterns, and the pattern that matches everything.
func (n *comparisonCounter) findsOverlap(a, b policyRule) bool {
	if a.pattern == b.pattern || a.pattern == pattern.Everything || b.pattern == pattern.Everything {
		return true
	}
	// Two patterns can only match the same name if the prefix of one begins with the prefix of the other.
	if !strings.HasPrefix(a.prefix, b.prefix) && !strings.HasPrefix(b.prefix, a.prefix) {
		return false
	}

	for _, x := range a.alternatives {
		for _, y := range b.alternatives {
			*n++
			if *n > maxComparisons {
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
// It compares patterns, so it also covers repositories that nobody has pushed yet. For each old rule, it goes
// through the new rules that overlap with it, since these take over its repositories. If it can't decide
// whether any repository passes from an old rule to a weaker new one, it warns.
func (l *lossReport) comparePolicies(before, after []*catalogv1.Policy) {
	// This shortcut compares pointers, so it only applies if both lists share their policies.
	if slices.Equal(before, after) {
		return
	}

	oldRules := rulesOf(before)
	// The last new rule has no policy, and takes the repositories that no policy matches.
	newRules := append(rulesOf(after), ruleOf(pattern.Everything, nil /* policy */))
	var counter comparisonCounter
	for i, oldRule := range oldRules {
		// excluded has the patterns whose repositories can't pass from oldRule to newRule. It starts with the
		// earlier old rules, whose repositories never belonged to oldRule. The loop then adds each new rule,
		// since that rule takes its repositories before the later new rules can.
		var excluded []string
		for _, earlier := range oldRules[:i] {
			if counter.findsOverlap(oldRule, earlier) {
				excluded = append(excluded, earlier.pattern)
			}
		}

		for _, newRule := range newRules {
			if !counter.findsOverlap(oldRule, newRule) {
				continue
			}

			lost := policyLosses(oldRule.policy, newRule.policy)

			// Report the losses, unless excluded leaves no repository that could pass between the two rules.
			if len(lost) > 0 && !covers(excluded, oldRule.pattern) && !covers(excluded, newRule.pattern) {
				for _, loss := range lost {
					l.add("%s %s", counter.describeShared(oldRule, newRule, excluded), loss)
				}
			}

			if newRule.pattern == oldRule.pattern {
				break // newRule takes all remaining repositories of oldRule
			}
			excluded = append(excluded, newRule.pattern)
		}
	}

	if counter > maxComparisons {
		l.add("the policies have too many patterns that begin alike to compare them all; more protections may be gone")
	}
}

// describeShared names the repositories that match both rules, and none of the patterns in excluded.
func (n *comparisonCounter) describeShared(oldRule, newRule policyRule, excluded []string) string {
	text := describeIntersection(oldRule.pattern, newRule.pattern)

	isIrrelevant := func(p string) bool { return !n.findsOverlap(newRule, ruleOf(p, nil /* policy */)) }
	except := slices.DeleteFunc(slices.Clone(excluded), isIrrelevant)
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

	if oldPolicy.GetPlan() != "" && newPolicy.GetPlan() == "" {
		lost = append(lost, "no longer has the plan "+oldPolicy.GetPlan()+"; a promotion without --plan reaches all groups at once")
	}
	if oldPolicy.GetRolledBack() != "" && newPolicy.GetRolledBack() == "" {
		lost = append(lost, "no longer refuses an image that was rolled back")
	}

	// maxFreeze is how long a freeze may delay these repositories, and 0 means no limit. A freeze protects a
	// group from releases, and maxFreeze protects a fix from freezes. So a change in either direction removes
	// a protection.
	oldMaxFreeze := oldPolicy.GetMaxFreeze().AsDuration()
	newMaxFreeze := newPolicy.GetMaxFreeze().AsDuration()
	losesLimit := newMaxFreeze == 0
	raisesLimit := oldMaxFreeze > 0 && newMaxFreeze > oldMaxFreeze
	switch {
	case oldMaxFreeze == newMaxFreeze:
	case losesLimit, raisesLimit:
		lost = append(lost, fmt.Sprintf("no longer passes a freeze after %s; a freeze can delay a fix for longer", durationText(oldMaxFreeze)))
	default:
		lost = append(lost, fmt.Sprintf("no longer waits for a freeze that lasts more than %s", durationText(newMaxFreeze)))
	}
	return lost
}

// covers reports whether patterns together match all repositories that the pattern other matches. It returns
// false if the patterns are too complex to decide that.
func covers(patterns []string, other string) bool {
	if slices.Contains(patterns, other) || slices.Contains(patterns, pattern.Everything) {
		return true
	}

	// Hiders returns the owners of the patterns that cover other, or nil if it finds no such patterns. Who the
	// owners are does not matter here.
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
