package rollout

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A rollout delivers nothing to a group whose subscription leaves out its tags. But if the group's sites serve
// images on demand, its clusters can still pull the release. So the health of those clusters counts, and a
// rollback must reach the group.

// healthCounts reports whether a rollout takes the health of a group's clusters into account. changed are the
// images that the release changes, and state is how they run there.
//
// The health always counts if one of these images is delivered to the group. If the group gets all of them
// only on demand, it need not deploy the release. Its health then counts only once a cluster has reported
// running the release, now or earlier.
func healthCounts(g *catalogv1.RolloutGroup, changed []subject, state *catalogv1.Running) bool {
	isDeployed := slices.Contains([]string{running.Starting, running.Healthy, running.Failing}, state.GetState())
	// g.Running is the stored state, which is set if a cluster has reported the release earlier.
	return isDeployed || g.GetRunning() != nil || mustDeployAny(changed)
}

// mustDeployAny reports whether any of the subjects (the images about which the clusters are asked) is
// delivered to the group, and not only served on demand.
func mustDeployAny(subjects []subject) bool {
	return slices.ContainsFunc(subjects, func(s subject) bool { return !s.onDemand })
}

// canPull reports whether the clusters of a group can get a ref from their sites.
func (o *observer) canPull(group string, ref catalog.Ref) bool {
	onDemand := func(h *treev1.SiteHealth) bool { return o.servesOnDemand(h, ref.Repository) }
	return o.fabric.Wants(group, ref) || slices.ContainsFunc(o.sites[group], onDemand)
}

// servesOnDemand reports whether a site serves on demand those tags of a repository that its subscription
// leaves out. For a site that has not reported to this leader, it uses the settings of the group.
func (o *observer) servesOnDemand(h *treev1.SiteHealth, repository string) bool {
	enabled := h.GetPull().GetOnDemand()
	if h.GetPull() == nil {
		enabled = groupconfig.FetchesOnDemand(o.snap.GroupConfigs(), h.GetGroup())
	}
	return enabled && o.fabric.Desired.IsSubscribedAt(h.GetGroup(), repository)
}
