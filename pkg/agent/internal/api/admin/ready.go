package admin

import (
	"context"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Ready implements adminv1.AdminServiceServer.
func (s *Server) Ready(ctx context.Context, req *adminv1.ReadyRequest) (*adminv1.ReadyResponse, error) {
	return atSite(ctx, s, req.GetSite(), req, adminv1.AdminServiceClient.Ready, func() (*adminv1.ReadyResponse, error) {
		return s.Parts.Doctor.Readiness(ctx, req.GetNeeds()), nil
	})
}
