package admin

import (
	"cmp"
	"context"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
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

	// The restore can't be finished while the agent is still loading the backup from its disk.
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
			if err == nil && req.GetMoveBack() {
				err = s.Node.MoveBack(ctx, actor, resp.GetEpoch())
			}
			if err != nil {
				return nil, catalogStatus(err)
			}
			return resp, nil
		})
}

// acceptEpoch runs at the leader, and accepts the given epoch. An empty epoch means the one that the parent
// offers. In the response, Held and HeldRevision describe the catalog that the group has had so far.
func (s *CatalogHandlers) acceptEpoch(ctx context.Context, actor, epoch string) (*adminv1.AcceptEpochResponse, error) {
	snap := s.Node.Catalog()

	// The group follows its parent unless ForeignEpoch or Detached returns a reason against that.
	followsParent := !s.Config.Headquarters() && s.Node.ForeignEpoch() == "" && s.Node.Detached() == ""

	// The group has a new epoch if its catalog was restored from earlier epochs (Ancestors), or if it is still
	// receiving an epoch (Accepted).
	hasNewEpoch := len(snap.Ancestors()) > 0 || snap.Accepted() != ""
	if epoch == "" && followsParent && hasNewEpoch {
		// The group has already switched to the new epoch, so report success and change nothing. A person, or
		// a script that runs after each restore, may accept the epoch late.
		oldPosition := snap.Position()
		return &adminv1.AcceptEpochResponse{
			Epoch:        cmp.Or(snap.Accepted(), oldPosition.GetEpoch()),
			Held:         oldPosition.GetEpoch(),
			HeldRevision: oldPosition.GetRevision(),
		}, nil
	}

	lossText := s.Node.EpochLoss(epoch)
	epoch, oldPosition, err := s.Node.AcceptEpoch(ctx, actor, epoch)
	if err != nil {
		return nil, err
	}

	s.Events.Normal("EpochAccepted", "",
		fmt.Sprintf("%s accepted epoch %s in place of epoch %s, which was held up to revision %d", actor, epoch,
			oldPosition.GetEpoch(), oldPosition.GetRevision()))
	return &adminv1.AcceptEpochResponse{
		Epoch:        epoch,
		Held:         oldPosition.GetEpoch(),
		HeldRevision: oldPosition.GetRevision(),
		Loses:        lossText,
	}, nil
}
