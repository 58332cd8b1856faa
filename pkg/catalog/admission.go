package catalog

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/sorted"
	"github.com/fanout-io/fanout/internal/verifier"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// This file keeps an image at headquarters until the verifiers of its policy have admitted it. DESIGN.md in
// pkg/agent/internal/replicate/admission describes the model.

const (
	// maxAdmissions is the number of admissions that headquarters keeps. The loss of an old one changes no record. It
	// only means that the verifier runs again if the image gets a further tag.
	maxAdmissions = 20_000
	// admissionsDroppedAtOnce is the number of the oldest admissions that are dropped when there are too many.
	admissionsDroppedAtOnce = 1000
)

// byAdmin is the verifier of an admission that an admin has given in place of all verifiers.
const byAdmin = ""

func newAdmissions() sorted.Set[*catalogv1.Admission] {
	return sorted.New(func(a, b *catalogv1.Admission) bool {
		return cmp.Or(cmp.Compare(a.Digest, b.Digest), cmp.Compare(a.Verifier, b.Verifier)) < 0
	})
}

// admit stores an admission.
func (m *Machine) admit(given *catalogv1.Admission) *Refusal {
	switch {
	case m.level < feature.Verifiers:
		return refuse(ErrInvalid, "admissions can't be stored yet: %s", m.levelAdvice(feature.Verifiers))
	case !m.isHeadquarters:
		return refuse(ErrNotHeadquarters, "admissions are kept at headquarters only")
	case !ValidDigest(given.GetDigest()):
		return refuse(ErrInvalid, "%s is not a digest", quote(given.GetDigest()))
	case given.Verifier != byAdmin && !verifier.IsValidName(given.Verifier):
		return refuse(ErrInvalid, "%s is not the name of a verifier", quote(given.Verifier))
	}
	if _, isStored := m.admissions.Get(given); isStored {
		return refuse(ErrUnchanged, "%s is admitted already", given.Digest)
	}

	if m.admissions.Len() >= maxAdmissions {
		m.dropOldestAdmissions()
	}
	m.admissions.Set(&catalogv1.Admission{Digest: given.Digest, Verifier: given.Verifier, At: m.now()})
	return nil
}

func (m *Machine) dropOldestAdmissions() {
	// The sort is stable, so all members drop the same admissions if their times are equal.
	all := m.admissions.Items()
	slices.SortStableFunc(all, func(a, b *catalogv1.Admission) int { return a.At.AsTime().Compare(b.At.AsTime()) })
	for _, admission := range all[:admissionsDroppedAtOnce] {
		m.admissions.Delete(admission)
	}
}

// IsAdmitted reports whether the named verifier has admitted an image, or an admin has done so in its place.
func (s *Snapshot) IsAdmitted(digest, verifierName string) bool {
	return s.isAdmitted(digest, verifierName)
}

func (s *state) isAdmitted(digest, verifierName string) bool {
	_, hasAdmission := s.admissions.Get(&catalogv1.Admission{Digest: digest, Verifier: verifierName})
	_, hasOverride := s.admissions.Get(&catalogv1.Admission{Digest: digest, Verifier: byAdmin})
	return hasAdmission || hasOverride
}

// missingVerdicts returns the verifiers that the policy of a repository requires, and that have not admitted an image.
func (s *state) missingVerdicts(repository, digest string) (missing []string) {
	for _, name := range s.policyFor(repository).GetRequire() {
		if !s.isAdmitted(digest, name) {
			missing = append(missing, name)
		}
	}
	return missing
}

// VerifiersToPublish returns the verifiers that must still admit the image of a publish, in the order of the policy.
func (s *Snapshot) VerifiersToPublish(publish *catalogv1.Publish) []string {
	return s.verifiersToPublish(publish)
}

func (s *state) verifiersToPublish(publish *catalogv1.Publish) []string {
	ref := Ref{publish.GetRepository(), publish.GetTag()}
	digest := publish.GetTarget().GetDigest()
	missing := s.missingVerdicts(ref.Repository, digest)
	if len(missing) == 0 {
		return nil
	}

	// A signature travels with the image that it signs: see refuseEarlySignature.
	if SignedDigest(ref.Tag) != "" {
		return nil
	}

	// The publish of an image that the record has adds referrers or urgency.
	stored, _ := s.get(ref)
	if hasDigest(stored, digest) {
		return nil
	}

	if s.publishesEarlierImage(publish) {
		return nil
	}
	return missing
}

