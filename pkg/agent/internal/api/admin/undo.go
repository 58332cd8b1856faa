package admin

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/operation/promotion"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// Undo implements adminv1.AdminServiceServer.
func (s *RecordHandlers) Undo(ctx context.Context, req *adminv1.UndoRequest) (*adminv1.UndoResponse, error) {
	return atHeadquarters(ctx, s.Base, "undo", route.ChangeCatalog, req, adminv1.AdminServiceClient.Undo, s.undo)
}

// undo publishes a deleted or expired ref again, together with the signatures of its image. It runs at the
// leader of headquarters.
func (s *RecordHandlers) undo(
	ctx context.Context, req *adminv1.UndoRequest, actor string,
) (*adminv1.UndoResponse, error) {
	ref, err := overview.ParseRef(req.GetRef())
	if err != nil {
		return nil, err
	}
	return retryWhileChanged(ctx, s.Env, ref, func() (*adminv1.UndoResponse, error) { return s.tryUndo(ctx, ref, actor) })
}

// tryUndo makes one attempt of undo. It returns causes.ErrChanged if the record has changed meanwhile.
func (s *RecordHandlers) tryUndo(ctx context.Context, ref catalog.Ref, actor string) (*adminv1.UndoResponse, error) {
	rec, err := s.recordToUndo(ref)
	if err != nil {
		return nil, err
	}
	if err := s.checkContentExists(ctx, ref, rec.GetTarget().GetDigest()); err != nil {
		return nil, err
	}

	s.undoSignatures(ctx, rec, actor)
	traceCtx := s.Tracer.Join(ctx, peers.CallerTrace(ctx))
	restored, err := s.Tracer.TracePublish(traceCtx, telemetry.SpanUndo, ref, "" /* link */, actor,
		func(ctx context.Context) (*catalogv1.Record, error) {
			return s.Publisher.Undo(ctx, rec, actor)
		})
	if errors.Is(err, causes.ErrChanged) {
		return nil, err
	}
	if err != nil {
		return nil, s.Explainer.CallerError(ctx, ref, err)
	}

	digest := restored.GetTarget().GetDigest()
	s.Events.Normal("Undone", ref.String(), fmt.Sprintf("%s as revision %d, by %s", digest, restored.GetRevision(), actor))

	// Tell the user if the restored image belongs to a release that was rolled back.
	rolledBack := promotion.DescribeRolledBack(s.Node.Catalog().RolledBack(digest), ref.String(), digest)
	return &adminv1.UndoResponse{
		Ref:        ref.String(),
		Digest:     digest,
		Revision:   restored.GetRevision(),
		Waiting:    s.Overview.SitesWithoutImage(ref, restored),
		RolledBack: rolledBack,
	}, nil
}

// recordToUndo returns the deleted or expired record of a ref, with the image that it had at headquarters. It
// fails if there is nothing to undo, or if the image was purged.
func (s *RecordHandlers) recordToUndo(ref catalog.Ref) (*catalogv1.Record, error) {
	stored, ok := s.Node.Catalog().Get(ref)
	if !ok {
		return nil, status.Errorf(codes.NotFound,
			"there is nothing to undo: %s is not in the catalog, which remembers a deletion for %s; "+
				"'fanoutctl images --all' lists them", ref, wording.Days(s.Node.Catalog().HoldTime()))
	}

	// A record may give different images to different groups. Project selects the one of headquarters.
	rec := s.Desired.Project(stored)
	if !catalog.Tombstone(stored) && !catalog.Expired(stored) {
		return nil, status.Errorf(codes.FailedPrecondition,
			"there is nothing to undo: %s is not deleted; it shows %s since revision %d",
			ref, rec.GetTarget().GetDigest(), stored.GetRevision())
	}
	if catalog.IsPurge(rec) || s.Node.Catalog().Purged(ref.Repository, rec.GetTarget().GetDigest()) {
		return nil, status.Errorf(codes.FailedPrecondition, "the image of %s was purged, which can't be undone; "+
			"push another image", ref)
	}
	return rec, nil
}

// jointDeletionWindow is how long before its image a signature may have been deleted, and still count as deleted
// together with the image. A signature that was deleted after the image counts, too.
const jointDeletionWindow = time.Minute

