package admin

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/text/sentence"
)

// CheckStandby implements adminv1.AdminServiceServer.
func (s *AccessHandlers) CheckStandby(ctx context.Context, _ *adminv1.CheckStandbyRequest) (*adminv1.CheckStandbyResponse, error) {
	if _, err := s.actor(ctx); err != nil {
		return nil, err
	}
	if !s.Config.Raft.Standby {
		return nil, status.Errorf(codes.FailedPrecondition, "%s does not run as a standby", s.Config.Site)
	}

	found, err := s.Node.FindHeadquarters(ctx)
	if err != nil {
		return nil, catalogStatus(err)
	}

	problem, _ := sentence.Fields(s.Issuer.StandbyProblem())
	return &adminv1.CheckStandbyResponse{Headquarters: found, Problem: problem}, nil
}
