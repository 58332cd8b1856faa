package admin

import (
	"context"
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/audit"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/publish"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/reconciler"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// RecordHandlers implement the methods that change published records: they unpublish refs, undo deletions,
// purge images, and resolve conflicts.
type RecordHandlers struct {
	*Base
	Registry  *local.Registry // nil at a witness
	Desired   *desired.View
	Content   *source.Local
	Sites     *source.Sites
	Auditor   *audit.Auditor
	Publisher *publish.Publisher
	Explainer *causes.Explainer
	Tracer    telemetry.Tracer
}

// retryWhileChanged runs attempt again as long as it fails with causes.ErrChanged, which means that the ref's
// record changed during the attempt. It gives up after member.ChangeTries attempts.
func retryWhileChanged[T any](ctx context.Context, e *env.Env, ref catalog.Ref, attempt func() (*T, error)) (*T, error) {
	for tries := range member.ChangeTries {
		if tries > 0 && !wait.Sleep(ctx, reconciler.ChangedWait(e, tries)) {
			return nil, ctx.Err()
		}
		if res, err := attempt(); !errors.Is(err, causes.ErrChanged) {
			return res, err
		}
	}
	return nil, status.Errorf(codes.Aborted, "%s keeps changing; try again", ref)
}

// Unpublish implements adminv1.AdminServiceServer.
func (s *RecordHandlers) Unpublish(
	ctx context.Context, req *adminv1.UnpublishRequest,
) (*adminv1.UnpublishResponse, error) {
	return atHeadquarters(ctx, s.Base, "unpublish", route.ChangeCatalog, req,
		adminv1.AdminServiceClient.Unpublish, s.unpublish)
}

// unpublish deletes a ref from the catalog. It also succeeds if the ref is already deleted. It runs at the
// leader of headquarters.
func (s *RecordHandlers) unpublish(
	ctx context.Context, req *adminv1.UnpublishRequest, actor string,
) (*adminv1.UnpublishResponse, error) {
	ref, err := overview.ParseRef(req.GetRef())
	if err != nil {
		return nil, err
	}

	ctx = s.Tracer.Join(ctx, peers.CallerTrace(ctx))
	return retryWhileChanged(ctx, s.Env, ref, func() (*adminv1.UnpublishResponse, error) {
		rec, err := s.Overview.RequireRecord(ref)
		if err != nil {
			return nil, err
		}

		// A deleted ref stays in the catalog for a while as a tombstone: a record that is marked as deleted,
		// and that still names the last image.
		wasDeleted := catalog.Tombstone(rec)
		if !wasDeleted {
			const noOrigin = "" // A person asks for the deletion. The tag has not vanished from a site's registry.
			rec, err = s.Publisher.Unpublish(ctx, ref, rec, noOrigin, actor)
			if errors.Is(err, causes.ErrChanged) {
				return nil, err // retryWhileChanged makes another attempt.
			}
			if err != nil {
				return nil, s.Explainer.CallerError(ctx, ref, err)
			}
		}

		// rec is a tombstone now, so its publisher and time are those of the deletion.
		resp := &adminv1.UnpublishResponse{
			Ref:       ref.String(),
			Digest:    rec.GetTarget().GetDigest(),
			Revision:  rec.GetRevision(),
			UndoUntil: timestamppb.New(s.Desired.UndoUntil(rec)),
			Already:   wasDeleted,
			DeletedBy: rec.GetPublishedBy(),
			DeletedAt: rec.GetPublishedAt(),
		}
		if catalog.IsPurge(rec) {
			resp.UndoUntil = nil // a purge can't be undone
		}
		return resp, nil
	})
}
