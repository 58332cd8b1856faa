package status

import (
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/trust"
)

// A Verdict is the state of a ref at a site, as an agent (the "reader") derives it from the site's last
// report. That report may be outdated. This file corrects a verdict with newer information of two kinds:
//
//   - A "hop" is the verdict of an agent that is nearer to the site, or of the site itself. See withHop.
//   - An "answer" is what the site has just replied when it was asked what its registry serves. Its type is
//     trust.Receipt. See withAnswer.
//
// In a verdict, Want is the digest that the tag should point to, and Digest is the one that it does point to.

// IsConfirmable reports whether it is worth asking the site to confirm the verdict. That is the case if the
// site should serve the ref, or may still serve it. The registry may have changed since the site's report.
func (v Verdict) IsConfirmable() bool {
	return v.State.Is(states.Delivered, states.Held, states.Expired)
}

// ServedDigest returns the digest that a site serves according to its answer. That is the digest that its
// registry returned if the site has asked the registry, and otherwise the digest that the site has delivered.
func ServedDigest(answer trust.Receipt) string {
	if answer.Asked {
		return answer.Shown
	}
	return answer.Digest
}

// withHop replaces the verdict by that of another agent on the route to the site (see Report.Hop), except
// where the reader has better information. The other agent may have an older record, another history of the
// catalog, or a record that a group on the route has changed.
func (v Verdict) withHop(hop *adminv1.WhyHop, group Group) Verdict {
	state := states.Of(hop)
	if state != states.NoRegistry && v.outranksHop(hop) {
		return v
	}

	v.State = state
	v.Cause = Relayed
	v.Digest = hop.GetDigest()
	v.Pending = nil

	if state == states.Delivered {
		return v.checkDeliveredHop(hop, group)
	}
	return v
}

// checkDeliveredHop corrects a verdict that a hop has made Delivered, if the reader's own record contradicts that.
func (v Verdict) checkDeliveredHop(hop *adminv1.WhyHop, group Group) Verdict {
	switch {
	case hop.GetRevision() < v.record.GetRevision():
		v.State = states.Waiting
		v.Cause = NotReceived
	case group.OtherHistory:
		v.State = states.Unknown
		v.Cause = OtherHistory
	case group.Newest && servesOtherImage(hop, v.Want):
		// The site has no newer record, but serves another image. Treat that like a contradicting answer.
		// withAnswer takes the expected digest from v.Digest.
		v.Digest = v.Want
		return v.withAnswer(trust.Receipt{Revision: hop.GetRevision(), Digest: hop.GetDigest()}, group.Reader)
	}
	return v
}

// servesOtherImage reports whether a hop shows that the site serves another image than want now, and gives no
// reason for that.
func servesOtherImage(hop *adminv1.WhyHop, want string) bool {
	// Live means that the agent has answered just now, so that the hop is not taken from an earlier report.
	if !hop.GetLive() || hop.GetReason() != "" {
		return false
	}
	return hop.GetDigest() != "" && hop.GetDigest() != want
}

// outranksHop reports whether the reader's verdict must be kept, whatever state another agent has found.
func (v Verdict) outranksHop(hop *adminv1.WhyHop) bool {
	if v.Cause == Cloned {
		// Two agents use the name of this site, so the answer of one of them can't settle the state.
		return true
	}
	if v.State == states.Unsubscribed && states.Of(hop) != states.Unknown {
		return true
	}

	// For a purge, keep the verdict unless the hop is live. An earlier report does not show whether the tag is
	// deleted.
	return catalog.IsPurge(v.record) && !hop.GetLive()
}

// withAnswer compares the digest that a site is expected to serve with the site's own answer, and corrects the
// verdict if they differ. readerGroup is the group of the agent that asks.
func (v Verdict) withAnswer(answer trust.Receipt, readerGroup string) Verdict {
	expected := v.Digest
	served := ServedDigest(answer)
	v.answer = &answer

	// A site may keep the image of an expired tag or lose it, so neither answer is a contradiction.
	if v.State == states.Expired {
		v.Digest = served
		if served != "" && served == v.Want {
			return v.answeredWithReason(states.Delivered, causes.Summary(v.expiredProblem()))
		}
		return v
	}

	// The site has delivered the expected image, but a rule of its registry refuses to serve it.
	isRefused := answer.Refusal != "" && served == "" && answer.Digest == expected
	if isRefused {
		return v.answeredWithProblem(states.Failed, causes.PullRuleRefusal(answer.Refusal, answer.Fix))
	}
	if served == expected {
		return v
	}

	// Ignore an answer that has no information, or is about a record that the reader does not have yet. Only a
	// reader below headquarters can lack a record that a site has.
	hasNewerRecord := answer.Revision > v.record.GetRevision() && !isHeadquarters(readerGroup)
	isEmpty := !answer.Asked && answer.Revision == 0
	if hasNewerRecord || isEmpty {
		v.answer = nil
		return v
	}
	return v.withContradiction(answer, expected, readerGroup)
}

