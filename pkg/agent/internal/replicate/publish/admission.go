package publish

import (
	"context"
	"errors"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/admission"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// checkAdmitted returns an error unless the policy of its repository lets the image of a publish leave headquarters. It
// does not wait for a verifier: see admission.Checker.Check. For a signature, it records its result in push.
func (p *Publisher) checkAdmitted(ctx context.Context, push *catalogv1.Publish) error {
	ref := catalog.Ref{Repository: push.GetRepository(), Tag: push.GetTag()}
	digest := push.GetTarget().GetDigest()
	if isSignature := catalog.SignedDigest(ref.Tag) != ""; isSignature {
		// If this member's catalog is old and lacks the rule, the state machine refuses the unchecked publish.
		if !p.requiresVerifier(ref.Repository) {
			return nil
		}
		err := p.checkSubjectPublished(ref, digest)
		push.SubjectPublished = err == nil
		return err
	}

	return p.Admission.Check(ctx, admission.Request{
		Ref:       ref,
		Digest:    digest,
		Verifiers: p.Desired.Catalog().VerifiersToPublish(push),
	})
}

func (p *Publisher) requiresVerifier(repo string) bool {
	return len(p.Desired.Catalog().PolicyFor(repo).GetRequire()) > 0
}

// checkPushAdmitted is checkAdmitted for an image that was pushed to this site's registry.
func (p *Publisher) checkPushAdmitted(ctx context.Context, ref catalog.Ref, digest string) error {
	return p.checkAdmitted(ctx, &catalogv1.Publish{
		Repository: ref.Repository,
		Tag:        ref.Tag,
		Target:     &catalogv1.Descriptor{Digest: digest},
		Origin:     p.Config.Site,
	})
}

// leaveUnadmitted handles the error of a worker's attempt to publish the image observed, and returns the error for the
// worker. It returns err unless a verdict is missing.
func (p *Publisher) leaveUnadmitted(
	ctx context.Context, ref catalog.Ref, rec *catalogv1.Record, observed string, err error,
) error {
	// A signature without a published image is not reported. If the image has a tag, that tag is reported.
	if errors.As(err, new(*causes.SubjectError)) {
		p.Refs.EndPublish(ref, observed)
		return nil
	}

	verdict, isVerdict := errors.AsType[*causes.VerdictError](err)
	if !isVerdict {
		return err
	}
	if err := p.Refs.MarkDisplaced(ref); err != nil {
		return err
	}
	if verdict.State == causes.Running {
		p.Refs.ExplainPublish(ref, sentence.New("being-verified", "the verifier %s is checking it", verdict.Verifier))
		return err
	}

	// Most pushes are refused once, before their signature. So the published image gets its care at the second time.
	failsAgain := p.Refs.Unpublished(ref).GetAttempts() > 0
	hasImage := catalog.TagDigest(rec) != "" && !catalog.Optional(rec)
	if failsAgain && hasImage {
		p.careForDisplaced(ctx, ref, rec)
	}
	return err
}

// careForDisplaced does for a published image what its tag no longer does, since a refused push has taken that tag.
// Other sites may serve the image for a long time. So it gets a hold, and its new signatures are published.
func (p *Publisher) careForDisplaced(ctx context.Context, ref catalog.Ref, rec *catalogv1.Record) {
	if !p.Desired.Shadows(ref.Repository) {
		if err := p.Registry.Hold(ctx, ref.Repository, catalog.TagDigest(rec)); err != nil {
			p.Logger.Warn("the image that a refused push has replaced is not held", "ref", ref.String(), "error", err)
		}
	}

	// The ref keeps reporting the refusal, which matters more than a failure here. The next attempt repeats this.
	if _, _, err := p.publishNewReferrers(ctx, ref, rec); err != nil {
		p.Logger.Debug("the referrers of a displaced image are not published", "ref", ref.String(), "error", err)
	}
}
