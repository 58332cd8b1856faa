package admin

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/text/sentence"
)

// CheckStandby implements adminv1.AdminServiceServer. It runs at a standby, which is a witness of headquarters
// that can take its place. It looks for the members of headquarters, and returns the result together with any
// problem of the standby itself.
func (s *AccessHandlers) CheckStandby(
	ctx context.Context, _ *adminv1.CheckStandbyRequest,
) (*adminv1.CheckStandbyResponse, error) {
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
