package admin

import (
	"context"
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/feature"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Purge deletes a ref, and makes every site remove its images for good. The leader of headquarters handles the
// call.
func (s *RecordHandlers) Purge(ctx context.Context, req *adminv1.PurgeRequest) (*adminv1.PurgeResponse, error) {
	return atHeadquarters(ctx, s.Base, "unpublish --purge", route.ChangeCatalog, req,
		adminv1.AdminServiceClient.Purge, s.purge)
}

// purge runs at the leader. It records the purge in the catalog unless the request is a dry run, and describes
// what the purge removes.
func (s *RecordHandlers) purge(
	ctx context.Context, req *adminv1.PurgeRequest, actor string,
) (*adminv1.PurgeResponse, error) {
	ref, err := overview.ParseRef(req.GetRef())
	if err != nil {
		return nil, err
	}
	if s.Node.Catalog().Level() < feature.Lifecycle {
		return nil, status.Errorf(codes.FailedPrecondition, "nothing was purged: upgrade all agents of %s first; "+
			"until then, 'fanoutctl unpublish' without --purge deletes only the tag", s.Config.Group)
	}

	ctx = s.Tracer.Join(ctx, peers.CallerTrace(ctx))
	return retryWhileChanged(ctx, s.Env, ref, func() (*adminv1.PurgeResponse, error) {
		resp, err := s.tryPurge(ctx, ref, req.GetDryRun(), actor)
		if errors.Is(err, causes.ErrChanged) {
			return nil, err // retryWhileChanged makes another attempt.
		}
		if err != nil {
			return nil, s.Explainer.CallerError(ctx, ref, err)
		}
		return resp, nil
	})
}

// tryPurge makes one attempt to purge a ref. It returns causes.ErrChanged if the record has changed meanwhile.
func (s *RecordHandlers) tryPurge(
	ctx context.Context, ref catalog.Ref, dryRun bool, actor string,
) (*adminv1.PurgeResponse, error) {
	rec, err := s.recordToPurge(ctx, ref)
	if err != nil {
		return nil, err
	}
	wasPurged := catalog.IsPurge(rec)

	// Find the manifests that this image shares with other images. That must happen before the purge, which
	// removes the manifests from the cache.
	shared := s.Overview.SharedParts(rec)
	if !dryRun {
		rec, err = s.Publisher.Purge(ctx, rec, actor)
		if err != nil {
			return nil, err
		}
	}

	resp := s.Overview.DescribePurge(rec)
	resp.Deletion.Already = wasPurged
	resp.Shared = shared.Manifests
	resp.SharedWith = shared.With
	resp.Elsewhere = append(resp.Elsewhere, shared.Elsewhere...)
	return resp, nil
}

// recordToPurge returns the record of a ref. An image can be purged by its digest even if the catalog has no pin
// (a record named after a digest) for it. The result is then a placeholder for that pin.
func (s *RecordHandlers) recordToPurge(ctx context.Context, ref catalog.Ref) (*catalogv1.Record, error) {
	rec, notFoundErr := s.Overview.RequireRecord(ref)
	namesDigest := catalog.PinnedDigest(ref.Tag) != ""
	if notFoundErr != nil && namesDigest {
		return s.Publisher.PlaceholderPin(ctx, ref)
	}
	return rec, notFoundErr
}
