package admin

import (
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/operation/promotion"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/history"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/reconciler"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

// This file answers lookups. A lookup is a read-only request with which a member of headquarters asks whether
// a registry has a push that is not published yet. It is sent as a PublishRequest with the field Look.
//
// A tag that differs from the catalog need not be a push, since the registry may just be behind.
// reconcile.Merge decides this from the record, the tag in the registry, and the state that this site last
// stored for the tag. Its result is the verdict.

// lookupInterval is the pause between two requests to a registry while a lookup waits for a push to appear.
const lookupInterval = 50 * time.Millisecond

// unpublishedActions are the verdicts which mean that the registry serves an image that the catalog does not
// have.
var unpublishedActions = []reconcile.Action{reconcile.Publish, reconcile.Conflict, reconcile.Report, reconcile.Foreign}

// answerLookup answers a lookup from another member. If the request has subjects, which are digests of
// manifests, it asks for their referrers (such as signatures) and not for a push. With the field Verify, it asks for
// verdicts.
func (s *PublishHandlers) answerLookup(
	ctx context.Context, req *adminv1.PublishRequest,
) (*adminv1.PublishResponse, error) {
	if req.GetVerify() != nil {
		return s.verifyHere(ctx, req)
	}
	if len(req.GetSubjects()) > 0 {
		return s.lookUpReferrers(ctx, req)
	}
	return s.LookUp(ctx, req.GetLook())
}

// LookUp returns what a publish of the named ref would add to the catalog from this site's registry. It
// changes nothing. The response's field Found has one of these values:
//
//   - promotion.FoundNothing: the registry has no unpublished push.
//   - promotion.FoundNew: it has a push that can be published.
//   - promotion.FoundKept: it has a push that can't be published, and Message is the reason.
func (s *PublishHandlers) LookUp(ctx context.Context, name string) (*adminv1.PublishResponse, error) {
	ref, err := overview.ParseRef(name)
	if err != nil {
		return nil, err
	}
	isPin := catalog.PinnedDigest(ref.Tag) != "" // A pin names an image by its digest, and not by a tag.
	if isPin {
		return s.lookUpPin(ctx, ref)
	}

	resp := &adminv1.PublishResponse{Ref: ref.String(), Found: promotion.FoundNothing, Done: true}
	if s.Registry == nil {
		return resp, nil // A witness has no registry.
	}
	if err := s.Router.Sync(ctx); err != nil {
		return nil, err
	}

	began := time.Now()
	for {
		digest, verdict, err := s.observeAndMerge(ctx, ref)
		if errors.Is(err, registry.ErrProxyCache) {
			return resp, nil // Nothing is published from a proxy cache.
		}
		if err != nil {
			return nil, status.Errorf(codes.Unavailable, "its registry can't be read: %s", s.Explainer.Summarize(err))
		}

		if s.isAboutToChange(ref, digest, verdict, began) && wait.Sleep(ctx, lookupInterval) {
			continue
		}
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}

		if digest != "" && slices.Contains(unpublishedActions, verdict.Action) {
			s.addFoundPush(ctx, ref, digest, verdict, resp)
		}
		return resp, nil
	}
}

// isAboutToChange reports whether a lookup should observe the tag again, because the digest or the verdict may
// change in a moment. began is when the lookup started.
func (s *PublishHandlers) isAboutToChange(ref catalog.Ref, digest string, verdict reconcile.Verdict, began time.Time) bool {
	// The notification of the push may still be on its way, and its time can put two conflicting pushes in order.
	if verdict.Action == reconcile.Conflict && time.Since(began) < history.NotificationDelay {
		return true
	}

	// A push may have been announced that is not visible in the registry yet.
	return s.Publisher.Announced.Expects(queue.KeyOf(ref), digest)
}

// addFoundPush describes an unpublished push in resp. It adds the image's content if the push can be published,
// and otherwise the reason why it can't.
func (s *PublishHandlers) addFoundPush(
	ctx context.Context, ref catalog.Ref, digest string, verdict reconcile.Verdict, resp *adminv1.PublishResponse,
) {
	resp.Digest = digest
	resp.Found = promotion.FoundKept
	if reason := s.whyRefused(ref, verdict); reason != "" {
		resp.Message = reason
		return
	}
	if reason := s.addContent(ctx, ref, resp); reason != "" {
		resp.Message = reason
		return
	}
	resp.Found = promotion.FoundNew
}