// withContradiction explains why a site answers that it serves another digest than expected, or none.
func (v Verdict) withContradiction(answer trust.Receipt, expected, readerGroup string) Verdict {
	served := ServedDigest(answer)
	v.Digest = served

	// groupRecord is the record as it applies to the site's group.
	groupRecord := catalog.Project(v.record, v.site.GetGroup())

	switch {
	case catalog.Purges(v.record, served):
		v.Purge = states.PurgeWaits
		return v.answeredWithReason(states.Waiting, DescribeChange(served))
	case expected == "" && isUsersPush(served, groupRecord, v.site):
		// The site has carried out the deletion of the tag, and a user has pushed since.
		return v.answeredWithReason(v.State, sentence.New("set-after-deletion", "the tag was set there after its deletion"))
	case catalog.Optional(groupRecord): // the record has expired, so it requires nothing of the site
		expired := causes.Expired(catalog.RefOf(groupRecord), true /* everywhere */)
		if catalog.Tombstone(v.record) {
			// The record is that of a deleted tag, so there is nothing to undo. Remove the suggested fix.
			expired.Mend = ""
			expired.MendSentence = nil
		}
		return v.answeredWithProblem(states.Expired, expired)
	case answer.Accepted:
		return v.answeredWithProblem(states.Accepted, causes.DifferenceAccepted())
	case answer.Digest == expected: // the agent has delivered the image, and has not noticed the change yet
		return v.answeredWithReason(states.Waiting, DescribeChange(served))
	case answer.Revision < v.record.GetRevision():
		return v.answeredWithProblem(states.Waiting, otherImageProblem(v.site, served, readerGroup))
	}
	return v.answeredWithProblem(states.Drifted, otherImageProblem(v.site, served, readerGroup))
}

// isUsersPush reports whether the digest that a site serves is taken to be the push of a user. Below headquarters,
// an image that the record names, now or in its history, is taken to be a delivery instead.
func isUsersPush(served string, groupRecord *catalogv1.Record, site *treev1.SiteHealth) bool {
	if isHeadquarters(site.GetGroup()) {
		return true
	}
	isFromRecord := served == groupRecord.GetTarget().GetDigest() || slices.Contains(groupRecord.GetHistory(), served)
	return !isFromRecord
}

// answeredWithReason is like answered, for a state that is no problem.
func (v Verdict) answeredWithReason(state states.Ref, reason *sentence.Sentence) Verdict {
	return v.answered(state, reason, nil /* problem */)
}

// answeredWithProblem is like answered, for a state that the summary of a problem explains.
func (v Verdict) answeredWithProblem(state states.Ref, problem *treev1.Trouble) Verdict {
	return v.answered(state, nil /* reason */, problem)
}

// answered returns the verdict with the cause Answered, the given state, and an explanation. reason and problem
// may be nil.
func (v Verdict) answered(state states.Ref, reason *sentence.Sentence, problem *treev1.Trouble) Verdict {
	v.State = state
	v.Cause = Answered
	v.reason = reason
	v.problem = problem
	return v
}

// otherImageProblem describes a site that has delivered another image than headquarters has published, or none
// at all. served is the digest that the site serves, and readerGroup is the group of the agent that asks.
func otherImageProblem(site *treev1.SiteHealth, served, readerGroup string) *treev1.Trouble {
	summary := sentence.New("other-image", "the site itself says that it shows another image than headquarters published")
	if served == "" {
		summary = sentence.New("no-image", "the site itself says that it does not show the image that headquarters published")
	}

	fix := sentence.New("fix-run-doctor", "run fanoutctl doctor at %s", site.GetSite())
	if site.GetGroup() != readerGroup {
		fix = sentence.New("fix-other-image", "check the agents of %s: they, or a group above them, pass on other records "+
			"than headquarters published; signed records prevent that", grouppath.Parent(site.GetGroup()))
	}

	return causes.New(cause.OtherImage, summary, fix)
}

// DescribeChange describes a change in a registry that its agent has not processed yet. digest is the digest
// that the tag points to now. It is empty if the tag is gone.
func DescribeChange(digest string) *sentence.Sentence {
	if digest == "" {
		return sentence.New("lost-just-now", "its registry does not have it now, which the agent is about to check")
	}
	return sentence.New("changed-just-now", "its registry shows %s now, which the agent is about to check", digest)
}
