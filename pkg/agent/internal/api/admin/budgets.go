package admin

import (
	"context"
	"strings"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Budgets returns the bandwidth budgets of the links. Each group has its own copy of them, so the call is
// never forwarded.
func (s *LinkHandlers) Budgets(context.Context, *adminv1.BudgetsRequest) (*adminv1.BudgetsResponse, error) {
	if err := s.Node.CheckReplayed(); err != nil {
		return nil, err
	}
	return &adminv1.BudgetsResponse{Budgets: s.Node.Catalog().Budgets()}, nil
}

// OverrideRate replaces the budget of a group's link for a limited time. As with a freeze, each group changes
// its own override, so a request for a group below is forwarded to that group.
func (s *LinkHandlers) OverrideRate(
	ctx context.Context, req *adminv1.OverrideRateRequest,
) (*adminv1.OverrideRateResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}

	req.Group = strings.TrimRight(req.GetGroup(), "/")
	if req.GetGroup() != "" && req.GetGroup() != s.Config.Group {
		return atGroupBelow(ctx, s.Base, actor, "override the budget of", req.GetGroup(), req,
			adminv1.AdminServiceClient.OverrideRate, func(*adminv1.OverrideRateResponse) {})
	}

	resp, err := s.Commands.Override(ctx, req.GetOverride(), actor)
	return resp, asStatus(err)
}
