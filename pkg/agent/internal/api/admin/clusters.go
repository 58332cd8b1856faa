package admin

import (
	"context"

	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/api/route"
)

// ReportCluster implements adminv1.AdminServiceServer.
func (s *SiteHandlers) ReportCluster(
	ctx context.Context, req *adminv1.ReportClusterRequest,
) (*adminv1.ReportClusterResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	return route.AtRoot(ctx, s.Router, actor, route.Explain, req, adminv1.AdminServiceClient.ReportCluster,
		func(ctx context.Context) (*adminv1.ReportClusterResponse, error) {
			err := s.Clusters.Take(ctx, req, actor)
			if _, hasCode := status.FromError(err); !hasCode {
				return nil, changeStatus(err)
			}
			return &adminv1.ReportClusterResponse{Group: s.Config.Group}, err
		})
}

// Running implements adminv1.AdminServiceServer. The groups above call it through the tunnel, which ends at the leader.
func (s *SiteHandlers) Running(ctx context.Context, req *adminv1.RunningRequest) (*adminv1.RunningResponse, error) {
	return s.Clusters.Answer(ctx, req)
}
