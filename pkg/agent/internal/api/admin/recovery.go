package admin

import (
	"cmp"
	"context"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/api/route"
)

// FinishRestore implements adminv1.AdminServiceServer.
func (s *CatalogHandlers) FinishRestore(
	ctx context.Context, req *adminv1.FinishRestoreRequest,
) (*adminv1.FinishRestoreResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	if err := s.headquarters("finish a restore"); err != nil {
		return nil, err
	}
	switch loading, err := s.Boot.Loading(); {
	case !loading || req.GetFresh():
	case err != nil:
		return nil, status.Errorf(codes.FailedPrecondition,
			"the agent can't load the backup: %v; correct that, or run 'fanoutctl catalog restore FILE'", err)
	case req.GetOrder().GetDryRun():
		return &adminv1.FinishRestoreResponse{Loading: true}, nil
	default:
		return nil, status.Error(codes.Unavailable, "the agent still loads the backup: try again")
	}
	return route.AtRoot(ctx, s.Router, actor, route.Ask, req, adminv1.AdminServiceClient.FinishRestore,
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

// AcceptEpoch implements adminv1.AdminServiceServer.
func (s *CatalogHandlers) AcceptEpoch(
	ctx context.Context, req *adminv1.AcceptEpochRequest,
) (*adminv1.AcceptEpochResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	return route.AtRoot(ctx, s.Router, actor, route.Ask, req, adminv1.AdminServiceClient.AcceptEpoch,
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

func (s *CatalogHandlers) acceptEpoch(ctx context.Context, actor, epoch string) (*adminv1.AcceptEpochResponse, error) {
	snap := s.Node.Catalog()
	followsParent := !s.Config.Headquarters() && s.Node.ForeignEpoch() == "" && s.Node.Detached() == ""
	hasNewEpoch := len(snap.Ancestors()) > 0 || snap.Accepted() != ""
	if epoch == "" && followsParent && hasNewEpoch {
		// The group was quicker than the person, or than a script that accepts after each restore.
		held := snap.Position()
		return &adminv1.AcceptEpochResponse{Epoch: cmp.Or(snap.Accepted(), held.GetEpoch()), Held: held.GetEpoch(),
			HeldRevision: held.GetRevision()}, nil
	}
	loses := s.Node.EpochLoss(epoch)
	epoch, held, err := s.Node.AcceptEpoch(ctx, actor, epoch)
	if err != nil {
		return nil, err
	}
	s.Events.Normal("EpochAccepted", "",
		fmt.Sprintf("%s accepted epoch %s in place of epoch %s, which was held up to revision %d", actor, epoch,
			held.GetEpoch(), held.GetRevision()))
	return &adminv1.AcceptEpochResponse{Epoch: epoch, Held: held.GetEpoch(), HeldRevision: held.GetRevision(), Loses: loses}, nil
}
