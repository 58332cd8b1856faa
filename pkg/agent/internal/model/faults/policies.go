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

// maxNamesInFault limits the number of policies or patterns that the text of a fault names.
const maxNamesInFault = 5

// Policies is an ordered list of policies together with its faults. For each repository, the first policy with
// a matching pattern applies. Policies is immutable.
//
// A pattern can fail to apply in two ways. It is invalid if no repository can match it. It is hidden if
// earlier policies match all of its repositories, as "shop/**" hides a later "shop/pay". In both cases a
// protection that the author meant may be missing, so FaultStoppingPush and FaultStoppingPromotion make the affected
// repositories wait.
type Policies struct {
	list   []*catalogv1.Policy
	faults []policyFault
}

// policyFault describes patterns of a policy that never apply.
type policyFault struct {
	// policyIndex is the position of the policy in the list.
	policyIndex int
	// intendedPatterns match the repositories that the author probably meant.
	intendedPatterns []string
	// hidden is true if the patterns are valid, but earlier policies match all their repositories. It is false if
	// a pattern is invalid, so that no repository can match it.
	hidden bool
	text   string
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
					intendedPatterns: pattern.Repositories.GuessIntended(text),
					text:             fmt.Sprintf("policy %s: %v", p.GetName(), err),
				})
			} else {
				valid = append(valid, text)
			}
		}

		ps.addHiddenFault(i, valid, &earlier)
		for _, text := range valid {
			earlier.Add(text, i)
		}
	}
	return ps
}

// addHiddenFault adds a fault if earlier policies hide patterns of the policy at index. patterns are the valid
// patterns of the policy, and earlier has the patterns of the policies before it.
//
// It is a fault if all patterns are hidden, or if a pattern is hidden by a policy that is less strict. An earlier
// policy that only makes an exception for some repositories of a pattern is not a fault.
func (ps *Policies) addHiddenFault(index int, patterns []string, earlier *pattern.List) {
	policy := ps.list[index]
	isLessStrict := func(other int) bool { return isStricter(policy, ps.list[other]) }
	hidden, areAllHidden := findHidden(patterns, earlier)

	var faultyPatterns []string
	var hiders []int
	for _, h := range hidden {
		if areAllHidden || slices.ContainsFunc(h.hiders, isLessStrict) {
			faultyPatterns = append(faultyPatterns, h.text)
			hiders = append(hiders, h.hiders...)
		}
	}
	if len(faultyPatterns) == 0 {
		return
	}

	hidersText, firstHider := ps.describeHiders(hiders)
	ps.faults = append(ps.faults, policyFault{
		policyIndex:      index,
		intendedPatterns: faultyPatterns,
		hidden:           true,
		text: fmt.Sprintf(
			"policy %s never applies to %s, because %s all these repositories; put all policies into one file, with %[1]s "+
				"before %[4]s, and run fanoutctl apply -f FILE",
			policy.GetName(), listFirstNames(faultyPatterns), hidersText, firstHider),
	})
}

// hiddenPattern is a pattern whose repositories are all matched by earlier policies.
type hiddenPattern struct {
	text   string
	hiders []int // the indexes of those policies
}

// findHidden returns the patterns that the earlier ones hide, and reports whether that is all of them. Each
// alternative counts as a pattern of its own, so "a/{b,c}" is checked as "a/b" and "a/c".
func findHidden(patterns []string, earlier *pattern.List) (hidden []hiddenPattern, areAllHidden bool) {
	areAllHidden = true
	for _, text := range patterns {
		for _, alternative := range pattern.Alternatives(text) {
			if hiders := earlier.Hiders(alternative); hiders != nil {
				hidden = append(hidden, hiddenPattern{text: alternative, hiders: hiders})
			} else {
				areAllHidden = false
			}
		}
	}
	return hidden, areAllHidden
}

// describeHiders returns a phrase about the policies that hide a pattern, and the name of the first of them.
// It sorts and compacts their indexes in place. There must be at least one.
func (ps *Policies) describeHiders(indexes []int) (text, firstName string) {
	slices.Sort(indexes)
	var names []string
	for _, i := range slices.Compact(indexes) {
		names = append(names, ps.list[i].GetName())
	}

	if len(names) > 1 {
		return "policies " + listFirstNames(names) + " come first and match", names[0]
	}
	return "policy " + names[0] + " comes first and matches", names[0]
}

// listFirstNames joins the first few names, and counts the rest.
func listFirstNames(names []string) string { return phrase.List(names, maxNamesInFault) }

// isStricter reports whether the policy p forbids something that other allows. other may be nil.
func isStricter(p, other *catalogv1.Policy) bool {
	return restrictsPushesMore(p, other) || restrictsPromotionsMore(p, other) || restrictsFreezesMore(p, other)
}

// restrictsPushesMore reports whether p stages pushes or requires a verifier, and other does not. other may be nil.
func restrictsPushesMore(p, other *catalogv1.Policy) bool {
	addsStaging := p.GetDelivery() == catalog.DeliveryStaged && other.GetDelivery() != catalog.DeliveryStaged
	return addsStaging || addsVerifier(p, other)
}

