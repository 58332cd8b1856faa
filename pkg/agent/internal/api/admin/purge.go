package admin

import (
	"context"
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/feature"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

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
		rec, err := s.Overview.RequireRecord(ref)
		if err != nil && catalog.PinnedDigest(ref.Tag) != "" {
			// An image can be purged by its digest even if the catalog has no pin for it.
			rec, err = s.Publisher.PlaceholderPin(ctx, ref)
		}
		wasPurged := catalog.IsPurge(rec)

		// Find the manifests that this image shares with other images. That must happen before the purge,
		// which removes the manifests from the cache.
		var parts overview.SharedParts
		if err == nil {
			parts = s.Overview.SharedParts(rec)
		}
		if err == nil && !req.GetDryRun() {
			rec, err = s.Publisher.Purge(ctx, rec, actor)
		}

		// err comes from the search for the record, or from the purge.
		if errors.Is(err, causes.ErrChanged) {
			return nil, err // retryWhileChanged makes another attempt.
		}
		if err != nil {
			return nil, s.Explainer.CallerError(ctx, ref, err)
		}

		resp := s.Overview.DescribePurge(rec)
		resp.Deletion.Already = wasPurged
		resp.Shared = parts.Manifests
		resp.SharedWith = parts.With
		resp.Elsewhere = append(resp.Elsewhere, parts.Elsewhere...)
		return resp, nil
	})
}
