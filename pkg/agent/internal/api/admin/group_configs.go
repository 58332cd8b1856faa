package admin

import (
	"context"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/faults"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// GroupConfigs implements adminv1.AdminServiceServer. Each group has its own copy of them.
func (s *CatalogHandlers) GroupConfigs(context.Context, *adminv1.GroupConfigsRequest) (*adminv1.GroupConfigsResponse, error) {
	if err := s.Node.CheckReplayed(); err != nil {
		return nil, err
	}
	return &adminv1.GroupConfigsResponse{Configs: s.Node.Catalog().GroupConfigs()}, nil
}

// SetGroupConfigs implements adminv1.AdminServiceServer.
func (s *CatalogHandlers) SetGroupConfigs(
	ctx context.Context, req *adminv1.SetGroupConfigsRequest,
) (*adminv1.SetGroupConfigsResponse, error) {
	return atHeadquarters(ctx, s.Base, "apply the settings of groups", route.ChangeCatalog, req,
		adminv1.AdminServiceClient.SetGroupConfigs, s.setGroupConfigs)
}

func (s *CatalogHandlers) setGroupConfigs(
	ctx context.Context, req *adminv1.SetGroupConfigsRequest, actor string,
) (*adminv1.SetGroupConfigsResponse, error) {
	change, err := s.checkGroupConfigs(ctx, req.GetConfigs())
	if err != nil {
		return nil, err
	}
	unchanged, err := s.Node.ChangeOrReason(ctx, actor, change)
	if err != nil {
		return nil, asStatus(err)
	}
	if unchanged == "" {
		s.Events.Normal("GroupConfigsSet", "", fmt.Sprintf("%d, by %s", len(req.GetConfigs().GetConfigs()), actor))
	}
	return &adminv1.SetGroupConfigsResponse{}, nil
}

// checkGroupConfigs returns the change for some documents, unless it would be refused or one of them could never apply.
func (s *CatalogHandlers) checkGroupConfigs(ctx context.Context, all *catalogv1.GroupConfigs) (*catalogv1.Change, error) {
	if s.Node.WaitForLevel(ctx, catalog.GroupConfigLevel); s.Node.Catalog().Level() < catalog.GroupConfigLevel {
		return nil, status.Errorf(codes.FailedPrecondition, "the settings of groups can't be stored yet: upgrade all members of %s first",
			s.Config.Group)
	}
	change, err := catalog.GroupConfigsChange(all)
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	for _, c := range all.GetConfigs() {
		for _, p := range c.GetGroups() {
			if err := pattern.Groups(s.Config.Group).Check(p); err != nil {
				return nil, status.Errorf(codes.InvalidArgument, "Group %s: groups: %v", c.GetName(), err)
			}
		}
	}
	return change, nil
}

// previewGroupConfigs adds the warnings and the effects of some documents to a response.
func (s *Server) previewGroupConfigs(ctx context.Context, all *catalogv1.GroupConfigs, resp *adminv1.CheckSettingsResponse) {
	base := s.CatalogHandlers.Base
	snap := base.Node.Catalog()
	resp.Warnings = append(resp.Warnings, faults.FabricOf(snap, base.Config.Group).GroupConfigs(all)...)
	effects, skipped := desired.Effects(snap, all, func(r *catalogv1.Record) (blobs []*catalogv1.Descriptor) {
		for _, t := range catalog.Content(r) {
			blobs = append(blobs, s.StatusHandlers.Content.Survey(ctx, r.GetRepository(), t.Descriptor).Blobs...)
		}
		return blobs
	})
	for _, e := range effects {
		out := &adminv1.GroupEffect{Groups: e.Groups, Fetched: e.Fetched, FetchedBytes: e.Bytes, Removed: e.Removed, Left: e.Left}
		if !all.GetAllowRemovals() {
			out.Waits = causes.SubscriptionWaits(e.Loss).GetSummary()
		}
		resp.Effects = append(resp.Effects, out)
	}
	if len(skipped) > 0 {
		resp.Warnings = append(resp.Warnings, "the catalog is too large to compute what would change at "+phrase.List(skipped, 5))
	}
}