// addsVerifier reports whether p requires a verifier that other does not require. other may be nil.
func addsVerifier(p, other *catalogv1.Policy) bool {
	return slices.ContainsFunc(p.GetRequire(), func(name string) bool { return !slices.Contains(other.GetRequire(), name) })
}

// restrictsPromotionsMore reports whether p has a rule for promotions that other lacks. other may be nil.
func restrictsPromotionsMore(p, other *catalogv1.Policy) bool {
	addsRule := func(rule, otherRule string) bool { return rule != "" && otherRule == "" }
	return addsRule(p.GetApproval(), other.GetApproval()) ||
		addsRule(p.GetRolledBack(), other.GetRolledBack()) ||
		addsRule(p.GetPlan(), other.GetPlan()) ||
		addsVerifier(p, other)
}

// restrictsFreezesMore reports whether p allows only shorter freezes than other. other may be nil.
func restrictsFreezesMore(p, other *catalogv1.Policy) bool {
	limit := p.GetMaxFreeze().AsDuration()
	if limit <= 0 {
		return false
	}
	otherLimit := other.GetMaxFreeze().AsDuration()
	return otherLimit == 0 || limit < otherLimit
}

// IsFor reports whether ps was made from a list of policies that is equal to list. It returns false if ps is
// nil.
func (ps *Policies) IsFor(list []*catalogv1.Policy) bool {
	isEqual := func(a, b *catalogv1.Policy) bool { return a == b || proto.Equal(a, b) }
	return ps != nil && slices.EqualFunc(ps.list, list, isEqual)
}

// Faults returns the texts of all faults.
func (ps *Policies) Faults() (out []string) {
	for _, f := range ps.faults {
		out = append(out, f.text)
	}
	return out
}

// CausedBy returns the faults for which a change of the policies is refused. The change leads from before to ps,
// and applied are the policies that it adds or replaces.
//
// The result has all faults of the applied policies, and the new faults of the other policies.
// Faults that other policies had before do not count, so that they can be corrected one at a time. If applied
// is empty, no fault counts.
func (ps *Policies) CausedBy(applied []*catalogv1.Policy, before *Policies) (out []string) {
	if len(applied) == 0 {
		return nil
	}

	for _, f := range ps.faults {
		policy := ps.list[f.policyIndex]
		isNew := !before.hasFault(policy.GetName(), f)
		if isNew || slices.Contains(applied, policy) {
			out = append(out, f.text)
		}
	}
	return out
}

// hasFault reports whether the policy with the given name has a fault of the same kind as f that includes all
// patterns of f. f may belong to another list of policies.
func (ps *Policies) hasFault(name string, f policyFault) bool {
	return slices.ContainsFunc(ps.faults, func(own policyFault) bool {
		if ps.list[own.policyIndex].GetName() != name || own.hidden != f.hidden {
			return false
		}
		for _, p := range f.intendedPatterns {
			if !slices.Contains(own.intendedPatterns, p) {
				return false
			}
		}
		return true
	})
}

// FaultStoppingPush returns the fault that makes a push to a repository wait, or "" if there is none. A push waits if
// a faulty policy was probably meant to stage it, or to require a verifier.
func (ps *Policies) FaultStoppingPush(repository string) string {
	return ps.blockingFault(repository, restrictsPushesMore)
}

// FaultStoppingPromotion is like FaultStoppingPush, but for a promotion that a faulty policy was probably
// meant to restrict.
func (ps *Policies) FaultStoppingPromotion(repository string) string {
	return ps.blockingFault(repository, restrictsPromotionsMore)
}

// blockingFault returns the text of the first fault that makes a repository wait, or "" if there is none. A
// fault does so if its policy was probably meant for the repository, and is stricter than the effective
// policy, which applies now. restrictsMore compares the two policies.
func (ps *Policies) blockingFault(repository string, restrictsMore func(p, other *catalogv1.Policy) bool) string {
	for _, f := range ps.faults {
		if !catalog.MatchPatterns(f.intendedPatterns, nil /* exclude */, repository) {
			continue
		}

		effective, effectiveIndex := ps.effectiveFor(repository)

		// An effective policy that comes before the policy with the invalid pattern would still win once that
		// pattern is corrected. So it is an intended exception, and the repository need not wait. A hidden
		// pattern has no such exception, because the earlier policy is what causes its fault.
		if !f.hidden && effectiveIndex < f.policyIndex {
			continue
		}
		if restrictsMore(ps.list[f.policyIndex], effective) {
			return f.text
		}
	}
	return ""
}

// effectiveFor returns the policy that applies to a repository now, and its index. If none applies, it returns nil
// and the length of the list.
func (ps *Policies) effectiveFor(repository string) (_ *catalogv1.Policy, index int) {
	for i, p := range ps.list {
		if catalog.MatchPatterns(p.GetRepositories(), nil /* exclude */, repository) {
			return p, i
		}
	}
	return nil, len(ps.list)
}
