package rollout

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// outOfReach returns what it means for a rollback that a site does not move the tag of an item: its group no longer wants
// the tag, or the site only watches it. The state is empty unless the site may still serve the release by that tag.
func (o *observer) outOfReach(
	r *catalogv1.Rollout, g *catalogv1.RolloutGroup, h *treev1.SiteHealth, it *catalogv1.RolloutItem,
) (state string, reason *sentence.Sentence) {
	if catalog.UndoneOf(r) == nil || g.GetAttempts() == 0 {
		return "", nil
	}
	ref := catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()}
	release := it.GetTarget().GetDigest()
	rec, _ := o.snap.Get(ref)
	if catalog.ShownBy(rec, g.GetGroup()) == release {
		return "", nil
	}
	v := o.verdict(h, ref)
	watched := o.watches(h, ref)
	if !watched && v.State != states.Unsubscribed {
		return "", nil
	}
	unreported := v.Leftover == status.LeftoverUnreported || watched && v.State.Is(states.Waiting, states.Unknown, states.Failed)
	missesRollback := o.servesOnDemand(h, ref.Repository) && status.FollowedRevision(h) < rec.GetRevision()
	mayStillKeep := v.Cause == status.NotKept && o.mayStillKeep(h, ref, release, v)
	unreported = unreported || missesRollback || mayStillKeep
	mayServe := v.Digest == release || v.Leftover == status.LeftoverUnlisted || v.Pending.GetDigestUnknown()
	serves := sentence.New("serves-release", "site %s still serves the release as %s", h.GetSite(), ref)
	if v.Digest != release {
		serves = sentence.New("may-serve-release", "site %s may still serve the release as %s", h.GetSite(), ref)
	}
	switch {
	case !unreported && !mayServe:
		return "", nil
	case o.whyOffline(h) != nil:
		return catalog.ObservedOffline, o.whyOffline(h)
	case unreported:
		return catalog.ObservedPending, sentence.New("serving-unreported", "has not reported yet whether it still serves %s", ref)
	case watched:
		return catalog.ObservedFailed, sentence.New("serves-in-shadow", "%s, which is in shadow mode there", serves)
	case v.Cause == status.NotSubscribed:
		return catalog.ObservedFailed, sentence.New("serves-dropped", "%s, and no longer gets the repository; see fanoutctl why", serves)
	}
	return catalog.ObservedPending, sentence.New("serves-until-removed", "%s, which it has yet to remove", serves)
}

// mayStillKeep reports whether a site may show a release, and not know yet that subscribe.keep leaves its tag out. A later
// record of another tag can cause that. Until the site has that record, the tag is no leftover there, but a pending ref.
func (o *observer) mayStillKeep(h *treev1.SiteHealth, ref catalog.Ref, release string, v status.Verdict) bool {
	searched := h.GetLeftovers().GetRevision()
	if searched == 0 || v.Leftover != status.NoLeftover { // an older agent lists no leftovers
		return false
	}
	p := o.fabric.Reports.Pending(h.GetSite(), ref)
	isPending := p != nil && (p.GetDigest() == release || p.GetDigest() == "")
	return isPending || !v.Received || searched < status.FollowedRevision(h)
}

// addWatchers adds the sites of a group that take no part in a rollout, but serve its release after a rollback.
func (o *observer) addWatchers(
	out *catalogv1.ObservedGroup, r *catalogv1.Rollout, g *catalogv1.RolloutGroup, takingPart []*treev1.SiteHealth,
) {
	for _, h := range o.sites[g.GetGroup()] {
		if slices.Contains(takingPart, h) {
			continue
		}
		for _, it := range r.GetItems() {
			state, reason := o.outOfReach(r, g, h, it)
			if observedRank[state] > observedRank[out.GetState()] {
				see(out, state, reason)
			}
		}
	}
}
