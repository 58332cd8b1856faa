package promotion

import (
	"cmp"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/plan"
	"github.com/fanout-io/fanout/pkg/tree"
)

// CheckPlan checks a request to store or remove plans, and returns its warnings and the changes to the
// catalog. It does not apply the changes. If the user applies new settings of groups together with the plan, next
// has these settings, and the plan is checked against their labels. Otherwise next is nil.
func (pl *Planner) CheckPlan(
	snap *catalog.Snapshot, req *adminv1.SetPlanRequest, next *catalogv1.GroupConfigs,
) (warnings []string, changes []*catalogv1.SetPlan, err error) {
	if len(req.GetFile()) > 0 {
		p, err := plan.Parse(cmp.Or(req.GetFileName(), "plan"), req.GetFile(), time.LoadLocation)
		if err != nil {
			return nil, nil, status.Error(codes.InvalidArgument, err.Error())
		}

		warnings = pl.planWarnings(snap, p, next)
		changes = append(changes, &catalogv1.SetPlan{Name: p.Name, File: req.GetFile()})
	}

	for _, name := range req.GetRemove() {
		if snap.Plan(name) == nil {
			return nil, nil, noPlanError(name)
		}
		changes = append(changes, &catalogv1.SetPlan{Name: name}) // a change without a file removes the plan
	}
	return warnings, changes, nil
}

// planWarnings tries to assign today's groups to the waves of a plan, as a promotion would. A failure is only a
// warning, since the groups or the configuration may follow later. next is as for CheckPlan.
func (pl *Planner) planWarnings(snap *catalog.Snapshot, p *plan.Plan, next *catalogv1.GroupConfigs) (warnings []string) {
	groups := pl.planGroups(pl.Node.Health())
	if next != nil {
		labels := groupconfig.Labels(snap, pl.Config.Group, next)
		for i, g := range groups {
			groups[i].Labels = labels[g.Path]
		}
	}

	resolved, advice, err := plan.Resolve(p, groups)
	if err == nil {
		err = rollout.AllowedChecks(pl.Config.Rollouts.Checks, pl.Node.Catalog().Level(), resolved)
	}
	if err != nil {
		warnings = append(warnings, "promotions with this plan fail until this is fixed: "+
			strings.ReplaceAll(err.Error(), "\n", "; "))
	}
	for _, w := range advice {
		warnings = append(warnings, w.String())
	}
	return warnings
}

func noPlanError(name string) error {
	return status.Errorf(codes.NotFound, "headquarters keeps no plan %q; 'fanoutctl get plans' lists those that it keeps", name)
}

// planGroups returns the groups that headquarters knows, with the labels by which plans select them.
func (pl *Planner) planGroups(health tree.HealthView) (out []plan.Group) {
	snap := pl.Node.Catalog()
	for _, g := range health.Groups {
		labels := rollout.Labels(snap, g)
		if g.GetGroup() == pl.Config.Group {
			// The other groups report their own configuration. That of headquarters is in the catalog.
			labels = groupconfig.Resolve(groupconfig.Own(snap.Settings()), snap.GroupConfigs(), g.GetGroup()).GetLabels()
		}
		out = append(out, plan.Group{Path: g.GetGroup(), Labels: labels})
	}
	return out
}

// planOf returns the parsed plan of a request. That is a plan file, the plan in a release file, or a plan that
// headquarters stores. It returns the default plan if the request has none.
func (pl *Planner) planOf(req *adminv1.StartRolloutRequest) (*plan.Plan, error) {
	name := cmp.Or(req.GetPlanName(), "plan") // names the file in error messages
	file := req.GetPlan()
	// If the request is for a release file, the field Plan contains that whole file.
	if len(file) > 0 && req.GetRelease() != nil {
		r, err := plan.ParseRelease(name, file, time.LoadLocation)
		if err != nil {
			return nil, status.Error(codes.InvalidArgument, err.Error())
		}
		return cmp.Or(r.Plan, plan.Default()), nil
	}

	if len(file) == 0 && req.GetStoredPlan() != "" {
		stored := pl.Node.Catalog().Plan(req.GetStoredPlan())
		if stored == nil {
			return nil, noPlanError(req.GetStoredPlan())
		}
		name = "plan " + stored.GetName()
		file = stored.GetFile()
	}
	if len(file) == 0 {
		return plan.Default(), nil
	}

	p, err := plan.Parse(name, file, time.LoadLocation)
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	return p, nil
}

// PlanOfPolicies returns the name of the stored plan that the policies of the items' repositories choose. It
// returns "" if the request has a plan of its own, or if no policy names a plan. It fails if the policies name
// different plans.
func (pl *Planner) PlanOfPolicies(req *adminv1.StartRolloutRequest, items []*catalogv1.RolloutItem) (string, error) {
	if len(req.GetPlan()) > 0 || req.GetStoredPlan() != "" {
		return "", nil
	}

	snap := pl.Node.Catalog()
	var first *catalogv1.Policy
	for _, item := range items {
		policy := snap.PolicyFor(item.GetRepository())
		switch {
		case policy.GetPlan() == "":
			// This repository accepts any plan.
		case snap.Plan(policy.GetPlan()) == nil:
			return "", status.Errorf(codes.FailedPrecondition, "the policy %s names the plan %s, which headquarters does not keep: "+
				"store it with 'fanoutctl apply -f FILE', or name another one with --plan", policy.GetName(), policy.GetPlan())
		case first == nil:
			first = policy
		case first.GetPlan() != policy.GetPlan():
			return "", status.Errorf(codes.FailedPrecondition, "the policies %s and %s name different plans, %s and %s: "+
				"choose one with --plan", first.GetName(), policy.GetName(), first.GetPlan(), policy.GetPlan())
		}
	}
	return first.GetPlan(), nil
}