// publishesEarlierImage reports whether a person brings back an image that its ref has had, as with an undo. A push of
// that image does not count. It may be a thief's, who has got the image out once before the policy existed.
func (s *state) publishesEarlierImage(publish *catalogv1.Publish) bool {
	ref := Ref{publish.GetRepository(), publish.GetTag()}
	isFromPerson := publish.GetOrigin() == ""
	return isFromPerson && s.hasOrHadImage(ref, publish.GetTarget().GetDigest())
}

// VerifiersToPromote returns the verifiers that must still admit the image of a rollout's item, in the order of the
// policy of its destination.
func (s *Snapshot) VerifiersToPromote(item *catalogv1.RolloutItem) []string {
	digest := item.GetTarget().GetDigest()
	missing := s.missingVerdicts(item.GetRepository(), digest)
	if len(missing) == 0 || s.promotesEarlierImage(item) {
		return nil
	}
	return missing
}

// hasOrHadImage reports whether a ref has or had an image, so that the change to that image is a rollback or an undo. An
// image that waits for its first promotion does not count.
//
// A pin moves no tag, and only keeps its image. So it is enough if any ref of its repository has or had the image.
func (s *state) hasOrHadImage(ref Ref, digest string) bool {
	if PinnedDigest(ref.Tag) != "" {
		return slices.ContainsFunc(s.recordsOf(ref.Repository), func(rec *catalogv1.Record) bool {
			return recordHasOrHad(rec, digest)
		})
	}

	stored, _ := s.get(ref)
	return recordHasOrHad(stored, digest)
}

// recordHasOrHad is hasOrHadImage for one record, which may be nil.
func recordHasOrHad(rec *catalogv1.Record, digest string) bool {
	// A signature never had a verdict, so its tag can't release anything.
	if SignedDigest(rec.GetTag()) != "" {
		return false
	}
	return slices.Contains(knownDigests(rec), digest) && !isOnlyStaged(rec, digest)
}

// promotesEarlierImage reports whether an item returns its ref to an image that the groups have had.
func (s *state) promotesEarlierImage(item *catalogv1.RolloutItem) bool {
	ref := itemRef(item)
	digest := item.GetTarget().GetDigest()
	if !s.hasOrHadImage(ref, digest) {
		return false
	}

	// With staged delivery, the history also lists pushes that were replaced before any promotion.
	stored, _ := s.get(ref)
	mayNeverHaveLeft := s.isStaged(ref.Repository) && !hasDigest(stored, digest)
	return !mayNeverHaveLeft || s.hasRolloutSeen(ref, digest)
}

// hasRolloutSeen reports whether a rollout that is not archived shows that a group has served an image under a ref.
func (s *state) hasRolloutSeen(ref Ref, digest string) bool {
	for _, r := range s.rollouts.Items() {
		i := slices.IndexFunc(r.Items, func(item *catalogv1.RolloutItem) bool { return itemRef(item) == ref })
		if i < 0 {
			continue
		}

		for _, group := range r.Groups {
			gotImage := group.Released != nil && r.Items[i].Target.GetDigest() == digest
			// Headquarters also serves staged images, so its earlier image proves nothing.
			isBelowHeadquarters := grouppath.Parent(group.Group) != ""
			hadImage := isBelowHeadquarters && i < len(group.Before) && group.Before[i] == digest
			if gotImage || hadImage {
				return true
			}
		}
	}
	return false
}

// isOnlyStaged reports whether a record has an image as a staged push, and gives it to no group in another way.
func isOnlyStaged(rec *catalogv1.Record, digest string) bool {
	isPromotion := func(l *layer) bool { return l.Rollout != noRollout && l.Target.GetDigest() == digest }
	isGiven := TagDigest(rec) == digest || slices.ContainsFunc(rec.GetReleases(), isPromotion)
	return hasDigest(rec, digest) && !isGiven
}

