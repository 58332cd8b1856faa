package admin

import (
	"context"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/api/route"
)

// CheckSettings implements adminv1.AdminServiceServer. It runs the checks of the methods that make the changes.
func (s *Server) CheckSettings(ctx context.Context, req *adminv1.CheckSettingsRequest) (*adminv1.CheckSettingsResponse, error) {
	return atHeadquarters(ctx, s.CatalogHandlers.Base, "apply settings", route.ChangeCatalog, req,
		adminv1.AdminServiceClient.CheckSettings, s.checkSettings)
}

func (s *Server) checkSettings(ctx context.Context, req *adminv1.CheckSettingsRequest, actor string) (*adminv1.CheckSettingsResponse, error) {
	resp := &adminv1.CheckSettingsResponse{}
	if req.GetGroups() != nil {
		if _, err := s.checkGroupConfigs(ctx, req.GetGroups().GetConfigs()); err != nil {
			return nil, err
		}
		s.previewGroupConfigs(ctx, req.GetGroups().GetConfigs(), resp)
	}
	if req.GetBudgets() != nil {
		r, err := s.LinkHandlers.Commands.Check(req.GetBudgets(), req.GetGroups().GetConfigs())
		if err != nil {
			return nil, err
		}
		resp.Warnings = append(resp.Warnings, r.GetWarnings()...)
	}
	if req.GetPolicies() != nil {
		if _, err := s.checkPolicies(req.GetPolicies()); err != nil {
			return nil, err
		}
	}
	for _, one := range req.GetPlans() {
		r, _, err := s.RolloutHandlers.Planner.CheckPlan(one, req.GetGroups().GetConfigs())
		if err != nil {
			return nil, err
		}
		resp.Warnings = append(resp.Warnings, r.GetWarnings()...)
	}
	if req.GetAccess() != nil {
		if err := s.checkAccess(ctx, req.GetAccess(), actor); err != nil {
			return nil, err
		}
	}
	return resp, nil
}
