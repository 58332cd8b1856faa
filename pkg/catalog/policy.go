package catalog

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/verifier"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// These are the values of Policy.delivery.
const (
	// DeliveryCascade means that a push reaches all groups at once.
	DeliveryCascade = "cascade"
	// DeliveryStaged means that all sites get the content of a push, but its tag waits for a promotion.
	DeliveryStaged = "staged"
)

// maxPolicies is the maximum number of policies. Every publish may scan them all.
const maxPolicies = 256

// setPolicies replaces the policies. If set.Compare is true, the current policies must equal set.Expect. It changes
// no record, so a new policy affects a record only from the record's next change on.
func (m *Machine) setPolicies(set *catalogv1.SetPolicies) *Refusal {
	if !m.isHeadquarters {
		return refuse(ErrNotHeadquarters, "policies are kept at headquarters only")
	}
	if set.GetCompare() && !samePolicies(set.GetExpect(), m.policies) {
		return refuse(ErrConflict, "the policies are not those that were expected")
	}

	list := set.GetPolicies()
	if err := validatePolicies(list); err != nil {
		return err
	}

	// Older members would ignore the newer fields.
	hasRolloutRules := func(p *catalogv1.Policy) bool { return p.RolledBack != "" || p.Approval != "" }
	if m.level < feature.FlexibleRollouts && slices.ContainsFunc(list, hasRolloutRules) {
		return refuse(ErrInvalid, "rolledBack or approval in a policy: upgrade all members of headquarters first")
	}
	hasPlan := func(p *catalogv1.Policy) bool { return p.Plan != "" }
	if m.level < feature.PolicyPlans && slices.ContainsFunc(list, hasPlan) {
		return refuse(ErrInvalid, "plan in a policy: upgrade all members of headquarters first")
	}
	hasVerifiers := func(p *catalogv1.Policy) bool { return len(p.Require) > 0 }
	if m.level < feature.Verifiers && slices.ContainsFunc(list, hasVerifiers) {
		return refuse(ErrInvalid, "require in a policy: %s", m.levelAdvice(feature.Verifiers))
	}

	if samePolicies(list, m.policies) {
		return refuse(ErrUnchanged, "these policies are already active")
	}
	m.policies = copyPolicies(list)
	m.forgetFoundVerifiers()
	return nil
}

func samePolicies(a, b []*catalogv1.Policy) bool {
	return slices.EqualFunc(a, b, func(x, y *catalogv1.Policy) bool { return proto.Equal(x, y) })
}

func copyPolicies(list []*catalogv1.Policy) []*catalogv1.Policy {
	out := make([]*catalogv1.Policy, len(list))
	for i, p := range list {
		out[i] = proto.CloneOf(p)
	}
	return out
}

func validatePolicies(list []*catalogv1.Policy) *Refusal {
	if len(list) > maxPolicies {
		return refuse(ErrInvalid, "%d policies, at most %d", len(list), maxPolicies)
	}

	seen := map[string]bool{}
	patterns := 0
	for _, policy := range list {
		name := policy.GetName()
		if name == "" {
			return refuse(ErrInvalid, "a policy without a name")
		}
		if seen[name] {
			return refuse(ErrInvalid, "two policies have the name %s", quote(name))
		}
		seen[name] = true

		if err := validatePolicy(policy); err != nil {
			return err
		}
		patterns += len(policy.Repositories)
	}

	if patterns > maxPatterns {
		return refuse(ErrInvalid, "policies with %d patterns, at most %d", patterns, maxPatterns)
	}
	return nil
}

func validatePolicy(policy *catalogv1.Policy) *Refusal {
	name := quote(policy.Name)
	switch {
	case len(policy.Repositories) == 0:
		return refuse(ErrInvalid, "policy %s: no repositories: write ** for all", name)
	case policy.Delivery != DeliveryCascade && policy.Delivery != DeliveryStaged:
		return refuse(ErrInvalid, "policy %s: delivery %s: write %s or %s", name, quote(policy.Delivery),
			DeliveryCascade, DeliveryStaged)
	case policy.RolledBack != "" && policy.RolledBack != RolledBackRefuse:
		return refuse(ErrInvalid, "policy %s: rolled_back %s: write %s, or leave it out", name,
			quote(policy.RolledBack), RolledBackRefuse)
	case policy.Approval != "" && policy.Approval != ApprovalRequired:
		return refuse(ErrInvalid, "policy %s: approval %s: write %s, or leave it out", name, quote(policy.Approval),
			ApprovalRequired)
	case policy.Approval != "" && policy.Delivery != DeliveryStaged:
		return refuse(ErrInvalid, "policy %s: approval %s: a push reaches every group at once: write delivery %s",
			name, quote(policy.Approval), DeliveryStaged)
	}

	if err := verifier.CheckNames(policy.Require); err != nil {
		return refuse(ErrInvalid, "policy %s: require: %v", name, err)
	}
	if err := validateText(policy.Name, policy.Plan); err != nil {
		return err
	}
	if err := validatePatterns("policy "+name, policy.Repositories); err != nil {
		return err
	}
	return validateDuration("policy "+name+": max_freeze", policy.MaxFreeze, 0, maxWait)
}

// validateDuration checks that a duration is between minimum and maximum. A nil duration counts as zero.
func validateDuration(where string, d *durationpb.Duration, minimum, maximum time.Duration) *Refusal {
	if d != nil && !d.IsValid() {
		return refuse(ErrInvalid, "%s: %d s %d ns is not a valid duration", where, d.Seconds, d.Nanos)
	}
	if v := d.AsDuration(); v < minimum || v > maximum {
		return refuse(ErrInvalid, "%s: %v is not between %v and %v", where, v, minimum, maximum)
	}
	return nil
}

// Policies returns the policies in the order in which they are tried.
func (s *Snapshot) Policies() []*catalogv1.Policy { return s.policies }

// PolicyFor returns the first policy that matches a repository. It returns nil if none does, and
// DeliveryCascade applies then.
func (s *Snapshot) PolicyFor(repository string) *catalogv1.Policy { return s.policyFor(repository) }

func (s *state) policyFor(repository string) *catalogv1.Policy {
	for _, p := range s.policies {
		if MatchPatterns(p.Repositories, nil /* exclude */, repository) {
			return p
		}
	}
	return nil
}

// isStaged reports whether pushes to a repository reach only headquarters' own registries until they are
// promoted.
func (s *state) isStaged(repository string) bool {
	return s.policyFor(repository).GetDelivery() == DeliveryStaged
}

// stagesPush reports whether a push to a ref reaches only headquarters' own registries until it is promoted.
// It differs from isStaged only for signatures.
//
// From feature.FlexibleRollouts on, the tags of cosign's signatures are never staged. They go to all sites at once,
// like the content of a staged push. They release no image by themselves, and a cluster that verifies
// signatures needs them before the image.
func (m *Machine) stagesPush(ref Ref) bool {
	isSignature := SignedDigest(ref.Tag) != ""
	if isSignature && m.level >= feature.FlexibleRollouts {
		return false
	}
	return m.isStaged(ref.Repository)
}

// maxFreeze returns how long a freeze may keep the tags of a repository unchanged, or nil if there is no
// limit.
func (s *state) maxFreeze(repository string) *durationpb.Duration {
	if d := s.policyFor(repository).GetMaxFreeze(); d.AsDuration() > 0 {
		return d
	}
	return nil
}
