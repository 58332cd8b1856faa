package admin

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// maxReceipts is the number of refs in one request for receipts.
const maxReceipts = 1000

// Receipts implements adminv1.AdminServiceServer.
func (s *SiteHandlers) Receipts(ctx context.Context, req *adminv1.ReceiptsRequest) (*adminv1.ReceiptsResponse, error) {
	if len(req.GetRefs()) > maxReceipts {
		return nil, status.Errorf(codes.InvalidArgument, "%d refs, at most %d", len(req.GetRefs()), maxReceipts)
	}
	return atSite(ctx, s.Base, req.GetSite(), req, adminv1.AdminServiceClient.Receipts,
		func() (*adminv1.ReceiptsResponse, error) {
			return s.Overview.SignReceipts(ctx, req)
		})
}

// Unused implements adminv1.AdminServiceServer.
func (s *SiteHandlers) Unused(ctx context.Context, req *adminv1.UnusedRequest) (*adminv1.UnusedResponse, error) {
	return s.Expiry.Unused(ctx, req)
}
