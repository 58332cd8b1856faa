package catalog

import (
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// ApprovalRequired is the value of Policy.approval that requires a person's approval before any group below
// headquarters gets a release.
const ApprovalRequired = "required"

// refuseUnapproved refuses a rollout that would bypass a required approval. That is the case if a policy requires
// an approval for one of the rollout's images, and a wave reaches below headquarters before any approval gate.
func (m *Machine) refuseUnapproved(rollout *catalogv1.Rollout) *Refusal {
	wave := firstUnapprovedWave(rollout.Plan)
	if wave == nil {
		return nil
	}

	plan := "the plan"
	if rollout.Plan.Name != "" {
		plan += " " + rollout.Plan.Name
	}
	for _, item := range rollout.Items {
		if p := m.policyFor(item.Repository); p.GetApproval() == ApprovalRequired {
			return refuse(ErrInvalid, "%s: the policy %s requires an approval, and %s has none before wave %s: "+
				"add gates: {before: [approval: {}]} to that wave, or use another plan", itemRef(item), p.Name, plan, quote(wave.Name))
		}
	}
	return nil
}

// firstUnapprovedWave returns the first wave that releases to groups below headquarters although no approval
// gate comes before it. It returns nil if there is no such wave. A wave for headquarters alone needs no
// approval, since headquarters serves a push at once anyway.
func firstUnapprovedWave(p *catalogv1.Plan) *catalogv1.Wave {
	// Before and After are the gates before and after a wave.
	for _, w := range p.GetWaves() {
		if slices.ContainsFunc(w.Before, isApproval) {
			return nil
		}
		if mayReleaseBelowHeadquarters(w) {
			return w
		}
		if slices.ContainsFunc(w.After, isApproval) {
			return nil
		}
	}
	return nil
}

// mayReleaseBelowHeadquarters reports whether a wave names a group below headquarters, or has a pattern or
// labels that could select one.
func mayReleaseBelowHeadquarters(w *catalogv1.Wave) bool {
	// The path of a group below headquarters contains a slash, and a pattern with a wildcard may match such a path.
	hasSlashOrWildcard := func(path string) bool { return strings.ContainsAny(path, "/*?[{") }
	return slices.ContainsFunc(w.Groups, hasSlashOrWildcard) ||
		slices.ContainsFunc(w.Patterns, hasSlashOrWildcard) ||
		len(w.MatchLabels) > 0
}

func isApproval(g *catalogv1.Gate) bool { return g.GetApproval() != nil }

// Withholds returns the policy that keeps a release from the groups that join the fabric later, or nil if no
// policy does. p is the plan of the release, and items are its images.
//
// A plan that names only headquarters needs no approval. But while no other group exists, such a plan counts as
// a plan for all groups. Groups that join later would then get an unapproved release. To prevent that, Withholds
// returns a policy if all of these are true:
//   - All waves name only headquarters.
//   - No wave has an approval gate before it.
//   - That policy applies to one of the items, and requires an approval.
//
// Other plans need no such check, since refuseUnapproved refuses them if they lack a required approval.
func (s *Snapshot) Withholds(p *catalogv1.Plan, items []*catalogv1.RolloutItem) *catalogv1.Policy {
	return s.withholds(p, items)
}

// withholds implements Snapshot.Withholds. It is a method of state, so that the Machine can call it too.
func (s *state) withholds(p *catalogv1.Plan, items []*catalogv1.RolloutItem) *catalogv1.Policy {
	for _, w := range p.GetWaves() {
		if !isOnlyForHeadquarters(w) || slices.ContainsFunc(w.GetBefore(), isApproval) {
			return nil
		}
	}

	for _, it := range items {
		if policy := s.policyFor(it.GetRepository()); policy.GetApproval() == ApprovalRequired {
			return policy
		}
	}
	return nil
}

// isOnlyForHeadquarters reports whether a wave names headquarters, and can't select any other group.
func isOnlyForHeadquarters(w *catalogv1.Wave) bool {
	if len(w.GetGroups()) != 1 || len(w.GetMatchLabels()) > 0 {
		return false
	}

	group := w.GetGroups()[0]
	for _, pattern := range w.GetPatterns() {
		if pattern != group {
			return false
		}
	}

	// Headquarters is the only group without a parent.
	return grouppath.Parent(group) == ""
}
