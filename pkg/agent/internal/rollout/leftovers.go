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

// A rollback moves tags back. But a site does not move a tag that its group no longer wants (a leftover), or a tag in
// shadow mode. For example, a group gets web:live from a rollout, unsubscribes from web, and then the rollout is
// rolled back: its sites still serve the bad image. This file finds such sites, so that their groups do not count as
// rolled back.
//
// A site's report does not always tell. Its list of leftovers is limited, so the site "may serve" a tag for which the
// list had no room. And a tag is "unreported" if the report is too old to show it. An agent that has lost its data
// does not know its leftovers at all. So if a site may once have got the tag, its registry has the last word.

// leftoverState returns the state of a rolled-back item at a site that does not move the item's tag. Such a
// site is in shadow mode, or its group no longer wants the tag. The first case that applies decides:
//
//   - Empty: the site moves the tag as usual, or certainly does not serve the release.
//   - Offline: the site is offline.
//   - Pending: the site has not reported or answered yet what it serves.
//   - Failed: the tag will stay, because of shadow mode, because the group no longer gets the repository, or
//     because the agent does not know the tag.
//   - Pending: the site has yet to remove the tag.
func (o *observer) leftoverState(
	r *catalogv1.Rollout, g *catalogv1.RolloutGroup, site *treev1.SiteHealth, it *catalogv1.RolloutItem,
) (state string, reason *sentence.Sentence) {
	hasRollback := catalog.UndoneOf(r) != nil
	if !hasRollback || !everReleased(g) {
		return "", nil
	}

	// There is nothing to roll back if the record still assigns the item's image to the group.
	ref := catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()}
	releaseDigest := it.GetTarget().GetDigest()
	rec, _ := o.snap.Get(ref)
	if catalog.ShownBy(rec, g.GetGroup()) == releaseDigest {
		return "", nil
	}

	verdict := o.verdict(site, ref)
	isInShadow := o.wantsButOnlyWatches(site, ref)
	if !isInShadow && verdict.State != states.Unsubscribed {
		return "", nil // The site moves the tag as usual.
	}

	unreported := o.isServingUnreported(site, ref, releaseDigest, verdict)
	serves := describeServing(site, ref, releaseDigest, verdict)
	switch {
	case !unreported && serves == nil:
		return o.unlistedTagState(g, site, ref, releaseDigest, verdict)
	case o.whyOffline(site) != nil:
		return catalog.ObservedOffline, o.whyOffline(site)
	case unreported:
		return catalog.ObservedPending,
			sentence.New("serving-unreported", "has not reported yet whether it still serves %s", ref)
	case isInShadow:
		return catalog.ObservedFailed, sentence.New("serves-in-shadow", "%s, which is in shadow mode there", serves)
	case verdict.Cause == status.NotSubscribed:
		return catalog.ObservedFailed,
			sentence.New("serves-dropped", "%s, and no longer gets the repository; see fanoutctl why", serves)
	}
	return catalog.ObservedPending, describeUntilRemoved(serves)
}

// unlistedTagState is leftoverState for a site whose current report does not list the release. It asks the site's
// registry, unless the site can't have got the tag, or its group has completed the rollback.
func (o *observer) unlistedTagState(
	g *catalogv1.RolloutGroup, site *treev1.SiteHealth, ref catalog.Ref, releaseDigest string, verdict status.Verdict,
) (state string, reason *sentence.Sentence) {
	mustAsk := verdict.MayHaveUnreported && g.GetPhase() != catalog.GroupRolledBack
	if !mustAsk || o.served == nil {
		return "", nil
	}
	if why := o.whyOffline(site); why != nil {
		return catalog.ObservedOffline, why
	}

	rec, _ := o.snap.Get(ref)
	answer := o.served(site, ref, rec.GetRevision(), releaseDigest)
	if answer == nil {
		return catalog.ObservedPending,
			sentence.New("serving-unanswered", "site %s has not answered yet whether its registry still serves %s", site.GetSite(), ref)
	}
	if answer.Shown != releaseDigest {
		return "", nil
	}

	// Digest is the image that the agent remembers for the tag. It updates such a tag in a repository that it gets.
	serves := describeServedRelease(site, ref)
	if answer.Digest == releaseDigest && verdict.Cause != status.NotSubscribed {
		return catalog.ObservedPending, describeUntilRemoved(serves)
	}
	return catalog.ObservedFailed,
		sentence.New("serves-unmanaged", "%s, and its agent does not manage that tag; delete the tag in its registry", serves)
}

