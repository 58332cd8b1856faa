package admin

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// maxReceipts is the maximum number of refs in one request for receipts.
const maxReceipts = 1000

// Receipts returns a receipt for each requested ref, which is a site's statement of what it has delivered for
// that ref. The site signs the receipts with the key of its certificate, so that no agent on the route can
// forge them.
func (s *SiteHandlers) Receipts(ctx context.Context, req *adminv1.ReceiptsRequest) (*adminv1.ReceiptsResponse, error) {
	if count := len(req.GetRefs()) + len(req.GetImages()); count > maxReceipts {
		return nil, status.Errorf(codes.InvalidArgument, "%d refs, at most %d", count, maxReceipts)
	}
	return atSite(ctx, s.Base, req.GetSite(), req, adminv1.AdminServiceClient.Receipts,
		func() (*adminv1.ReceiptsResponse, error) {
			return s.Overview.SignReceipts(ctx, req)
		})
}

// Unused returns which of the given expired records are no longer present at any site of this group or below
// it.
func (s *SiteHandlers) Unused(ctx context.Context, req *adminv1.UnusedRequest) (*adminv1.UnusedResponse, error) {
	return s.Expiry.Unused(ctx, req)
}
