package admin

import (
	"context"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
)

// ReportCluster implements adminv1.AdminServiceServer.
func (s *SiteHandlers) ReportCluster(
	ctx context.Context, req *adminv1.ReportClusterRequest,
) (*adminv1.ReportClusterResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	return route.AtLeader(ctx, s.Router, actor, route.Explain, req, adminv1.AdminServiceClient.ReportCluster,
		func(ctx context.Context) (*adminv1.ReportClusterResponse, error) {
			before := s.Clusters.Repositories(req.GetCluster())
			if err := s.applyClusterReport(ctx, req, actor); err != nil {
				return nil, asStatus(err)
			}
			after := s.Clusters.Repositories(req.GetCluster())
			dropped := slices.DeleteFunc(before, func(repository string) bool {
				_, stays := slices.BinarySearch(after, repository)
				return stays
			})
			return &adminv1.ReportClusterResponse{Group: s.Config.Group, Dropped: dropped}, nil
		})
}

func (s *SiteHandlers) applyClusterReport(ctx context.Context, req *adminv1.ReportClusterRequest, actor string) error {
	if !req.GetRetire() {
		return s.Clusters.Take(ctx, req, actor)
	}
	if len(req.GetImages()) > 0 {
		return status.Error(codes.InvalidArgument, "a report that retires its cluster can't name images")
	}
	if err := s.Clusters.Retire(ctx, req.GetCluster(), actor); err != nil {
		return err
	}
	s.Events.Normal("ClusterRetired", "", req.GetCluster()+", by "+actor)
	return nil
}

// Running implements adminv1.AdminServiceServer. The groups above call it through the tunnel, which ends at the leader.
func (s *SiteHandlers) Running(ctx context.Context, req *adminv1.RunningRequest) (*adminv1.RunningResponse, error) {
	return s.Clusters.Answer(ctx, req)
}