// undoSignatures publishes the signatures of an image again if they have expired, or if a registry has deleted
// them together with the image. A signature that a person has unpublished stays deleted. A failure is only
// reported as an event.
func (s *RecordHandlers) undoSignatures(ctx context.Context, image *catalogv1.Record, actor string) {
	manifests := s.Content.Manifests(image.GetTarget().GetDigest())
	for _, rec := range desired.Signatures(s.Node.Catalog(), image.GetRepository(), manifests...) {
		if !isDeletedWithImage(rec, image) && !catalog.Expired(rec) {
			continue
		}

		if err := s.undoSignature(ctx, rec, actor); err != nil {
			s.Events.ReportError("SignatureNotUndone", catalog.RefOf(rec).String(), "" /* prefix */, err)
		}
	}
}

// undoSignature publishes one signature again, provided that some registry still has it.
func (s *RecordHandlers) undoSignature(ctx context.Context, stored *catalogv1.Record, actor string) error {
	rec := s.Desired.Project(stored)
	if err := s.checkContentExists(ctx, catalog.RefOf(stored), rec.GetTarget().GetDigest()); err != nil {
		return err
	}
	_, err := s.Publisher.Undo(ctx, rec, actor)
	return err
}

// isDeletedWithImage reports whether a registry has deleted a signature together with its image.
func isDeletedWithImage(signature, image *catalogv1.Record) bool {
	if !catalog.Tombstone(signature) {
		return false
	}
	// In a tombstone, Origin is the site from whose registry the tag has vanished.
	if signature.GetOrigin() == "" {
		return false // A person has unpublished the tag.
	}

	// In a tombstone, PublishedAt is the time of the deletion.
	imageDeletedAt := image.GetPublishedAt().AsTime()
	signatureDeletedAt := signature.GetPublishedAt().AsTime()
	return imageDeletedAt.Sub(signatureDeletedAt) < jointDeletionWindow
}

// checkContentExists returns an error unless some registry still has an image, so that it can be published
// again. It checks this site's registry first, then the other members of headquarters, and then the groups
// below.
func (s *RecordHandlers) checkContentExists(ctx context.Context, ref catalog.Ref, digest string) error {
	var failures []string
	if s.Registry != nil {
		err := s.checkOwnRegistryHas(ctx, ref, digest)
		if err == nil {
			return nil
		}
		failures = append(failures, s.Config.Site+": "+wording.Error(err))
	}

	// Ask the other members for the manifest. Each answers only from its own content.
	// The purpose names the ref and the image (Root) for which the manifest is needed.
	rec, _ := s.Node.Catalog().Get(ref)
	purpose := &transferv1.Purpose{
		Repository: ref.Repository,
		Tag:        ref.Tag,
		Revision:   rec.GetRevision(),
		Root:       digest,
	}
	for _, m := range s.otherMembers() {
		const localOnly = true
		_, err := s.Sites.AskManifest(ctx, transfer.Source{Site: m.Site, Addr: m.Addr}, purpose, digest, localOnly)
		if err == nil {
			return nil
		}
		failures = append(failures, m.Site+": "+wording.Error(err))
	}

	// If a group below still has the image, headquarters fetches it from there. Each child may ask
	// further sites.
	children := s.Sites.ChildrenWith(ref.Repository)
	if _, err := s.Sites.AskManifests(ctx, children, purpose, digest, false /* localOnly */); err == nil {
		return nil
	}

	return status.Errorf(codes.FailedPrecondition,
		"no registry that answers, at headquarters or below, still has %s of %s (%s); push it again",
		digest, ref, strings.Join(failures, "; "))
}

// checkOwnRegistryHas returns an error unless this site's registry has all manifests and blobs of an image.
func (s *RecordHandlers) checkOwnRegistryHas(ctx context.Context, ref catalog.Ref, digest string) error {
	// The registry may keep the image in another repository than that of the ref.
	location := catalog.Ref{Repository: s.Registry.LocationOf(ref.Repository, digest), Tag: ref.Tag}
	target, _, err := s.Content.ReadClosure(ctx, location.Repository, digest)
	if err != nil {
		return err
	}
	return s.Auditor.CheckContent(ctx, location, target)
}
