package promotion

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/plan"
	"github.com/fanout-io/fanout/pkg/tree"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Plan parses the plan of a request, or takes the default plan, and resolves it: it assigns the groups that
// headquarters knows to the waves. It fails if the plan has checks that headquarters does not allow.
func (pl *Planner) Plan(
	req *adminv1.StartRolloutRequest, health tree.HealthView,
) (*catalogv1.Plan, []plan.Warning, error) {
	parsed, err := pl.planOf(req)
	if err != nil {
		return nil, nil, err
	}

	resolved, warnings, err := plan.Resolve(parsed, pl.planGroups(health))
	if err != nil {
		return nil, nil, status.Error(codes.InvalidArgument, err.Error())
	}
	if err := rollout.AllowedChecks(pl.Config.Rollouts.Checks, pl.Node.Catalog().Level(), resolved); err != nil {
		return nil, nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	return resolved, warnings, nil
}

// PlannedRollout returns a rollout as it would be right after its start, for a dry run. It takes the items,
// the plan and the options from given, and adds the pending waves and groups.
func PlannedRollout(snap *catalog.Snapshot, given *catalogv1.Rollout, actor string) *catalogv1.Rollout {
	r := &catalogv1.Rollout{
		Items:     given.GetItems(),
		Unchanged: given.GetUnchanged(),
		Plan:      given.GetPlan(),
		Phase:     catalog.RolloutPending,
		Actor:     actor,
		Release:   given.GetRelease(),
		Urgent:    given.GetUrgent(),
	}

	for i, w := range r.GetPlan().GetWaves() {
		r.Waves = append(r.Waves, &catalogv1.RolloutWave{Name: w.GetName(), Phase: catalog.WavePending})
		for _, path := range w.GetGroups() {
			g := &catalogv1.RolloutGroup{Group: path, Wave: uint32(i), Phase: catalog.GroupPending}
			for _, item := range r.GetItems() {
				rec, _ := snap.Get(destinationRef(item))
				// Before has the digest that the group should serve now for each item.
				g.Before = append(g.Before, catalog.ShownBy(rec, path))
			}
			r.Groups = append(r.Groups, g)
		}
	}
	return r
}
