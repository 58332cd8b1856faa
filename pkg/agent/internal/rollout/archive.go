package rollout

import (
	"context"
	"iter"
	"log/slog"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// archiveInterval is the time between two searches for rollouts to archive.
const archiveInterval = time.Minute

// archiver compresses rollouts that ended long ago, so that headquarters can keep them for a year.
type archiver struct {
	propose func(ctx context.Context, actor string, c *catalogv1.Change) error
	logger  *slog.Logger
	// nextRun is the earliest time of the next search.
	nextRun time.Time
	// failed contains the IDs of the rollouts that could not be archived. This leader does not try them again,
	// but the next leader does.
	failed map[string]bool
}

// update archives the rollouts that are due. It does nothing if it has run within archiveInterval.
func (a *archiver) update(ctx context.Context, now time.Time, snap *catalog.Snapshot) {
	if now.Before(a.nextRun) {
		return
	}
	a.nextRun = now.Add(archiveInterval)

	for _, r := range snap.Archivable() {
		if a.failed[r.GetId()] {
			continue
		}

		err := a.archive(ctx, r)
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			if a.failed == nil {
				a.failed = map[string]bool{}
			}
			a.failed[r.GetId()] = true
			a.logger.Warn("a rollout can't be archived", "rollout", r.GetId(), "error", err)
		}
	}
}

// archive compresses a rollout, and proposes to replace it with the result.
func (a *archiver) archive(ctx context.Context, r *catalogv1.Rollout) error {
	packed, err := catalog.Archive(r)
	if err != nil {
		return err
	}
	change := &catalogv1.Change_ArchiveRollout{ArchiveRollout: &catalogv1.ArchiveRollout{Rollout: packed}}
	return a.propose(ctx, "fanout", &catalogv1.Change{Kind: change})
}

// ArchivedOutlines yields the archived rollouts, newest first, without their groups and steps. It unpacks each
// rollout only when the iteration reaches it.
func ArchivedOutlines(snap *catalog.Snapshot, logger *slog.Logger) iter.Seq[*catalogv1.Rollout] {
	return func(yield func(*catalogv1.Rollout) bool) {
		for _, a := range slices.Backward(snap.Archived()) {
			r, err := catalog.Outline(a)
			if err != nil {
				logger.Warn("an archived rollout can't be read", "rollout", a.GetId(), "error", err)
				continue
			}

			outline := &catalogv1.Rollout{
				Id:           r.GetId(),
				Items:        r.GetItems(),
				Phase:        r.GetPhase(),
				Reason:       r.GetReason(),
				Wave:         r.GetWave(),
				Waves:        r.GetWaves(),
				Actor:        r.GetActor(),
				Started:      r.GetStarted(),
				Ended:        r.GetEnded(),
				SupersededBy: r.GetSupersededBy(),
				Why:          r.GetWhy(),
				Settled:      r.GetSettled(),
				Release:      r.GetRelease(),
				Undone:       r.GetUndone(),
				Plan:         &catalogv1.Plan{Name: r.GetPlan().GetName()},
			}
			if !yield(outline) {
				return
			}
		}
	}
}

const (
	// maxListPartBytes is the approximate size of the archived rollouts in one message if the list is sent in parts.
	maxListPartBytes = 1 << 20
	// maxListBytes is their approximate maximum size if the list is sent in one message. Older rollouts are left out.
	maxListBytes = 8 << 20
)

// List sends the rollouts, newest first. If req asks for the archived rollouts, they follow. The archived rollouts
// may need hundreds of MiB in total, so the request can ask for several messages instead of one.
func List(
	snap *catalog.Snapshot, req *adminv1.RolloutsRequest, now time.Time, logger *slog.Logger,
	send func(*adminv1.RolloutsResponse) error,
) error {
	resp := &adminv1.RolloutsResponse{Rollouts: snap.Rollouts(), AsOf: timestamppb.New(now)}
	slices.Reverse(resp.Rollouts)
	for i, r := range resp.Rollouts {
		resp.Rollouts[i] = WithKept(snap, r) // adds the images that groups still serve after a rollback
	}
	if !req.GetArchived() {
		return send(resp)
	}

	// In a watch, each further message is a new list, so it can't be sent in parts.
	archived := ArchivedOutlines(snap, logger)
	if req.GetParts() && !req.GetWatch() {
		return sendInParts(resp, archived, send)
	}

	size := 0
	for r := range archived {
		size += proto.Size(r)
		if size > maxListBytes {
			break
		}
		resp.Rollouts = append(resp.Rollouts, r)
	}
	return send(resp)
}

// sendInParts sends resp followed by the archived rollouts, in messages of about maxListPartBytes.
func sendInParts(
	resp *adminv1.RolloutsResponse, archived iter.Seq[*catalogv1.Rollout], send func(*adminv1.RolloutsResponse) error,
) error {
	size := 0
	for r := range archived {
		size += proto.Size(r)
		if size > maxListPartBytes {
			if err := send(resp); err != nil {
				return err
			}
			resp = &adminv1.RolloutsResponse{AsOf: resp.GetAsOf()}
			size = 0
		}
		resp.Rollouts = append(resp.Rollouts, r)
	}
	return send(resp)
}