// observeAndMerge returns the digest that the registry serves under a ref, and the verdict of comparing it
// with the catalog. The verdict is what a publish would do. The digest is empty if the registry lacks the tag.
func (s *PublishHandlers) observeAndMerge(ctx context.Context, ref catalog.Ref) (string, reconcile.Verdict, error) {
	_, rec := s.Desired.Record(ref)
	stored, err := s.Refs.Stored(ref)
	if err != nil {
		return "", reconcile.Verdict{}, err
	}
	digest, err := s.Registry.Observe(ctx, ref)
	if err != nil {
		return "", reconcile.Verdict{}, err
	}

	input, err := s.mergeInput(ctx, ref, rec, stored, digest)
	if err != nil {
		return "", reconcile.Verdict{}, err
	}

	// Distrusted means that the tag's state may result from a wipe or a restore of the registry, so it proves
	// no push.
	input.Distrusted = s.History.Distrusted(ref, stored, digest)

	// Existing excludes a tag that is older than fanout from publishing. But the user has named this tag, so it
	// counts as a push if the catalog has no record of it.
	if rec == nil {
		input.Existing = false
	}

	// The restore of a shared registry can go unnoticed. So also distrust the tag if the registry has lost the
	// record's image.
	if s.dependsOnRecordsImage(input, rec) {
		hasTarget, err := reconciler.HasManifest(ctx, s.Registry, ref.Repository, catalog.TagDigest(rec))
		if err != nil {
			return "", reconcile.Verdict{}, err
		}
		input.Distrusted = !hasTarget
	}
	return digest, reconcile.Merge(input), nil
}

// dependsOnRecordsImage reports whether a regular delivery would check that the registry still has the image of
// rec, before it decides about the tag. A lookup makes that request in the same cases only.
func (s *PublishHandlers) dependsOnRecordsImage(input reconcile.Input, rec *catalogv1.Record) bool {
	facts := reconcile.Facts{Input: input, ByMember: s.Desired.SharesWith(rec.GetOrigin())}
	return reconcile.Decide(facts).Question == reconcile.HasTarget
}

// mergeInput returns the input for reconcile.Merge. If no notification has reported the time of the push, it
// may ask Harbor for that time and build the input again.
func (s *PublishHandlers) mergeInput(
	ctx context.Context, ref catalog.Ref, rec *catalogv1.Record, stored refs.Stored, observed string,
) (reconcile.Input, error) {
	input := s.History.MergeInput(ref, rec, stored, observed)
	foundPushTime, err := s.History.DatePush(ctx, ref, input)
	if err != nil {
		return input, err
	}
	if foundPushTime {
		// DatePush has stored the time, so a new input includes it.
		input = s.History.MergeInput(ref, rec, stored, observed)
	}
	return input, nil
}

// whyRefused returns the reason why a publish of a ref with this verdict would be refused, or "" if it would
// be accepted.
func (s *PublishHandlers) whyRefused(ref catalog.Ref, verdict reconcile.Verdict) string {
	if verdict.Action != reconcile.Publish {
		return verdict.Reason
	}
	return s.Node.Catalog().WhyHeld(ref)
}

// addContent adds the descriptor and the referrers of the image to resp. It returns the reason why the image
// can't be published, or "" if it can.
func (s *PublishHandlers) addContent(ctx context.Context, ref catalog.Ref, resp *adminv1.PublishResponse) (reason string) {
	target, closure, err := s.Content.ReadToPublish(ctx, ref.Repository, resp.GetDigest())
	if err != nil {
		return s.Explainer.Summarize(err)
	}
	referrers, err := s.Publisher.ReferrersOf(ctx, ref, resp.GetDigest(), closure.Manifests)
	if err != nil {
		return s.Explainer.Summarize(err)
	}

	resp.Target = target
	resp.Referrers = referrers
	return ""
}

// LookUpAt asks one member, which may be this one, for an unpublished push of ref in that member's registry.
func (s *PublishHandlers) LookUpAt(
	ctx context.Context, site string, ref catalog.Ref, actor string,
) (*adminv1.PublishResponse, error) {
	if site == s.Config.Site {
		return s.LookUp(ctx, ref.String())
	}
	return s.Remote.LookUpAt(ctx, site, ref, actor)
}

// PublishAt asks one member, which may be this one, to publish the image that its registry serves under a ref.
func (s *PublishHandlers) PublishAt(ctx context.Context, site string, ref catalog.Ref, actor string) error {
	// Check the caller's access to this repository, since the original request may have named only a pattern.
	if err := guard.Allow(ctx, access.Action{Verb: access.Publish, Repositories: []string{ref.Repository}}); err != nil {
		return err
	}

	if site == s.Config.Site {
		anyDigest := &adminv1.PublishRequest{}
		_, err := s.PublishHere(s.Tracer.Join(ctx, peers.CallerTrace(ctx)), ref, anyDigest, actor)
		return err
	}
	_, err := s.Router.FirstPublishAnswer(ctx, site, actor, &adminv1.PublishRequest{Ref: ref.String()})
	return err
}
