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

// rule is one pattern of a policy. The first rule that matches a repository applies.
type rule struct {
	pattern      string
	alternatives []string
	prefix       string            // of all names that it matches
	policy       *catalogv1.Policy // nil: the default
}

func rulesOf(policies []*catalogv1.Policy) (rules []rule) {
	for _, p := range policies {
		for _, text := range p.GetRepositories() {
			if pattern.Repositories.Check(text) != nil { // an earlier release has stored it, and it matches nothing
				continue
			}
			rules = append(rules, ruleOf(text, p))
		}
	}
	return rules
}

func ruleOf(text string, p *catalogv1.Policy) rule {
	literal := text[:strings.IndexAny(text+"*", `*?[{\`)]
	return rule{text, pattern.Alternatives(text), strings.TrimSuffix(literal, "/"), p} // a/** also matches a
}

// maxComparisons bounds the pairs of patterns that are compared in full. Each takes some microseconds.
const maxComparisons = 100_000

// comparisons counts those pairs.
type comparisons int

// overlap reports whether a repository can match both rules. After maxComparisons it finds only the obvious cases.
func (n *comparisons) overlap(a, b rule) bool {
	if a.pattern == b.pattern || a.pattern == pattern.Everything || b.pattern == pattern.Everything {
		return true
	}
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

// ofPolicies compares patterns, so it also covers repositories that nobody has pushed yet. If it can't tell whether
// any repository passes from an old rule to a weaker new one, it warns.
func (l *losses) ofPolicies(before, after []*catalogv1.Policy) {
	if slices.Equal(before, after) {
		return
	}
	old := rulesOf(before)
	next := append(rulesOf(after), ruleOf(pattern.Everything, nil))
	var n comparisons
	for i, was := range old {
		var taken []string // patterns whose repositories don't pass from was to the next rule
		for _, earlier := range old[:i] {
			if n.overlap(was, earlier) {
				taken = append(taken, earlier.pattern)
			}
		}
		for _, is := range next {
			if !n.overlap(was, is) {
				continue
			}
			lost := policyLosses(was.policy, is.policy)
			if len(lost) > 0 && !covers(taken, was.pattern) && !covers(taken, is.pattern) {
				for _, loss := range lost {
					l.add("%s %s", n.describeShared(was, is, taken), loss)
				}
			}
			if is.pattern == was.pattern {
				break
			}
			taken = append(taken, is.pattern)
		}
	}
	if n > maxComparisons {
		l.add("the policies have too many patterns that begin alike to compare them all; more protections may be gone")
	}
}

// describeShared names the repositories that match two rules, and none of the patterns in taken.
func (n *comparisons) describeShared(was, is rule, taken []string) string {
	text := "the part of " + was.pattern + " that matches " + is.pattern
	if covers([]string{is.pattern}, was.pattern) {
		text = was.pattern
	} else if covers([]string{was.pattern}, is.pattern) {
		text = is.pattern
	}
	except := slices.DeleteFunc(slices.Clone(taken), func(p string) bool { return !n.overlap(is, ruleOf(p, nil)) })
	if len(except) == 0 {
		return text
	}
	slices.Sort(except)
	return text + " (except " + phrase.List(slices.Compact(except), maxNamed) + ")"
}

// policyLosses says what a repository loses when another policy applies to it. is may be nil.
func policyLosses(was, is *catalogv1.Policy) (lost []string) {
	unstaged := was.GetDelivery() == catalog.DeliveryStaged && is.GetDelivery() != catalog.DeliveryStaged
	unapproved := was.GetApproval() != "" && is.GetApproval() == ""
	switch {
	case unapproved && unstaged:
		lost = append(lost, "no longer needs an approval; the next push goes live")
	case unapproved:
		lost = append(lost, "no longer needs an approval; the next promotion can go live without one")
	case unstaged:
		lost = append(lost, "no longer waits for a promotion; the next push goes live")
	}
	if was.GetPlan() != "" && is.GetPlan() == "" {
		lost = append(lost, "no longer has the plan "+was.GetPlan()+"; a promotion without --plan reaches all groups at once")
	}
	if was.GetRolledBack() != "" && is.GetRolledBack() == "" {
		lost = append(lost, "no longer refuses an image that was rolled back")
	}
	// A freeze protects a group from releases, and maxFreeze protects a fix from freezes.
	switch old, next := was.GetMaxFreeze().AsDuration(), is.GetMaxFreeze().AsDuration(); {
	case old == next:
	case next == 0, old > 0 && next > old:
		lost = append(lost, fmt.Sprintf("no longer passes a freeze after %s; a freeze can delay a fix for longer", durationText(old)))
	default:
		lost = append(lost, fmt.Sprintf("no longer waits for a freeze that lasts more than %s", durationText(next)))
	}
	return lost
}

// covers reports whether some patterns together match all repositories of another one.
func covers(patterns []string, other string) bool {
	if slices.Contains(patterns, other) || slices.Contains(patterns, pattern.Everything) {
		return true
	}
	var list pattern.List
	for _, p := range patterns {
		list.Add(p, 0)
	}
	return list.Hiders(other) != nil
}

// uncovered returns the patterns that some others do not cover.
func uncovered(patterns, others []string) []string {
	return slices.DeleteFunc(slices.Clone(patterns), func(p string) bool { return covers(others, p) })
}
