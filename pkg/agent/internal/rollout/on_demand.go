package rollout

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A rollout delivers nothing to a group that leaves its tags out. But the group's clusters can still pull the release on
// demand. So their health counts, and a rollback must reach the group.

// healthCounts reports whether a rollout judges a group's clusters. A group that leaves out all its tags need not deploy the
// release, so it counts only once a cluster has reported that.
func healthCounts(g *catalogv1.RolloutGroup, changed []subject, state *catalogv1.Running) bool {
	isDeployed := slices.Contains([]string{running.Starting, running.Healthy, running.Failing}, state.GetState())
	return isDeployed || g.GetRunning() != nil || mustDeployAny(changed)
}

func mustDeployAny(subjects []subject) bool {
	return slices.ContainsFunc(subjects, func(s subject) bool { return !s.onDemand })
}

// canPull reports whether the clusters of a group can get a ref from their sites.
func (o *observer) canPull(group string, ref catalog.Ref) bool {
	onDemand := func(h *treev1.SiteHealth) bool { return o.servesOnDemand(h, ref.Repository) }
	return o.fabric.Wants(group, ref) || slices.ContainsFunc(o.sites[group], onDemand)
}

// servesOnDemand reports whether a site serves the tags of a repository that it leaves out. The settings stand in for a site
// that has not reported to this leader.
func (o *observer) servesOnDemand(h *treev1.SiteHealth, repository string) bool {
	enabled := h.GetPull().GetOnDemand()
	if h.GetPull() == nil {
		enabled = groupconfig.OnDemand(o.snap.GroupConfigs(), h.GetGroup())
	}
	return enabled && o.fabric.Desired.SubscribedAt(h.GetGroup(), repository)
}
