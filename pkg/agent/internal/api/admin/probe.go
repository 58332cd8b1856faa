package admin

import (
	"context"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// ProbeRegistry implements adminv1.AdminServiceServer.
func (s *SiteHandlers) ProbeRegistry(
	ctx context.Context, req *adminv1.ProbeRegistryRequest,
) (*adminv1.ProbeRegistryResponse, error) {
	return s.Sharing.Answer(ctx, req)
}
