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

// lookInterval is the time between two requests to a registry that is about to show a push.
const lookInterval = 50 * time.Millisecond

// unpublishedActions are the verdicts on a registry that shows something which the catalog doesn't have.
var unpublishedActions = []reconcile.Action{reconcile.Publish, reconcile.Conflict, reconcile.Report, reconcile.Foreign}

// answerLook answers the question of another member.
func (s *PublishHandlers) answerLook(ctx context.Context, req *adminv1.PublishRequest) (*adminv1.PublishResponse, error) {
	if len(req.GetSubjects()) > 0 {
		return s.lookForReferrers(ctx, req)
	}
	return s.Look(ctx, req.GetLook())
}

// Look returns what a publish of a ref would add to the catalog. It changes nothing.
func (s *PublishHandlers) Look(ctx context.Context, name string) (*adminv1.PublishResponse, error) {
	ref, err := overview.ParseRef(name)
	if err != nil {
		return nil, err
	}
	if catalog.PinnedDigest(ref.Tag) != "" {
		return s.lookForPin(ctx, ref)
	}
	resp := &adminv1.PublishResponse{Ref: ref.String(), Found: promotion.FoundNothing, Done: true}
	if s.Registry == nil {
		return resp, nil
	}
	if err := s.Router.Sync(ctx); err != nil {
		return nil, err
	}
	began := time.Now()
	for {
		digest, verdict, err := s.observeAndMerge(ctx, ref)
		if errors.Is(err, registry.ErrProxyCache) {
			return resp, nil
		}
		if err != nil {
			return nil, status.Errorf(codes.Unavailable, "its registry can't be read: %s", s.Explainer.Summarize(err))
		}
		key := queue.KeyOf(ref)
		// The notification of a push orders it against another; it may be on its way.
		awaitsNotification := verdict.Action == reconcile.Conflict && time.Since(began) < history.NotificationDelay
		if (awaitsNotification || s.Publisher.Announced.Expects(key, digest)) && wait.Sleep(ctx, lookInterval) {
			continue
		}
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		if digest == "" || !slices.Contains(unpublishedActions, verdict.Action) {
			return resp, nil
		}
		resp.Digest = digest
		resp.Message = s.whyRefused(ref, verdict)
		if resp.GetMessage() == "" {
			resp.Message = s.addContent(ctx, ref, resp)
		}
		resp.Found = promotion.FoundNew
		if resp.GetMessage() != "" {
			resp.Found = promotion.FoundKept
		}
		return resp, nil
	}
}

// observeAndMerge returns what the registry shows under a ref, and what a publish would do about it.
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
	input.Distrusted = s.History.Distrusted(ref, stored, digest)
	if rec == nil {
		input.Existing = false // the user names it
	}
	// This member's marker may have missed a restore of a shared registry. A worker would ask the same question.
	facts := reconcile.Facts{Input: input, ByMember: s.Desired.SharesWith(rec.GetOrigin())}
	if reconcile.Decide(facts).Question == reconcile.HasTarget {
		hasTarget, err := reconciler.HasManifest(ctx, s.Registry, ref.Repository, catalog.TagDigest(rec))
		if err != nil {
			return "", reconcile.Verdict{}, err
		}
		input.Distrusted = !hasTarget
	}
	return digest, reconcile.Merge(input), nil
}

// mergeInput returns what is known of a ref, with Harbor's push time if no webhook has come.
func (s *PublishHandlers) mergeInput(
	ctx context.Context, ref catalog.Ref, rec *catalogv1.Record, stored refs.Stored, observed string,
) (reconcile.Input, error) {
	input := s.History.MergeInput(ref, rec, stored, observed)
	foundPushTime, err := s.History.DatePush(ctx, ref, input)
	if !foundPushTime {
		return input, err
	}
	return s.History.MergeInput(ref, rec, stored, observed), nil
}

// whyRefused returns why a publish of what the registry shows would be refused; empty if it would not.
func (s *PublishHandlers) whyRefused(ref catalog.Ref, verdict reconcile.Verdict) string {
	if verdict.Action != reconcile.Publish {
		return verdict.Reason
	}
	return s.Node.Catalog().WhyHeld(ref)
}

// addContent adds the content to what was found, or returns why it can't be published.
func (s *PublishHandlers) addContent(ctx context.Context, ref catalog.Ref, resp *adminv1.PublishResponse) string {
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

// LookAt asks one member what its registry shows under a ref.
func (s *PublishHandlers) LookAt(
	ctx context.Context, site string, ref catalog.Ref, actor string,
) (*adminv1.PublishResponse, error) {
	if site == s.Config.Site {
		return s.Look(ctx, ref.String())
	}
	return s.Remote.LookUpAt(ctx, site, ref, actor)
}

// PublishAt asks one member to publish what its registry shows under a ref.
func (s *PublishHandlers) PublishAt(ctx context.Context, site string, ref catalog.Ref, actor string) error {
	// The ref may come from a pattern.
	if err := guard.Allow(ctx, access.Action{Verb: access.Publish, Repositories: []string{ref.Repository}}); err != nil {
		return err
	}
	if site == s.Config.Site {
		_, err := s.PublishHere(s.Tracer.Join(ctx, peers.CallerTrace(ctx)), ref, "", actor)
		return err
	}
	_, err := s.Router.FirstPublishAnswer(ctx, site, actor, &adminv1.PublishRequest{Ref: ref.String()})
	return err
}
