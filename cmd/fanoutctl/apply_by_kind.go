package main

import (
	"context"
	"fmt"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/app/settings"
	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/pkg/access"
)

// applyByKind does the work of the gRPC method ApplySettings for agents up to version 0.4.0, which lack that
// method. These agents take a separate request for each kind of setting, so the change is not atomic.
func (a *app) applyByKind(
	ctx context.Context, c *client.Client, req *adminv1.ApplySettingsRequest,
) (*adminv1.ApplySettingsResponse, error) {
	stored, user, err := fetchSettings(ctx, c)
	if err != nil {
		return nil, err
	}

	// Compute here what a newer agent would compute: the resulting settings, the requests that store them,
	// and the response.
	merged, err := settings.Merge(stored, req)
	if err != nil {
		return nil, err
	}
	requests := merged.Requests

	// Refuse Group documents that require a login for pulls. Newer sites would enforce the login, but this
	// headquarters is too old to have pull accounts, so nobody could log in.
	if pull.AnyRequiresLogin(requests.GetGroups().GetConfigs()) {
		return nil, status.Error(codes.FailedPrecondition, "settings that require a login for pulls can't be stored yet: "+
			"upgrade all members of headquarters first")
	}

	// Without Force, the agent refuses new roles under which the caller is no admin. That would also fail the
	// dry run of a caller who is no admin now, and so has nothing to lose.
	changesRoles := requests.Access != nil
	if req.GetDryRun() && changesRoles && !hasAdminRole(stored, user) {
		requests.Access.Force = true
	}

	checked, err := client.Call(ctx, c.CheckSettings, requests)
	if err != nil {
		return nil, err
	}

	resp := merged.Response
	resp.Effects = checked.GetEffects()
	removedProtections := settings.RemovedProtections(stored, merged.Next, nil /* groups */)
	resp.Warnings = slices.Concat(removedProtections, checked.GetWarnings())
	if req.GetDryRun() {
		return resp, nil
	}
	return resp, a.storeByKind(ctx, c, merged)
}

// hasAdminRole reports whether the stored roles let user administer the fabric.
func hasAdminRole(stored settings.Settings, user string) bool {
	return access.Check(stored.Access, access.Person{Name: user}, access.Action{Verb: access.Administer}) == nil
}

// storeByKind stores the changes in merged. If that fails, it tells the user that some may have been stored.
func (a *app) storeByKind(ctx context.Context, c *client.Client, merged *settings.Merged) error {
	// Unchanged Group documents need not be stored. They are in the requests only so that CheckSettings warns
	// about them.
	if !merged.SetsGroups {
		merged.Requests.Groups = nil
	}

	err := a.sendByKind(ctx, c, merged.Requests)
	if status.Code(err) == codes.PermissionDenied {
		return err // All requests need the same role, so the first one was refused, and nothing has changed.
	}
	if err != nil {
		fmt.Fprintln(a.stderr, "Some changes may have been made. The same command makes the rest.")
	}
	return err
}

// sendByKind sends the requests in req one by one, in the order of settings.Kinds, and stops at the first
// error. It prints only the warnings about policies and roles, because CheckSettings has already returned the
// others.
func (a *app) sendByKind(ctx context.Context, c *client.Client, req *adminv1.CheckSettingsRequest) error {
	if req.GetBudgets() != nil {
		if _, err := client.Call(ctx, c.SetBudgets, req.GetBudgets()); err != nil {
			return err
		}
	}

	if req.GetPolicies() != nil {
		r, err := client.Call(ctx, c.SetPolicies, req.GetPolicies())
		a.printWarnings(r.GetWarnings())
		if err != nil {
			return err
		}
	}

	for _, planReq := range req.GetPlans() {
		if _, err := client.Call(ctx, c.SetPlan, planReq); err != nil {
			return err
		}
	}

	if req.GetGroups() != nil {
		if _, err := client.Call(ctx, c.SetGroupConfigs, req.GetGroups()); err != nil {
			return err
		}
	}

	if req.GetAccess() == nil {
		return nil
	}
	r, err := client.Call(ctx, c.SetAccess, req.GetAccess())
	a.printWarnings(r.GetWarnings())
	return err
}