func describeServedRelease(site *treev1.SiteHealth, ref catalog.Ref) *sentence.Sentence {
	return sentence.New("serves-release", "site %s still serves the release as %s", site.GetSite(), ref)
}

func describeUntilRemoved(serves *sentence.Sentence) *sentence.Sentence {
	return sentence.New("serves-until-removed", "%s, which it has yet to remove", serves)
}

// isServingUnreported reports whether a site's report is too old to show if a tag still has the release.
func (o *observer) isServingUnreported(
	site *treev1.SiteHealth, ref catalog.Ref, releaseDigest string, verdict status.Verdict,
) bool {
	rec, _ := o.snap.Get(ref)
	switch {
	case verdict.Leftover == status.LeftoverUnreported:
		return true
	case o.wantsButOnlyWatches(site, ref) && verdict.State.Is(states.Waiting, states.Unknown, states.Failed):
		return true // The site is in shadow mode, and has not compared the tag with its record yet.
	case o.servesOnDemand(site, ref.Repository) && status.FollowedRevision(site) < rec.GetRevision():
		return true // The site serves the repository on demand, and lacks the record of the rollback.
	case verdict.Cause == status.NotKept:
		return o.mayStillKeep(site, ref, releaseDigest, verdict)
	}
	return false
}

// describeServing returns a sentence that says that a site serves the release under a tag, or may serve it. It
// returns nil if the site's report shows neither.
func describeServing(site *treev1.SiteHealth, ref catalog.Ref, releaseDigest string, verdict status.Verdict) *sentence.Sentence {
	if verdict.Digest == releaseDigest {
		return describeServedRelease(site, ref)
	}
	if verdict.Leftover == status.LeftoverUnlisted || verdict.Pending.GetDigestUnknown() {
		return sentence.New("may-serve-release", "site %s may still serve the release as %s", site.GetSite(), ref)
	}
	return nil
}

// mayStillKeep reports whether a site may still serve the release under a tag that subscribe.keep now leaves
// out. For example, the group keeps three tags, and a fourth tag displaces the release's tag. Until the site
// has the record of the fourth tag, it reports the release's tag as a pending ref, and not as a leftover.
func (o *observer) mayStillKeep(site *treev1.SiteHealth, ref catalog.Ref, releaseDigest string, verdict status.Verdict) bool {
	// searchedRevision is how far the site has searched the catalog for leftovers.
	searchedRevision := site.GetLeftovers().GetRevision()
	if searchedRevision == 0 {
		return false // This is an older agent, which lists none.
	}
	if verdict.Leftover != status.NoLeftover {
		return false // The verdict already treats the tag as a possible leftover.
	}

	pending := o.fabric.Reports.Pending(site.GetSite(), ref)
	hasOtherImage := pending.GetDigest() != releaseDigest && pending.GetDigest() != ""
	if pending != nil && !hasOtherImage {
		return true // The site still reports the tag as pending, and it may have the release.
	}

	// The list of leftovers counts only once the site has the record, and has searched all of its catalog.
	isSearchBehind := searchedRevision < status.FollowedRevision(site)
	return !verdict.Received || isSearchBehind
}

// addShadowSites worsens the group's state in out if a site in shadow mode still serves the release after a
// rollback. It skips the participants, which are the sites for which the rollout waits, since the caller has
// already observed them.
func (o *observer) addShadowSites(
	out *catalogv1.ObservedGroup, r *catalogv1.Rollout, g *catalogv1.RolloutGroup, participants []*treev1.SiteHealth,
) {
	for _, site := range o.sites[g.GetGroup()] {
		if slices.Contains(participants, site) {
			continue
		}
		for _, it := range r.GetItems() {
			state, reason := o.leftoverState(r, g, site, it)
			if observedRank[state] > observedRank[out.GetState()] {
				setState(out, state, reason)
			}
		}
	}
}
