package admin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/retention/leftovers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/boot"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// CatalogHandlers implement the calls that save and restore the catalog, and that manage its policies, its
// pending deletions, and the takeover of repositories from Harbor's replication.
type CatalogHandlers struct {
	*Base
	Boot      *boot.Loader
	Desired   *desired.View
	Leftovers *leftovers.Tracker
}

// maxCatalogPart is the maximum number of bytes of a saved catalog in one message.
const maxCatalogPart = 1 << 20

// SaveCatalog streams a snapshot of the catalog. The call is not forwarded to the leader: every member saves
// its own copy, because it may be the last member that is left.
func (s *CatalogHandlers) SaveCatalog(
	_ *adminv1.SaveCatalogRequest, stream grpc.ServerStreamingServer[adminv1.SaveCatalogResponse],
) error {
	if _, err := s.actor(stream.Context()); err != nil {
		return err
	}

	snap, err := s.Node.CatalogToSave()
	if err != nil {
		return catalogStatus(err)
	}

	// The epoch is empty until the site has a catalog. During a resync, the group is receiving the catalog
	// again from its parent.
	hasCatalog := snap.Position().GetEpoch() != ""
	isResyncing := snap.Resyncing() != ""
	if !hasCatalog || isResyncing {
		return status.Errorf(codes.FailedPrecondition,
			"site %s has no complete catalog now: it is being created, received or restored", s.Config.Site)
	}

	send := func(part []byte) error { return stream.Send(&adminv1.SaveCatalogResponse{Data: part}) }
	// The portable form can be restored by a group at any feature level.
	_, err = snap.Portable().WriteTo(partWriter(send))
	return err
}

// partWriter is an io.Writer that passes its data to a function, in parts of at most maxCatalogPart bytes.
type partWriter func([]byte) error

func (w partWriter) Write(b []byte) (int, error) {
	n := 0
	for n < len(b) {
		end := min(n+maxCatalogPart, len(b))
		if err := w(b[n:end]); err != nil {
			return n, err
		}
		n = end
	}
	return n, nil
}

// partReader is an io.Reader for data that arrives in the messages of a stream.
type partReader struct {
	next func() ([]byte, error) // returns the data of the next message
	part []byte                 // the unread rest of the current message
}

func (r *partReader) Read(b []byte) (int, error) {
	for len(r.part) == 0 {
		part, err := r.next()
		if err != nil {
			return 0, err
		}
		r.part = part
	}

	n := copy(b, r.part)
	r.part = r.part[n:]
	return n, nil
}

// restoreStream is the stream on which a client uploads a saved catalog.
type restoreStream = grpc.ClientStreamingServer[adminv1.RestoreCatalogRequest, adminv1.RestoreCatalogResponse]

// RestoreCatalog receives a catalog that SaveCatalog has written, and restores it at the leader of
// headquarters. Other members relay the upload to the leader.
func (s *CatalogHandlers) RestoreCatalog(stream restoreStream) error {
	ctx := stream.Context()
	actor, err := s.actor(ctx)
	if err != nil {
		return err
	}
	if err := s.requireHeadquarters("restore the catalog"); err != nil {
		return err
	}

	// The agent may still be loading a saved catalog from its disk. Wait for that, because the roles and
	// revocations in that catalog decide whether this call is allowed.
	if err := s.Boot.Await(ctx); err != nil {
		return catalogStatus(err)
	}

	leader, err := s.Router.Leader(ctx, route.Ask)
	if err != nil {
		return err
	}
	if leader != nil { // Another member is the leader.
		to, err := leader.RestoreCatalog(peers.OnBehalf(ctx, actor))
		return route.RelayUp(stream, to, err)
	}
	return s.restoreUpload(ctx, actor, stream)
}

