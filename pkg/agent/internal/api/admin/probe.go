package admin

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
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

// LastDelivered tells a member that shares this site's registry which image this member has last given a tag.
func (s *SiteHandlers) LastDelivered(
	_ context.Context, req *adminv1.LastDeliveredRequest,
) (*adminv1.LastDeliveredResponse, error) {
	ref, err := overview.ParseRef(req.GetRef())
	if err != nil {
		return nil, err
	}

	stored, err := s.Refs.Stored(ref)
	if err != nil {
		return nil, status.Errorf(codes.Unavailable, "reading the state of %s: %v", ref, err)
	}
	return &adminv1.LastDeliveredResponse{Digest: stored.Base}, nil
}
