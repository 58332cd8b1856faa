package admin

import (
	"context"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/app/settings"
	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/faults"
	"github.com/fanout-io/fanout/pkg/agent/internal/operation/promotion"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/budgets"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// SettingsHandlers implement the methods that change the settings: budgets, policies, plans, the settings of
// groups, and roles. They run at the leader of headquarters.
//
// All methods take the same two steps:
//
//  1. prepare computes the change from one snapshot of the catalog, with all errors and warnings. A dry run ends
//     here.
//  2. commit proposes the change as one raft entry. The catalog refuses the entry if the settings have changed
//     since the snapshot, and commit then prepares the change again.
//
// Only the raft entry is durable, so after a crash either all of a change is applied or none of it.
type SettingsHandlers struct {
	*Base
	// Turn serializes the changes. commit holds it.
	Turn       *wait.Lock
	Faults     *faults.Known
	Commands   *budgets.Commands
	Promotions *promotion.Planner
	Content    *source.Local
}

// ApplySettings implements adminv1.AdminServiceServer.
func (s *SettingsHandlers) ApplySettings(
	ctx context.Context, req *adminv1.ApplySettingsRequest,
) (*adminv1.ApplySettingsResponse, error) {
	return atHeadquarters(ctx, s.Base, "apply settings", route.ChangeCatalog, req,
		adminv1.AdminServiceClient.ApplySettings, s.applySettings)
}

// applySettings merges the request's documents with the stored settings, and commits the result unless the
// request is a dry run.
func (s *SettingsHandlers) applySettings(
	ctx context.Context, req *adminv1.ApplySettingsRequest, actor string,
) (*adminv1.ApplySettingsResponse, error) {
	run := s.commit
	if req.GetDryRun() {
		run = s.prepare
	}

	// The function below computes the requested change from the current settings. commit calls it again for
	// each attempt, so resp always belongs to the last one.
	var resp *adminv1.ApplySettingsResponse
	change, err := run(ctx, actor, func(snap *catalog.Snapshot) (*adminv1.CheckSettingsRequest, error) {
		merged, err := settings.Merge(settings.Stored(snap), req)
		if err != nil {
			return nil, err
		}
		resp = merged.Response
		return merged.Requests, nil
	})
	if err != nil {
		return nil, err
	}

	if !req.GetDryRun() {
		if err := s.confirmAfterRestore(ctx, req); err != nil {
			return nil, changeStatus(err)
		}
	}

	resp.Warnings = change.warnings
	resp.RemovedProtections = change.removedProtections
	resp.Effects = change.effects
	return resp, nil
}

// CheckSettings implements adminv1.AdminServiceServer. It returns the warnings and effects of a change without
// making it.
func (s *SettingsHandlers) CheckSettings(
	ctx context.Context, req *adminv1.CheckSettingsRequest,
) (*adminv1.CheckSettingsResponse, error) {
	return atHeadquarters(ctx, s.Base, "apply settings", route.ChangeCatalog, req, adminv1.AdminServiceClient.CheckSettings,
		func(ctx context.Context, req *adminv1.CheckSettingsRequest, actor string) (*adminv1.CheckSettingsResponse, error) {
			c, err := s.prepare(ctx, actor, fixedEdit(req))
			if err != nil {
				return nil, err
			}
			return &adminv1.CheckSettingsResponse{Warnings: c.warnings, Effects: c.effects}, nil
		})
}

// SetBudgets implements adminv1.AdminServiceServer.
func (s *SettingsHandlers) SetBudgets(
	ctx context.Context, req *adminv1.SetBudgetsRequest,
) (*adminv1.SetBudgetsResponse, error) {
	return atHeadquarters(ctx, s.Base, "set budgets", route.ChangeCatalog, req, adminv1.AdminServiceClient.SetBudgets,
		func(ctx context.Context, req *adminv1.SetBudgetsRequest, actor string) (*adminv1.SetBudgetsResponse, error) {
			c, err := s.commit(ctx, actor, fixedEdit(&adminv1.CheckSettingsRequest{Budgets: req}))
			if err != nil {
				return nil, err
			}
			return &adminv1.SetBudgetsResponse{
				Budgets:            c.draft.Result().Budgets(),
				Warnings:           c.warnings,
				RemovedProtections: c.removedProtections,
			}, nil
		})
}

// SetPolicies implements adminv1.AdminServiceServer.
func (s *SettingsHandlers) SetPolicies(
	ctx context.Context, req *adminv1.SetPoliciesRequest,
) (*adminv1.SetPoliciesResponse, error) {
	return atHeadquarters(ctx, s.Base, "set policies", route.ChangeCatalog, req, adminv1.AdminServiceClient.SetPolicies,
		func(ctx context.Context, req *adminv1.SetPoliciesRequest, actor string) (*adminv1.SetPoliciesResponse, error) {
			c, err := s.commit(ctx, actor, fixedEdit(&adminv1.CheckSettingsRequest{Policies: req}))
			if err != nil {
				return nil, err
			}
			return &adminv1.SetPoliciesResponse{
				Policies:           c.draft.Result().Policies(),
				Warnings:           c.warnings,
				RemovedProtections: c.removedProtections,
			}, nil
		})
}

// SetPlan implements adminv1.AdminServiceServer.
func (s *SettingsHandlers) SetPlan(
	ctx context.Context, req *adminv1.SetPlanRequest,
) (*adminv1.SetPlanResponse, error) {
	return atHeadquarters(ctx, s.Base, "store plans", route.ChangeCatalog, req, adminv1.AdminServiceClient.SetPlan,
		func(ctx context.Context, req *adminv1.SetPlanRequest, actor string) (*adminv1.SetPlanResponse, error) {
			c, err := s.commit(ctx, actor, fixedEdit(&adminv1.CheckSettingsRequest{Plans: []*adminv1.SetPlanRequest{req}}))
			if err != nil {
				return nil, err
			}
			return &adminv1.SetPlanResponse{
				Plans:              s.Node.Catalog().Plans(),
				Unchanged:          len(req.GetFile()) > 0 && len(c.draft.Changes()) == 0,
				Warnings:           c.warnings,
				RemovedProtections: c.removedProtections,
			}, nil
		})
}

// SetGroupConfigs implements adminv1.AdminServiceServer.
func (s *SettingsHandlers) SetGroupConfigs(
	ctx context.Context, req *adminv1.SetGroupConfigsRequest,
) (*adminv1.SetGroupConfigsResponse, error) {
	return atHeadquarters(ctx, s.Base, "apply the settings of groups", route.ChangeCatalog, req,
		adminv1.AdminServiceClient.SetGroupConfigs,
		func(ctx context.Context, req *adminv1.SetGroupConfigsRequest, actor string) (*adminv1.SetGroupConfigsResponse, error) {
			c, err := s.commit(ctx, actor, fixedEdit(&adminv1.CheckSettingsRequest{Groups: req}))
			if err != nil {
				return nil, err
			}
			return &adminv1.SetGroupConfigsResponse{RemovedProtections: c.removedProtections}, nil
		})
}

// SetAccess implements adminv1.AdminServiceServer.
func (s *SettingsHandlers) SetAccess(
	ctx context.Context, req *adminv1.SetAccessRequest,
) (*adminv1.SetAccessResponse, error) {
	return atHeadquarters(ctx, s.Base, "decide who may do what", route.ChangeCatalog, req,
		adminv1.AdminServiceClient.SetAccess,
		func(ctx context.Context, req *adminv1.SetAccessRequest, actor string) (*adminv1.SetAccessResponse, error) {
			c, err := s.commit(ctx, actor, fixedEdit(&adminv1.CheckSettingsRequest{Access: req}))
			if err != nil {
				return nil, err
			}
			return &adminv1.SetAccessResponse{
				Access:             pull.WithoutAccounts(s.Node.Catalog().Access()),
				Warnings:           c.warnings,
				RemovedProtections: c.removedProtections,
			}, nil
		})
}
