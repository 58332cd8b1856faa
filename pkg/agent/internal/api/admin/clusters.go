package admin

import (
	"context"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
)

// ReportCluster stores a report of which images run at a cluster, in place of that cluster's last report. The
// leader handles the call. The response lists the repositories that were in the last report and are not in the
// new one.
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

// applyClusterReport stores a report, or retires the cluster if the request asks for that.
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

// Running reports how the requested images run at the clusters of this group. Only the groups above call it.
// Their calls always arrive at the leader, so the call is never forwarded.
func (s *SiteHandlers) Running(ctx context.Context, req *adminv1.RunningRequest) (*adminv1.RunningResponse, error) {
	return s.Clusters.Answer(ctx, req)
}