// refuseUnadmittedImage refuses a change that gives an image to a ref, unless missing, the verifiers that have not
// admitted the image, is empty.
func (m *Machine) refuseUnadmittedImage(ref Ref, digest string, missing []string) *Refusal {
	// A restore can bring the policy to a group with older members, which accept the change. The agent of a newer member
	// proposes no such change.
	if len(missing) == 0 || m.level < feature.Verifiers {
		return nil
	}
	return refuse(ErrInvalid, "%s: the policy %s requires the verifier %s, which has not admitted %s yet: try again",
		ref, m.policyFor(ref.Repository).GetName(), missing[0], digest)
}

// refuseEarlySignature refuses a new signature under a policy with verifiers, unless its proposer has seen that the signed
// image is published. The state machine can't check that itself, since that may take the content of manifests. A member
// that has not learned of the policy yet makes no such check.
func (m *Machine) refuseEarlySignature(ref Ref, publish *catalogv1.Publish) *Refusal {
	if SignedDigest(ref.Tag) == "" || publish.SubjectPublished || m.level < feature.Verifiers {
		return nil
	}

	policy := m.policyFor(ref.Repository)
	stored, _ := m.get(ref)
	if len(policy.GetRequire()) == 0 || hasDigest(stored, publish.Target.Digest) {
		return nil
	}
	return refuse(ErrInvalid, "%s: the policy %s requires a verifier, so the signed image must be published first: try again",
		ref, policy.GetName())
}

// refuseUnadmittedRollout refuses a new rollout unless the verifiers have admitted all its images.
func (m *Machine) refuseUnadmittedRollout(rollout *catalogv1.Rollout) *Refusal {
	for _, item := range rollout.Items {
		if m.promotesEarlierImage(item) {
			continue
		}

		if err := m.checkVerifiersKnown(item.Repository); err != nil {
			return err
		}
		missing := m.missingVerdicts(item.Repository, item.Target.Digest)
		if err := m.refuseUnadmittedImage(itemRef(item), item.Target.Digest, missing); err != nil {
			return err
		}
	}
	return nil
}

// admittedAmong returns the images that lack no verdict in a repository. The history of a record may list only
// those of the pushes that have lost a conflict, since a rollback to an image in the history needs no verdict.
func (m *Machine) admittedAmong(repository string, digests []string) []string {
	if m.level < feature.Verifiers {
		return digests
	}
	return slices.DeleteFunc(slices.Clone(digests), func(digest string) bool {
		return len(m.missingVerdicts(repository, digest)) > 0
	})
}

// requiresVerifier reports whether any policy requires the named verifier.
func (s *state) requiresVerifier(name string) bool {
	return slices.ContainsFunc(s.policies, func(p *catalogv1.Policy) bool { return slices.Contains(p.Require, name) })
}

// hasLostVerifier reports whether a restore may have lost the rule that requires a verifier. It is false below
// the feature level, so that older and newer members decide alike.
func (s *state) hasLostVerifier(level uint32) bool {
	return level >= feature.Verifiers && len(s.recovery.GetLostVerifiers()) > 0
}

// checkVerifiersKnown refuses a new image while a verifier may be lost. It does so in a repository with a policy, too,
// since the backup may have that policy from before it required the verifier.
func (m *Machine) checkVerifiersKnown(repository string) *Refusal {
	if !m.hasLostVerifier(m.level) {
		return nil
	}
	return refuse(ErrHeld, "%s may have required the verifier %s before the restore of headquarters: apply your policies, "+
		"or run 'fanoutctl restore --finish --without-policies'", repository, m.recovery.LostVerifiers[0])
}

// forgetFoundVerifiers ends the wait for each lost verifier that a policy requires again.
func (m *Machine) forgetFoundVerifiers() {
	if !m.hasLostVerifier(m.level) {
		return
	}

	// Snapshots share the stored message.
	next := proto.CloneOf(m.recovery)
	next.LostVerifiers = slices.DeleteFunc(next.LostVerifiers, m.requiresVerifier)
	m.recovery = next
}
