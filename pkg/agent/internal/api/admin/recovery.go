package admin

import (
	"cmp"
	"context"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// FinishRestore completes the restore of headquarters from a backup. It reports the changes that the groups
// have and the backup lacks, takes them back into the catalog, and lets the groups follow the restored
// catalog. With the option "fresh", it starts an empty catalog instead.
func (s *CatalogHandlers) FinishRestore(
	ctx context.Context, req *adminv1.FinishRestoreRequest,
) (*adminv1.FinishRestoreResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	if err := s.requireHeadquarters("finish a restore"); err != nil {
		return nil, err
	}

	// The restore can't be finished while the agent is still loading the backup from its disk. A fresh start does
	// not need the backup.
	loading, loadErr := s.Boot.Loading()
	if loading && !req.GetFresh() {
		switch {
		case loadErr != nil:
			return nil, status.Errorf(codes.FailedPrecondition,
				"the agent can't load the backup: %v; correct that, or run 'fanoutctl catalog restore FILE'", loadErr)
		case req.GetOrder().GetDryRun():
			return &adminv1.FinishRestoreResponse{Loading: true}, nil
		default:
			return nil, status.Error(codes.Unavailable, "the agent still loads the backup: try again")
		}
	}

	return route.AtLeader(ctx, s.Router, actor, route.Ask, req, adminv1.AdminServiceClient.FinishRestore,
		func(ctx context.Context) (*adminv1.FinishRestoreResponse, error) {
			if req.GetFresh() {
				return &adminv1.FinishRestoreResponse{}, catalogStatus(s.Boot.StartFresh(ctx))
			}
			report, err := s.Node.FinishRestore(ctx, actor, req.GetOrder())
			if err != nil {
				return nil, catalogStatus(err)
			}
			return &adminv1.FinishRestoreResponse{Report: report}, nil
		})
}

// AcceptEpoch lets this group follow a catalog that does not continue the one it has. An epoch is the ID of
// one history of the catalog, and a restore from a backup starts a new one. With the option "move back", the
// group also gives up its tags and settings that are newer than the backup.
func (s *CatalogHandlers) AcceptEpoch(
	ctx context.Context, req *adminv1.AcceptEpochRequest,
) (*adminv1.AcceptEpochResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}

	return route.AtLeader(ctx, s.Router, actor, route.Ask, req, adminv1.AdminServiceClient.AcceptEpoch,
		func(ctx context.Context) (*adminv1.AcceptEpochResponse, error) {
			resp, err := s.acceptEpoch(ctx, actor, req.GetEpoch())
			if err != nil {
				return nil, catalogStatus(err)
			}
			if req.GetMoveBack() {
				if err := s.Node.MoveBack(ctx, actor, resp.GetEpoch()); err != nil {
					return nil, catalogStatus(err)
				}
			}
			return resp, nil
		})
}

// acceptEpoch runs at the leader, and accepts the given epoch. An empty epoch means the one that the parent
// offers. In the response, Held and HeldRevision describe the catalog that the group has had so far.
func (s *CatalogHandlers) acceptEpoch(ctx context.Context, actor, epoch string) (*adminv1.AcceptEpochResponse, error) {
	// A person, or a script that runs after each restore, may accept the epoch after the group has switched to
	// it. Report success in that case, and change nothing.
	snap := s.Node.Catalog()
	if epoch == "" && s.followsParent() && hasSwitchedEpoch(snap) {
		position := snap.Position()
		return &adminv1.AcceptEpochResponse{
			Epoch:        cmp.Or(snap.Accepted(), position.GetEpoch()),
			Held:         position.GetEpoch(),
			HeldRevision: position.GetRevision(),
		}, nil
	}

	// Describe what the group loses while it still has the old catalog.
	loss := s.Node.EpochLoss(epoch)
	accepted, oldPosition, err := s.Node.AcceptEpoch(ctx, actor, epoch)
	if err != nil {
		return nil, err
	}

	s.Events.Normal("EpochAccepted", noRef,
		fmt.Sprintf("%s accepted epoch %s in place of epoch %s, which was held up to revision %d", actor, accepted,
			oldPosition.GetEpoch(), oldPosition.GetRevision()))
	return &adminv1.AcceptEpochResponse{
		Epoch:        accepted,
		Held:         oldPosition.GetEpoch(),
		HeldRevision: oldPosition.GetRevision(),
		Loses:        loss,
	}, nil
}

// followsParent reports whether this group is connected to a parent, and has no objection to that parent's
// epoch. Only the leader knows that.
func (s *CatalogHandlers) followsParent() bool {
	if s.Config.Headquarters() {
		return false
	}
	refusesEpoch := s.Node.ForeignEpoch() != ""
	isAttached := s.Node.Detached() == ""
	return isAttached && !refusesEpoch
}

// hasSwitchedEpoch reports whether a catalog has left its first epoch, or is doing so now.
func hasSwitchedEpoch(snap *catalog.Snapshot) bool {
	continuesEarlierEpochs := len(snap.Ancestors()) > 0
	isReceivingNewEpoch := snap.Accepted() != ""
	return continuesEarlierEpochs || isReceivingNewEpoch
}
