package admin

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/named"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
)

// Policies lists the delivery policies. Only headquarters has them.
func (s *CatalogHandlers) Policies(ctx context.Context, req *adminv1.PoliciesRequest) (*adminv1.PoliciesResponse, error) {
	return atHeadquarters(ctx, s.Base, "ask for policies", route.ReadCatalog, req, adminv1.AdminServiceClient.Policies,
		func(context.Context, *adminv1.PoliciesRequest, string) (*adminv1.PoliciesResponse, error) {
			return &adminv1.PoliciesResponse{Policies: s.Node.Catalog().Policies()}, nil
		})
}

// newPolicies returns the catalog change for a request to set policies. By default, the request replaces all
// policies. A request that adds or removes single policies is merged with the current ones.
func newPolicies(req *adminv1.SetPoliciesRequest, current []*catalogv1.Policy) (*catalogv1.SetPolicies, error) {
	if !req.GetUpsert() && len(req.GetRemove()) == 0 {
		return &catalogv1.SetPolicies{Policies: req.GetPolicies()}, nil
	}

	all, unknown, ok := named.Apply(current, req.GetPolicies(), req.GetRemove())
	if !ok {
		return nil, status.Errorf(codes.NotFound,
			"there is no policy %q; 'fanoutctl get policies' lists them", unknown)
	}

	// The change applies only if nobody has changed the current policies in the meantime.
	return &catalogv1.SetPolicies{Policies: all, Compare: true, Expect: current}, nil
}
