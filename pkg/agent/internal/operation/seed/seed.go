// Package seed fills a group from a disk instead of over its link. fanoutctl reads and writes the disk. This
// package lists the content that a group lacks, sends content for an export, and receives it during an import.
//
// The package has no state. The missing content follows from the catalog and from the reports of the sites.
// Only the files on the disk and the blobs in the registry are durable, and both appear only after their
// digest was verified. So after a crash on either side, the same command continues the work.
//
// Deliveries do not read from the disk, because a delivery needs all blobs of its image and may wait for the
// link. Instead, an import puts each blob into the repository of a pending record. Deliveries, other members
// and child groups find it there.
package seed

import (
	"context"
	"errors"
	"io"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	seedv1 "github.com/fanout-io/fanout/proto/fanout/seed/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/space"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
)

const (
	// partSize is the largest number of content bytes in one message.
	partSize = 2 << 20
	// pingTimeout limits the time for checking whether the registry still works.
	pingTimeout = 10 * time.Second
)

// Service implements the SeedService.
type Service struct {
	seedv1.UnimplementedSeedServiceServer
	*overview.Overview

	Content *source.Server
	Space   *space.Disk // It may be nil.
	Events  *telemetry.Events
}

// ReadSeed implements the SeedService. It sends a blob or a manifest of a published image, for an export.
// Package guard has already checked that the caller may read the repository of the ref.
func (s *Service) ReadSeed(req *seedv1.ReadSeedRequest, out grpc.ServerStreamingServer[seedv1.ReadSeedResponse]) error {
	ctx := out.Context()
	ref, err := overview.ParseRef(req.GetRef())
	if err != nil {
		return err
	}
	if err := s.requireRegistry(); err != nil {
		return err
	}

	// The caller may read only content that belongs to the ref. A tombstone is the record of a deleted ref.
	record, _ := s.Desired.Record(ref)
	if record == nil || catalog.Tombstone(record) || !s.Content.Local.IsUnder(ctx, record, req.GetDigest()) {
		return status.Errorf(codes.NotFound, "%s does not know it as a part of %s", s.Config.Site, ref)
	}

	if req.GetManifest() {
		m, err := s.Content.Local.ReadManifest(ctx, ref.Repository, req.GetDigest())
		if err != nil {
			return s.readError(ctx, err)
		}
		offset := min(max(req.GetOffset(), 0), int64(len(m.Content)))
		return out.Send(&seedv1.ReadSeedResponse{Data: m.Content[offset:]})
	}

	const toEnd = -1
	blob, err := s.Content.OpenBlob(ctx, ref.Repository, req.GetDigest(), req.GetOffset(), toEnd)
	if err != nil {
		return s.readError(ctx, err)
	}
	defer blob.Close()
	return s.sendInParts(ctx, blob, out.Send)
}

// sendInParts sends a blob in messages of at most partSize bytes.
func (s *Service) sendInParts(ctx context.Context, blob io.Reader, send func(*seedv1.ReadSeedResponse) error) error {
	for {
		data, err := io.ReadAll(io.LimitReader(blob, partSize))
		if err != nil {
			return s.readError(ctx, err)
		}
		if len(data) == 0 {
			return nil
		}
		if err := send(&seedv1.ReadSeedResponse{Data: data}); err != nil {
			return err
		}
	}
}

// readError returns the error for content that could not be read. If the registry works in general, the error
// has codes.NotFound, and the client continues with other content.
func (s *Service) readError(ctx context.Context, err error) error {
	if down := s.checkRegistry(ctx); down != nil {
		return down
	}
	return status.Errorf(codes.NotFound, "the registry of %s can't read it: %s", s.Config.Site, wording.Error(err))
}

// checkRegistry returns an error if the registry does not work at all.
func (s *Service) checkRegistry(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	if err := s.Registry.Ping(ctx); err != nil {
		return status.Errorf(codes.FailedPrecondition, "the registry of %s does not work: %s", s.Config.Site, wording.Error(err))
	}
	return nil
}

// requireRegistry returns an error if this site is a witness, which has no registry.
func (s *Service) requireRegistry() error {
	if s.Registry == nil {
		return status.Errorf(codes.FailedPrecondition, "%s is a witness and has no registry; use --server to connect to "+
			"another member of %s", s.Config.Site, s.Config.Group)
	}
	return nil
}

// clientFor returns a client of another member, and the context for a call on behalf of the caller. The client
// is nil if this agent should answer the call itself. That is the case if site is empty or is this site, or if
// the call was already forwarded.
func (s *Service) clientFor(ctx context.Context, site string) (seedv1.SeedServiceClient, context.Context, error) {
	if err := s.Node.CheckReplayed(); err != nil {
		return nil, ctx, err
	}
	if site == "" || site == s.Config.Site || peers.Forwarded(ctx) {
		return nil, ctx, nil
	}

	conn, err := s.Router.Peers.Conn(ctx, s.Node.Catalog().Member(site).GetFabricAddress())
	if err != nil {
		return nil, ctx, status.Errorf(codes.Unavailable, "%s can't be reached: %s", site, wording.Error(err))
	}
	return seedv1.NewSeedServiceClient(conn), peers.OnBehalf(ctx, callerName(ctx)), nil
}

// importer returns the member that imports for this group. That is the carrier, which normally fetches over
// the link, because a disk takes the place of the link. Headquarters has no link, so each of its sites imports
// for itself.
func (s *Service) importer() string {
	if s.Config.Headquarters() {
		return s.Config.Site
	}
	return s.Node.Roster().Carrier
}

// callerName returns the name of the user who made a call.
func callerName(ctx context.Context) string {
	if c, ok := guard.From(ctx); ok {
		return c.Name
	}
	return access.Local
}

// copyStream sends all messages of one stream to another one.
func copyStream[T any](recv func() (*T, error), send func(*T) error) error {
	for {
		m, err := recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := send(m); err != nil {
			return err
		}
	}
}
