package promotion

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/overview"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// maxWithoutReporter bounds the groups that a message names.
const maxWithoutReporter = 40

// silentTimeout bounds how long the groups of a wave are asked for their silent clusters.
const silentTimeout = 2 * time.Second

// CheckReporters warns of the groups whose health a plan awaits, but to which no cluster reports. It refuses a wave in which
// no group could report.
func (pl *Planner) CheckReporters(
	ctx context.Context, p *catalogv1.Plan, items []*catalogv1.RolloutItem,
) (warnings []string, err error) {
	for _, w := range p.GetWaves() {
		if !w.GetAwaitHealthy() || len(items) == 0 {
			continue
		}
		subscribed := slices.DeleteFunc(slices.Clone(w.GetGroups()), func(group string) bool { return !pl.getsAny(group, items) })
		if len(subscribed) == 0 {
			return nil, status.Errorf(codes.FailedPrecondition, "wave %s awaits health, but none of its groups subscribes to "+
				"these images, so it would test nothing: use a plan with other groups", w.GetName())
		}
		lacking := pl.withoutReporter(subscribed)
		names := phrase.List(lacking, maxWithoutReporter)
		switch len(lacking) {
		case 0:
		case len(subscribed):
			return nil, status.Errorf(codes.FailedPrecondition, "wave %s awaits health, but none of its groups has a reporter: %s; "+
				"set one up (see 'fanoutctl report --help'), or write 'await: delivered' in that wave", w.GetName(), names)
		default:
			warnings = append(warnings, fmt.Sprintf("wave %s awaits health, and will wait for groups that have no reporter: %s; "+
				"set one up there, or move them to a wave with 'await: delivered'", w.GetName(), names))
		}
		if silent := pl.silentClusters(ctx, subscribed); len(silent) > 0 {
			warnings = append(warnings, fmt.Sprintf("wave %s awaits health, and will wait for clusters whose reporters are silent: %s; "+
				"start them, or run 'fanoutctl report --cluster NAME --retire' there", w.GetName(), phrase.List(silent, maxWithoutReporter)))
		}
	}
	return warnings, nil
}

// silentClusters returns the clusters of some groups whose reports have expired. It leaves out the groups that do not answer
// in time, since the preflight names those.
func (pl *Planner) silentClusters(ctx context.Context, groups []string) []string {
	ctx, cancel := context.WithTimeout(ctx, silentTimeout)
	defer cancel()
	silent := make([][]string, len(groups))
	var asking sync.WaitGroup
	for i, group := range groups {
		asking.Go(func() {
			answer, _ := pl.Overview.Clusters.Ask(ctx, &adminv1.RunningRequest{Group: group})
			for _, cluster := range answer.GetSilent() {
				silent[i] = append(silent[i], running.ShortText(cluster)+" in "+group)
			}
		})
	}
	asking.Wait()
	return slices.Concat(silent...)
}

// withoutReporter returns those of some groups that have said that no cluster reports to them.
func (pl *Planner) withoutReporter(groups []string) []string {
	heard, hasClusters := map[string]bool{}, map[string]bool{}
	for _, h := range pl.Node.Health().Sites {
		group := h.GetGroup()
		heard[group] = heard[group] || !overview.IsSilent(h) && !h.GetStarting()
		hasClusters[group] = hasClusters[group] || h.GetHasClusters()
	}
	return slices.DeleteFunc(slices.Clone(groups), func(group string) bool { return !heard[group] || hasClusters[group] })
}

func (pl *Planner) getsAny(group string, items []*catalogv1.RolloutItem) bool {
	return slices.ContainsFunc(items, func(it *catalogv1.RolloutItem) bool {
		return pl.subscribes(group, refOfItem(it))
	})
}

// subscribes reports whether a group subscribes to a ref.
func (pl *Planner) subscribes(group string, ref catalog.Ref) bool {
	return pl.Overview.InScope(group, ref.Repository) && pl.Desired.SelectedAt(group, ref)
}
