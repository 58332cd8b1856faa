package admin

import (
	"context"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// ProbeRegistry lets another member find out whether it uses the same registry as this member. The caller has
// just written a random blob to its own registry, and the response reports whether this member's registry has
// that blob.
func (s *SiteHandlers) ProbeRegistry(
	ctx context.Context, req *adminv1.ProbeRegistryRequest,
) (*adminv1.ProbeRegistryResponse, error) {
	return s.Sharing.Answer(ctx, req)
}
