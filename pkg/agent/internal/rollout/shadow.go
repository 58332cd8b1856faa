package rollout

import (
	"context"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A site in shadow mode only compares and reports, while Harbor's replication still moves its tags. It changes
// only the repositories that fanout has taken over from Harbor. A rollout neither waits for such a site, nor
// counts it as delivered.
//
// If a group has no other site, the rollout skips the group. The catalog still assigns the release to it, so
// its sites compare their tags with the release, and deliver it after a takeover. A canary group, on which
// later waves depend to test the release, is skipped only when another group has the release.

// inShadowMode is the reason for skipping a group whose sites are all in shadow mode.
var inShadowMode = sentence.New("sites-in-shadow", "its sites are in shadow mode: fanout changes no tags there")

// OnlyWatches reports whether a site does not change the tags of a repository, because it is in shadow mode
// and the repository was not taken over.
func OnlyWatches(takeovers []catalog.Takeover, h *treev1.SiteHealth, repository string) bool {
	return h.GetShadow() != nil &&
		!slices.ContainsFunc(takeovers, func(t catalog.Takeover) bool { return t.Has(h.GetSite(), repository) })
}

// wantsButOnlyWatches reports whether a site's group wants a ref, but the site does not change its tag because of
// shadow mode.
func (o *observer) wantsButOnlyWatches(h *treev1.SiteHealth, ref catalog.Ref) bool {
	return OnlyWatches(o.takeovers, h, ref.Repository) && o.fabric.Wants(h.GetGroup(), ref)
}

// participatingSites returns the sites of a group for which a rollout waits. It leaves out those that only
// watch the rollout. allInShadow is true if the group has sites, and all of them were left out.
func (o *observer) participatingSites(
	r *catalogv1.Rollout, group *treev1.GroupHealth,
) (sites []*treev1.SiteHealth, allInShadow bool) {
	all := o.sites[group.GetGroup()]
	for _, h := range all {
		if !o.onlyWatchesRollout(h, r) {
			sites = append(sites, h)
		}
	}
	return sites, len(sites) == 0 && len(all) > 0
}

// onlyWatchesRollout reports whether a site wants some of a rollout's tags, but changes none of them because
// of shadow mode. Tags that a later rollout has superseded do not count.
func (o *observer) onlyWatchesRollout(h *treev1.SiteHealth, r *catalogv1.Rollout) bool {
	wantsSome := false
	for _, it := range r.GetItems() {
		ref := catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()}
		if it.GetSupersededBy() != "" || !o.fabric.Wants(h.GetGroup(), ref) {
			continue
		}
		if !OnlyWatches(o.takeovers, h, ref.Repository) {
			return false
		}
		wantsSome = true
	}
	return wantsSome
}

// observeShadowGroup returns the state of a group whose sites are all in shadow mode. The group counts as
// delivered if something else, such as Harbor's replication, has put the release there. Otherwise the result
// has OBSTACLE_SHADOW, so that skipShadowGroups skips the group.
func (o *observer) observeShadowGroup(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) *catalogv1.ObservedGroup {
	out := &catalogv1.ObservedGroup{
		Group:    g.GetGroup(),
		State:    catalog.ObservedStaged,
		Obstacle: catalogv1.Obstacle_OBSTACLE_NONE,
	}
	if isUnreleased(g) {
		out.NothingToStage = true
		return out
	}

	out.State = catalog.ObservedDelivered
	anyLacksRelease := false
	for _, site := range o.sites[g.GetGroup()] {
		servesAll, lacksRelease := o.observeShadowSite(r, g, site, out)
		if servesAll && everReleased(g) {
			out.Sites = append(out.Sites, site.GetSite())
		}
		if lacksRelease {
			anyLacksRelease = true
		}
	}
	slices.Sort(out.Sites)
	if !anyLacksRelease {
		return out
	}

	setState(out, catalog.ObservedPending, inShadowMode)
	out.Obstacle = catalogv1.Obstacle_OBSTACLE_SHADOW
	if catalog.Ended(r) || catalog.IsCanary(r, g) {
		// skipShadowGroups does not skip the group in these cases, so report it as offline instead.
		out.State = catalog.ObservedOffline
	}
	return out
}

// observeShadowSite checks the rollout's tags at one site in shadow mode. servesAll is true if every tag that
// the site wants counts as delivered. lacksRelease is true if some tag does not, and waiting will not change that.
//
// If the site has yet to compare a tag, observeShadowSite marks out as pending, so that the rollout waits.
func (o *observer) observeShadowSite(
	r *catalogv1.Rollout, g *catalogv1.RolloutGroup, site *treev1.SiteHealth, out *catalogv1.ObservedGroup,
) (servesAll, lacksRelease bool) {
	// A receipt is a site's signed confirmation of its own delivery, so a site in shadow mode has none. If
	// receipts are required, even a correct tag therefore does not count, except at headquarters.
	receiptsRequired := o.missingReceipt != nil
	needsReceipt := receiptsRequired && g.GetGroup() != o.ownGroup

	servesAll = true
	for _, it := range r.GetItems() {
		if it.GetSupersededBy() != "" {
			servesAll = false // A later rollout moves this tag now.
			continue
		}
		ref := catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()}
		if !o.fabric.Wants(site.GetGroup(), ref) {
			continue
		}

		verdict := o.verdict(site, ref)
		state, reason := o.refState(r, g, site, ref, verdict)
		if verdict.IsTagCorrect() && !needsReceipt {
			continue
		}

		servesAll = false
		notComparedYet := state == catalog.ObservedPending && verdict.Pending.GetAttempts() == 0
		if notComparedYet && states.OfSite(site) != states.Unreachable {
			setState(out, state, reason)
		} else {
			lacksRelease = true
		}
	}
	return servesAll, lacksRelease
}

// skipShadowGroups skips the groups that don't get the release because their sites are in shadow mode.
// observed has the same order as the rollout's groups. It reports whether it changed the rollout, which must
// then be observed again.
func (c *Controller) skipShadowGroups(
	ctx context.Context, r *catalogv1.Rollout, observed []*catalogv1.ObservedGroup,
) (changed bool) {
	if catalog.Ended(r) {
		return false
	}

	releasedPhases := []string{catalog.GroupRunning, catalog.GroupRollingBack, catalog.GroupOffline}
	for i, g := range r.GetGroups() {
		released := slices.Contains(releasedPhases, g.GetPhase())
		blockedByShadow := released && observed[i].GetObstacle() == catalogv1.Obstacle_OBSTACLE_SHADOW
		if !blockedByShadow || catalog.IsCanary(r, g) {
			continue
		}

		err := c.Propose(ctx, &catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{SteerRollout: &catalogv1.SteerRollout{
			Id:     r.GetId(),
			Verb:   catalog.SteerSkip,
			Group:  g.GetGroup(),
			Reason: inShadowMode.Text,
		}}})
		if err != nil {
			return changed // The next observation tries again.
		}
		changed = true
	}
	return changed
}