// restoreUpload implements RestoreCatalog at the leader.
func (s *CatalogHandlers) restoreUpload(ctx context.Context, actor string, stream restoreStream) error {
	// The whole upload is validated before anything changes. The catalog would not fit into memory twice, so
	// the upload is copied to a temporary file, from which the restore reads it again.
	file, err := os.CreateTemp(s.Config.DataDir, "restore-")
	if err != nil {
		return catalogStatus(err)
	}
	defer file.Close()
	// The open file is unlinked at once, so that a crash leaves nothing behind.
	_ = os.Remove(file.Name())

	saved, numRecords, err := receiveCatalog(stream, file)
	if err != nil {
		return catalogStatus(err)
	}

	position, err := s.restoreFromFile(ctx, actor, saved, file)
	if err != nil {
		s.Logger.Warn("restoring a catalog", "actor", actor, "error", err)
		return catalogStatus(err)
	}
	s.Events.Normal("CatalogRestored", noRef, describeRestore(actor, saved, numRecords, position))

	// A dry run of FinishRestore provides the report for the response. Its error is ignored, because the
	// restore itself has succeeded.
	report, _ := s.Node.FinishRestore(ctx, actor, &treev1.RecoveryOrder{DryRun: true})
	return stream.SendAndClose(&adminv1.RestoreCatalogResponse{
		Epoch:    position.GetEpoch(),
		From:     saved.Position().GetEpoch(),
		Revision: position.GetRevision(),
		Records:  uint64(numRecords),
		Report:   report,
	})
}

// receiveCatalog validates an uploaded catalog, and copies its bytes to file. To save memory, saved lacks most
// records. They are only counted.
func receiveCatalog(stream restoreStream, file io.Writer) (saved *catalog.Snapshot, numRecords int, err error) {
	upload := &partReader{next: func() ([]byte, error) {
		r, err := stream.Recv()
		return r.GetData(), err
	}}
	saved, err = catalog.Scan(io.TeeReader(upload, file), func(*catalogv1.Record) error {
		numRecords++
		return nil
	})
	return saved, numRecords, err
}

// restoreFromFile restores the catalog saved, whose records are in file. It returns the epoch and the revision
// from which the restored catalog continues.
func (s *CatalogHandlers) restoreFromFile(
	ctx context.Context, actor string, saved *catalog.Snapshot, file *os.File,
) (position *catalogv1.Position, err error) {
	// Supersede runs the function, and then removes any saved catalog that still waits on the disk, since
	// loading it would undo the restore.
	err = s.Boot.Supersede(ctx, func() (restoreErr error) {
		position, restoreErr = s.Node.RestoreRecords(ctx, actor, saved, boot.RecordsIn(file))
		return restoreErr
	})
	return position, err
}

// describeRestore returns the text of the event for a restore that continues from position.
func describeRestore(actor string, saved *catalog.Snapshot, numRecords int, position *catalogv1.Position) string {
	records := phrase.Count(numRecords, "record")
	policies := phrase.Count(len(saved.Policies()), "policy", "policies")
	rollouts := phrase.Count(len(saved.Rollouts()), "rollout")
	return fmt.Sprintf("%s restored a catalog of %s, %s and %s, saved in epoch %s; it continues from revision %d in epoch %s",
		actor, records, policies, rollouts, saved.Position().GetEpoch(), position.GetRevision(), position.GetEpoch())
}

// catalogStatus converts an error from saving or restoring the catalog into a gRPC status error. It returns
// nil if err is nil.
func catalogStatus(err error) error {
	switch {
	case errors.Is(err, tree.ErrRefused):
		return status.Error(codes.FailedPrecondition, err.Error())
	case errors.Is(err, tree.ErrNotRoot):
		return status.Error(codes.Unavailable, "the root of the group has just changed")
	case errors.Is(err, catalog.ErrCorrupt):
		return status.Error(codes.InvalidArgument, err.Error())
	case errors.Is(err, tree.ErrUnknownOutcome):
		return status.Error(codes.Aborted, wording.Error(err))
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return status.Error(status.FromContextError(err).Code(), wording.Error(err))
	}

	if _, ok := status.FromError(err); ok {
		return err
	}
	return status.Error(codes.Unavailable, wording.Error(err))
}
