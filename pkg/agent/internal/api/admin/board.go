package admin

import (
	"context"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
)

// Board implements adminv1.AdminServiceServer. The leader answers the call. While the group has no leader, this member
// answers with what it knows itself.
func (s *StatusHandlers) Board(ctx context.Context, req *adminv1.BoardRequest) (*adminv1.BoardResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}

	// The request is limited, and not its answer, so that the links of other regions stay quiet.
	groups, ok := guard.RegionOf(ctx).Select(req.GetGroups())
	if !ok {
		return &adminv1.BoardResponse{}, nil
	}
	req = &adminv1.BoardRequest{Groups: groups, Polling: req.GetPolling()}

	answer := func(ctx context.Context) (*adminv1.BoardResponse, error) { return s.Overview.Board(ctx, req), nil }
	resp, err := route.AtLeader(ctx, s.Router, actor, route.Explain, req, adminv1.AdminServiceClient.Board, answer)
	if route.IsNoLeader(err) && !peers.Forwarded(ctx) && s.Node.LogRead() {
		return answer(ctx)
	}
	return resp, err
}
