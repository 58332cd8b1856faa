package admin

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/peers"
)

// maxReceipts is the number of refs in one request for receipts.
const maxReceipts = 1000

// Receipts implements adminv1.AdminServiceServer.
func (s *Server) Receipts(ctx context.Context, req *adminv1.ReceiptsRequest) (*adminv1.ReceiptsResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	if len(req.GetRefs()) > maxReceipts {
		return nil, status.Errorf(codes.InvalidArgument, "%d refs, at most %d", len(req.GetRefs()), maxReceipts)
	}
	if s.isOwn(req.GetSite()) {
		return s.Parts.Overview.SignReceipts(ctx, req)
	}
	return atRoot(ctx, s, actor, askRoot, req, adminv1.AdminServiceClient.Receipts,
		func(ctx context.Context) (*adminv1.ReceiptsResponse, error) {
			client, err := s.Parts.Overview.Reach(ctx, req.GetSite())
			if err != nil {
				return nil, err
			}
			return client.Receipts(peers.OnBehalf(ctx, actor), req)
		})
}

// Unused implements adminv1.AdminServiceServer.
func (s *Server) Unused(ctx context.Context, req *adminv1.UnusedRequest) (*adminv1.UnusedResponse, error) {
	return s.Parts.Expiry.Unused(ctx, req)
}
