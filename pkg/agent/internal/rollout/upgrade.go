package rollout

import (
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/names/upgraderef"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// An upgrade of fanout moves no tag below headquarters. So its groups are observed by what their agents report about
// their own versions. All members count, also witnesses and standbys, and the state of their registries does not.
//
// A group that can't be upgraded as a whole is observed as offline: a member is away, or takes no upgrades. The
// exception is a member that falls silent while its group is being upgraded, since the new version may be the cause.

var upgradeRef = catalog.Ref{Repository: upgraderef.Repository, Tag: upgraderef.Tag}

// restartTime is how long a site may be unreachable before it counts as offline in an upgrade.
const restartTime = time.Minute

// observeUpgrade is observeGroup for an upgrade.
func (o *observer) observeUpgrade(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) *catalogv1.ObservedGroup {
	out := &catalogv1.ObservedGroup{
		Group:    g.GetGroup(),
		State:    catalog.ObservedDelivered,
		Obstacle: catalogv1.Obstacle_OBSTACLE_NONE,
	}
	members := o.groups[g.GetGroup()].GetSites()
	if len(members) == 0 {
		setState(out, catalog.ObservedOffline, sentence.New("no-report-yet", "no report yet"))
		return out
	}

	digest := r.GetItems()[0].GetTarget().GetDigest()
	isAtRisk := false
	for _, member := range members {
		site := o.memberReport(g.GetGroup(), member.GetSite())
		state, reason := o.upgradeState(r, g, site, digest)
		isAtRisk = isAtRisk || isInTrial(g, site)

		if state == catalog.ObservedDelivered && everReleased(g) && o.confirmsUpgrade(r, site, digest) {
			out.Sites = append(out.Sites, member.GetSite())
		}
		if observedRank[state] > observedRank[out.GetState()] {
			setState(out, state, sentence.Colon(member.GetSite(), reason))
		}
	}
	slices.Sort(out.Sites)

	switch {
	case out.GetState() == catalog.ObservedStaged:
		setState(out, catalog.ObservedStaged, nil /* reason */)
	case out.GetState() == catalog.ObservedOffline && isAtRisk:
		out.State = catalog.ObservedPending
	}

	// A freeze does not end a trial, and hides no failure.
	canBeBlocked := out.GetState() != catalog.ObservedDelivered && out.GetState() != catalog.ObservedFailed
	if canBeBlocked && !isAtRisk {
		o.addBlocker(out, r, g, nil /* unreachable */)
	}
	return out
}

// memberReport returns the report of a member of a group, or nil if there is none.
func (o *observer) memberReport(group, site string) *treev1.SiteHealth {
	if report := o.reportOf[site]; report.GetGroup() == group {
		return report
	}
	return nil
}

// isInTrial reports whether a site of a group that is being upgraded tries the new version, or may have begun to.
func isInTrial(g *catalogv1.RolloutGroup, site *treev1.SiteHealth) bool {
	if g.GetPhase() != catalog.GroupRunning {
		return false
	}
	return states.OfSite(site).IsSilent() || site.GetUpgrade().GetState() == treev1.Upgrade_STATE_TRIAL
}

// upgradeState returns the state of one site in an upgrade to the build with the given digest. site may be nil.
func (o *observer) upgradeState(
	r *catalogv1.Rollout, g *catalogv1.RolloutGroup, site *treev1.SiteHealth, digest string,
) (state string, reason *sentence.Sentence) {
	switch {
	case site == nil, states.OfSite(site) == states.SiteUnknown:
		return catalog.ObservedPending, noReport
	case states.OfSite(site) == states.Unreachable:
		return o.silentState(g, site)
	case site.GetCloned():
		return catalog.ObservedPending, sentence.Quote(site.GetReason())
	}

	report := site.GetUpgrade()
	whyNone := o.whyNoUpgrades(site)
	switch {
	case isRolloutRolledBack(r):
		return o.returnState(site, digest, whyNone == nil)
	case whyNone != nil:
		return catalog.ObservedOffline, whyNone
	case report.GetState() == treev1.Upgrade_STATE_UNSPECIFIED:
		return catalog.ObservedPending, upgrade.Explain(report)
	case report.GetDigest() != digest:
		return catalog.ObservedPending, sentence.New("lacks-record", "has not received the record yet")
	}

	state = catalog.ObservedPending
	switch unreleased := isUnreleased(g); report.GetState() {
	case treev1.Upgrade_STATE_CURRENT, treev1.Upgrade_STATE_RUNNING:
		state = catalog.ObservedDelivered
		if unreleased {
			state = catalog.ObservedStaged
		}
	case treev1.Upgrade_STATE_STAGED:
		if unreleased {
			state = catalog.ObservedStaged
		}
	case treev1.Upgrade_STATE_REFUSED, treev1.Upgrade_STATE_TAKEN_BACK:
		state = o.failureState(g, report)
	}
	return state, upgrade.Explain(report)
}

// failureState is upgradeState for a site that has refused the build, or taken it back. That may be the result of an
// earlier attempt: the group was retried, or an earlier rollout has given it the same build.
func (o *observer) failureState(g *catalogv1.RolloutGroup, report *treev1.Upgrade) (state string) {
	isRetried := isUnreleased(g) && g.GetMoved() > 0
	isRepeated := slices.Contains(g.GetBefore(), report.GetDigest())
	wasTriedBefore := isRetried || isRepeated
	isTakenBack := report.GetState() == treev1.Upgrade_STATE_TAKEN_BACK

	switch {
	case isRepeated && isTakenBack && isUnreleased(g):
		return catalog.ObservedStaged // The site tries again when it gets this rollout's release.
	case wasTriedBefore && !o.hasCurrentRecord(report):
		return catalog.ObservedPending
	}
	return catalog.ObservedFailed
}

// silentState is upgradeState for a site that is unreachable.
func (o *observer) silentState(g *catalogv1.RolloutGroup, site *treev1.SiteHealth) (state string, reason *sentence.Sentence) {
	if g.GetPhase() == catalog.GroupRunning {
		return catalog.ObservedPending, sentence.New("upgrade-silent", "it has been silent since its group got the upgrade")
	}

	// Each upgrade restarts agents, and their children connect again. That is no outage.
	reason = sentence.New("upgrade-unreachable", "it is unreachable")
	if o.now.Sub(site.GetLastContact().AsTime()).Abs() < restartTime {
		return catalog.ObservedPending, reason
	}
	return catalog.ObservedOffline, reason
}

// returnState is upgradeState for a reachable site after a rollback.
func (o *observer) returnState(site *treev1.SiteHealth, digest string, takesUpgrades bool) (state string, reason *sentence.Sentence) {
	// An earlier rollout may have given the group the same build.
	rec, _ := o.snap.Get(upgradeRef)
	if catalog.ShownBy(rec, site.GetGroup()) == digest {
		return catalog.ObservedDelivered, nil
	}

	report := site.GetUpgrade()
	runningStates := []treev1.Upgrade_State{
		treev1.Upgrade_STATE_WAITING,
		treev1.Upgrade_STATE_TRIAL,
		treev1.Upgrade_STATE_RUNNING,
		treev1.Upgrade_STATE_RETURNING,
	}
	mayRunBuild := report.GetDigest() == digest && slices.Contains(runningStates, report.GetState())
	switch {
	case mayRunBuild, takesUpgrades && report.GetState() == treev1.Upgrade_STATE_UNSPECIFIED:
		return catalog.ObservedPending, upgrade.Explain(report)
	case takesUpgrades && !o.hasCurrentRecord(report):
		return catalog.ObservedPending, sentence.New("lacks-record", "has not received the record yet")
	}
	return catalog.ObservedDelivered, nil
}

// confirmsUpgrade reports whether a site that counts as delivered is worth a receipt. One that has a newer version
// has not tested the build.
func (o *observer) confirmsUpgrade(r *catalogv1.Rollout, site *treev1.SiteHealth, digest string) bool {
	report := site.GetUpgrade()
	runsBuild := report.GetDigest() == digest && report.GetVersion() == site.GetVersion()
	return isRolloutRolledBack(r) || runsBuild
}

// hasCurrentRecord reports whether a site has acted on the newest record of upgrades.
func (o *observer) hasCurrentRecord(report *treev1.Upgrade) bool {
	rec, _ := o.snap.Get(upgradeRef)
	return report.GetRevision() >= rec.GetRevision()
}

func (o *observer) whyNoUpgrades(site *treev1.SiteHealth) *sentence.Sentence {
	return WhyNoUpgrades(site, o.fabric.Desired.IsSubscribedAt(site.GetGroup(), upgraderef.Repository))
}

// WhyNoUpgrades returns why a site that has reported can't take upgrades through the tree, or nil if it can.
// getsBuilds is true if its group gets the records of builds.
func WhyNoUpgrades(site *treev1.SiteHealth, getsBuilds bool) *sentence.Sentence {
	report := site.GetUpgrade()
	switch {
	case report == nil, report.GetState() == treev1.Upgrade_STATE_OFF:
		return upgrade.Explain(report)
	case !getsBuilds:
		return sentence.New("upgrade-not-granted", "its group does not get %s: add that to its grant, and give all its members the key",
			upgraderef.Repository)
	}
	return nil
}

// lacksBuild reports whether a site still has to fetch the build of an upgrade.
func lacksBuild(r *catalogv1.Rollout, site *treev1.SiteHealth) bool {
	report := site.GetUpgrade()
	return report.GetDigest() != r.GetItems()[0].GetTarget().GetDigest() || report.GetState() == treev1.Upgrade_STATE_FETCHING
}
