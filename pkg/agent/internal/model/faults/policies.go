package faults

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Policies is a list of policies with its faults. It does not change.
type Policies struct {
	list   []*catalogv1.Policy
	faults []policyFault
}

// policyFault is a part of a policy that never applies.
type policyFault struct {
	policyIndex      int      // index in the list
	intendedPatterns []string // patterns of the repositories that it was probably meant for
	hidden           bool     // earlier policies take them; otherwise no repository can match
	text             string
}

// OfPolicies finds the faults in a list of policies: invalid patterns, and patterns that earlier policies
// hide.
func OfPolicies(list []*catalogv1.Policy) *Policies {
	ps := &Policies{list: list}
	var earlier pattern.List
	for i, p := range list {
		var valid []string
		for _, text := range p.GetRepositories() {
			if err := pattern.Repositories.Check(text); err != nil {
				ps.faults = append(ps.faults, policyFault{
					policyIndex:      i,
					intendedPatterns: pattern.Repositories.Meant(text),
					text:             fmt.Sprintf("policy %s: %v", p.GetName(), err),
				})
			} else {
				valid = append(valid, text)
			}
		}

		ps.findHidden(i, valid, &earlier)
		for _, text := range valid {
			earlier.Add(text, i)
		}
	}
	return ps
}

// findHidden adds a fault if earlier policies take all repositories of a policy, or if they take all of one of its
// patterns and guard them less. An exception before a wider policy is no fault.
func (ps *Policies) findHidden(index int, patterns []string, earlier *pattern.List) {
	policy := ps.list[index]
	var hidden, weakened []string
	var hiddenBy, weakenedBy []int
	allHidden := true
	for _, text := range patterns {
		for _, alternative := range pattern.Alternatives(text) {
			owners := earlier.Hiders(alternative)
			allHidden = allHidden && owners != nil
			if owners != nil {
				hidden = append(hidden, alternative)
				hiddenBy = append(hiddenBy, owners...)
			}
			if slices.ContainsFunc(owners, func(j int) bool { return isStricter(policy, ps.list[j]) }) {
				weakened = append(weakened, alternative)
				weakenedBy = append(weakenedBy, owners...)
			}
		}
	}
	if !allHidden {
		hidden = weakened
		hiddenBy = weakenedBy
	}

	if len(hidden) == 0 {
		return
	}

	slices.Sort(hiddenBy)
	var names []string
	for _, j := range slices.Compact(hiddenBy) {
		names = append(names, ps.list[j].GetName())
	}
	hiders := "policy " + names[0] + " comes first and matches"
	if len(names) > 1 {
		hiders = "policies " + listFirstNames(names) + " come first and match"
	}

	ps.faults = append(ps.faults, policyFault{
		policyIndex:      index,
		intendedPatterns: hidden,
		hidden:           true,
		text: fmt.Sprintf(
			"policy %s never applies to %s, because %s all these repositories; put all policies into one file, with %[1]s "+
				"before %[4]s, and run fanoutctl apply -f FILE", policy.GetName(), listFirstNames(hidden), hiders, names[0]),
	})
}

// listFirstNames lists the first names.
func listFirstNames(names []string) string { return phrase.List(names, 5) }

// isStricter reports whether a policy stops something that another one allows. other may be nil.
func isStricter(p, other *catalogv1.Policy) bool {
	limit := p.GetMaxFreeze().AsDuration()
	otherLimit := other.GetMaxFreeze().AsDuration()
	return restrictsPushesMore(p, other) || restrictsPromotionsMore(p, other) || limit > 0 && (otherLimit == 0 || limit < otherLimit)
}

func restrictsPushesMore(p, other *catalogv1.Policy) bool {
	return p.GetDelivery() == catalog.DeliveryStaged && other.GetDelivery() != catalog.DeliveryStaged
}

func restrictsPromotionsMore(p, other *catalogv1.Policy) bool {
	adds := func(rule, otherRule string) bool { return rule != "" && otherRule == "" }
	return adds(p.GetApproval(), other.GetApproval()) || adds(p.GetRolledBack(), other.GetRolledBack()) ||
		adds(p.GetPlan(), other.GetPlan())
}

// IsFor reports whether ps was made from a list of policies that is equal to list. It returns false if ps is
// nil.
func (ps *Policies) IsFor(list []*catalogv1.Policy) bool {
	return ps != nil && slices.EqualFunc(ps.list, list, func(a, b *catalogv1.Policy) bool { return a == b || proto.Equal(a, b) })
}

// Faults returns the texts of all faults.
func (ps *Policies) Faults() (out []string) {
	for _, f := range ps.faults {
		out = append(out, f.text)
	}
	return out
}

// CausedBy returns the faults for which a change is refused: those of the policies that it applies, and those that it
// causes in others. Faults that were there before do not count, so they can be corrected one at a time.
func (ps *Policies) CausedBy(applied []*catalogv1.Policy, before *Policies) (out []string) {
	for _, f := range ps.faults {
		name := ps.list[f.policyIndex].GetName()
		old := slices.ContainsFunc(before.faults, func(b policyFault) bool {
			return before.list[b.policyIndex].GetName() == name && b.hidden == f.hidden &&
				!slices.ContainsFunc(f.intendedPatterns, func(p string) bool { return !slices.Contains(b.intendedPatterns, p) })
		})
		if len(applied) > 0 && !old || slices.Contains(applied, ps.list[f.policyIndex]) {
			out = append(out, f.text)
		}
	}
	return out
}

// StopsPush returns the fault that makes a push to a repository wait, or "" if there is none. A push waits if
// it would reach all groups at once, although a faulty policy was probably meant to stage it.
func (ps *Policies) StopsPush(repository string) string {
	return ps.blockingFault(repository, restrictsPushesMore)
}

// StopsPromotion is like StopsPush, but for a promotion that a faulty policy was probably meant to restrict.
func (ps *Policies) StopsPromotion(repository string) string {
	return ps.blockingFault(repository, restrictsPromotionsMore)
}

// blockingFault returns the first fault of a policy that was probably meant for a repository, and that is
// stricter than the policy which applies to it now. restrictsMore compares the two policies. It returns "" if
// there is no such fault.
func (ps *Policies) blockingFault(repository string, restrictsMore func(p, other *catalogv1.Policy) bool) string {
	for _, f := range ps.faults {
		if !catalog.MatchPatterns(f.intendedPatterns, nil, repository) {
			continue
		}

		var applied *catalogv1.Policy
		first := slices.IndexFunc(ps.list, func(p *catalogv1.Policy) bool {
			return catalog.MatchPatterns(p.GetRepositories(), nil, repository)
		})
		if first >= 0 {
			applied = ps.list[first]
		}
		exception := !f.hidden && first >= 0 && first < f.policyIndex // it would also apply after the correction
		if !exception && restrictsMore(ps.list[f.policyIndex], applied) {
			return f.text
		}
	}
	return ""
}
