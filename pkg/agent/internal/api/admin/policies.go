package admin

import (
	"context"
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/named"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/keeper"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/faults"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Policies implements adminv1.AdminServiceServer.
func (s *CatalogHandlers) Policies(ctx context.Context, req *adminv1.PoliciesRequest) (*adminv1.PoliciesResponse, error) {
	return atHeadquarters(ctx, s.Base, "ask for policies", route.ReadCatalog, req, adminv1.AdminServiceClient.Policies,
		func(context.Context, *adminv1.PoliciesRequest, string) (*adminv1.PoliciesResponse, error) {
			return &adminv1.PoliciesResponse{Policies: s.Node.Catalog().Policies()}, nil
		})
}

// SetPolicies implements adminv1.AdminServiceServer.
func (s *CatalogHandlers) SetPolicies(
	ctx context.Context, req *adminv1.SetPoliciesRequest,
) (*adminv1.SetPoliciesResponse, error) {
	return atHeadquarters(ctx, s.Base, "set policies", route.ChangeCatalog, req, adminv1.AdminServiceClient.SetPolicies,
		s.setPolicies)
}

func (s *CatalogHandlers) setPolicies(
	ctx context.Context, req *adminv1.SetPoliciesRequest, actor string,
) (*adminv1.SetPoliciesResponse, error) {
	for tries := 0; ; tries++ {
		set, err := s.checkPolicies(req)
		if err != nil {
			return nil, err
		}
		err = s.Node.Change(ctx, actor, &catalogv1.Change{Kind: &catalogv1.Change_SetPolicies{SetPolicies: set}})
		if errors.Is(err, catalog.ErrConflict) && wait.Sleep(ctx, keeper.ChangedWait(s.Env, tries)) {
			continue // another call changed them meanwhile: both changes count
		}
		if err != nil {
			return nil, changeStatus(err)
		}
		s.Events.Normal("PoliciesSet", "", phrase.Count(len(set.GetPolicies()), "policy",
			"policies")+", by "+actor)
		snap := s.Node.Catalog()
		return &adminv1.SetPoliciesResponse{Policies: snap.Policies(),
			Warnings: faults.FabricOf(snap, s.Config.Group).Policies()}, nil
	}
}

// checkPolicies returns the change for a request, unless that would bring a fault.
func (s *CatalogHandlers) checkPolicies(req *adminv1.SetPoliciesRequest) (*catalogv1.SetPolicies, error) {
	set, err := newPolicies(req, s.Node.Catalog().Policies())
	if err != nil {
		return nil, err
	}
	if found := faults.OfPolicies(set.GetPolicies()).CausedBy(req.GetPolicies(), s.Faults.Policies()); len(found) > 0 {
		return nil, status.Error(codes.InvalidArgument, faults.Join(found))
	}
	return set, nil
}

// newPolicies returns the change that a request makes to the current policies.
func newPolicies(req *adminv1.SetPoliciesRequest, current []*catalogv1.Policy) (*catalogv1.SetPolicies, error) {
	if !req.GetUpsert() && len(req.GetRemove()) == 0 {
		return &catalogv1.SetPolicies{Policies: req.GetPolicies()}, nil
	}
	all, unknown, ok := named.Apply(current, req.GetPolicies(), req.GetRemove())
	if !ok {
		return nil, status.Errorf(codes.NotFound,
			"there is no policy %q; 'fanoutctl policy list' lists those that are", unknown)
	}
	return &catalogv1.SetPolicies{Policies: all, Compare: true, Expect: current}, nil
}
