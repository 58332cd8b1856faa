package overview

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/audit"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/budgets"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Tree returns the state of the group top and of all groups below it, according to the last reports. If top is
// empty, it returns all groups that are known here.
//
// The messages keep some older names. Root is a group's leader, and NoRoot is the reason why this agent's
// group has none. Troubles are the conditions that a site or a group reports, and Tier is a group's depth
// below headquarters.
func (o *Overview) Tree(top string) *adminv1.TreeResponse {
	resp := &adminv1.TreeResponse{
		AsOf:            timestamppb.New(o.Env.Now()),
		CutOff:          o.CutOff(),
		NoRoot:          o.Router.WhyNoLeader(),
		AccessOpenSince: wording.Timestamp(o.Node.AccessOpenSince(o.Identity)),
	}

	view := o.Node.Health()
	head := o.Node.Roster().Head
	displayNames := groupconfig.DisplayNames(o.Node.Catalog().GroupConfigs())
	sites := map[string][]*treev1.SiteHealth{}
	for _, h := range view.Sites {
		sites[h.GetGroup()] = append(sites[h.GetGroup()], h)
	}

	for _, report := range view.Groups {
		path := report.GetGroup()
		if top != "" && !grouppath.Within(path, top) {
			continue
		}

		if path == o.Config.Group && resp.GetNoRoot() != "" {
			// This group has no leader, so report it as degraded, at the position of the local catalog.
			report = proto.CloneOf(report)
			report.State = string(states.Degraded)
			report.Reason = resp.GetNoRoot()
			report.Position = o.Node.Catalog().Position()
		}

		group := o.TreeGroup(report, sites[path], head)
		group.NoFallback = o.lacksFallback(report)
		o.addMisses(group, sites[path])
		if path == o.Config.Group && o.Config.Headquarters() {
			group.MixedProjects = mixedProjects(sites[path])
			group.LostTags = lostTags(o.Node.Catalog())
			group.MixedSettings = mixedSettings(sites[path])
		}
		group.DisplayName = displayNames[path]
		resp.Groups = append(resp.Groups, group)
	}

	o.addEstimates(resp.GetGroups(), view.Groups)
	o.addOpenProjects(resp.GetGroups(), sites)
	o.addLogins(resp.GetGroups(), sites)
	o.markAllowedOffline(resp.GetGroups(), sites)
	setWorst(resp.GetGroups())
	if top != "" {
		// A member may be unreachable only because a group above top is down. The response does not show that
		// group, so give the member the fix for that group's outage.
		o.Outages().RedirectMembers(resp.GetGroups()...)
	}

	resp.Unpublished, resp.UnpublishedTotal = o.UnpublishedPushes(view)
	resp.Unpublished = resp.GetUnpublished()[:min(len(resp.GetUnpublished()), maxUnpublished)]
	resp.Unread = o.UnreadRegistries()
	return resp
}

// lacksFallback reports whether a group could have a fallback parent, but has none. That is a group further up, to
// which it attaches while its parent is down.
//
// The group's report counts, since the settings may not have reached the group. The settings are used only if there
// is no report, as when a new leader has not heard from a group that is cut off.
func (o *Overview) lacksFallback(g *treev1.GroupHealth) bool {
	if !groupconfig.HasGrandparent(g.GetGroup()) || len(g.GetFallbackParents()) > 0 {
		return false
	}
	if hasReported := len(g.GetParents()) > 0; hasReported {
		return true
	}
	return !groupconfig.AllowsFallback(o.Node.Catalog().GroupConfigs(), g.GetGroup())
}

// Members returns a tree that contains only this agent's own group, with its members.
func (o *Overview) Members() *adminv1.TreeResponse {
	own := &adminv1.TreeGroup{Group: o.Config.Group}
	head := o.Node.Roster().Head
	for _, h := range o.Node.Health().Sites {
		if h.GetGroup() == o.Config.Group {
			own.Members = append(own.Members, o.treeMember(h, head))
		}
	}
	numberChecksums(own.GetMembers())
	return &adminv1.TreeResponse{Groups: []*adminv1.TreeGroup{own}, NoRoot: o.Router.WhyNoLeader()}
}

// setWorst sets, for each group, the worst state of the group and all groups below it, and the group that has
// this state. A group counts for the parent to which it is attached now, which may be a fallback parent. If
// that parent is not in the list, the group counts for the parent in its path.
func setWorst(groups []*adminv1.TreeGroup) {
	byPath := map[string]*adminv1.TreeGroup{}
	for _, g := range groups {
		byPath[g.GetGroup()] = g
		g.Worst = g.GetState()
		g.WorstAt = g.GetGroup()
	}

	// path may name a group that is not in the list. Its entry is then nil, and has no parent.
	parentOf := func(path string) string {
		if up := byPath[path].GetParent(); byPath[up] != nil {
			return up
		}
		return grouppath.Parent(path)
	}

	// Pass the state of each group up to all its ancestors. The number of steps is limited, because parents
	// may form a cycle while groups change their parents.
	for _, g := range groups {
		path := parentOf(g.GetGroup())
		for steps := 0; path != "" && steps < len(groups); steps++ {
			if up := byPath[path]; up != nil && states.OfSite(g).IsWorseThan(states.Site(up.GetWorst())) {
				up.Worst = g.GetState()
				up.WorstAt = g.GetGroup()
			}
			path = parentOf(path)
		}
	}
}

// TreeGroup converts the reports of a group and of its sites to an entry of the tree. head is the newest
// revision that this agent has.
func (o *Overview) TreeGroup(report *treev1.GroupHealth, sites []*treev1.SiteHealth, head uint64) *adminv1.TreeGroup {
	group := &adminv1.TreeGroup{
		Group:         report.GetGroup(),
		Parent:        report.GetParent(),
		Tier:          uint32(strings.Count(report.GetGroup(), "/")),
		Root:          report.GetRoot(),
		Term:          report.GetTerm(),
		State:         string(states.OfSite(report)),
		Reason:        report.GetReason(),
		Revision:      report.GetPosition().GetRevision(),
		LastContact:   report.GetLastContact(),
		Carrier:       report.GetCarrier(),
		Labels:        report.GetLabels(),
		DetachedSince: report.GetDetachedSince(),
		Answers:       !report.GetLost() && report.GetRoot() != "",
	}
	if group.Answers {
		group.Troubles = report.GetTroubles()
	}

	// A group in another history has changes that differ from those in this catalog.
	otherHistory := o.Node.HasOtherHistory(report)
	if otherHistory && group.GetAnswers() && o.isTooOldToFollowRestore(report) {
		// The group's own reason advises a command that moves its tags back, so advise an upgrade instead.
		group.Reason = "foreign epoch: its agents are too old to keep newer tags; upgrade them"
		group.Troubles = []*treev1.Trouble{{Cause: cause.ForeignEpoch, Summary: group.Reason}}
	}

	if head > group.GetRevision() && report.GetPosition() != nil {
		group.Lag = recovery.Lag(group.GetRevision(), head)
		group.LagSeconds = o.recordLag(report.GetGroup(), group.GetRevision()).Seconds()
	}

	// In another history, a site's revision stands for other changes. And an agent without a catalog, as before a
	// restore, can't tell which changes a site lacks. So the site counts as behind.
	lacksCatalog := o.Node.Catalog().Position().GetEpoch() == "" && report.GetPosition().GetEpoch() != ""
	canCompare := !otherHistory && !lacksCatalog

	for _, siteReport := range sites {
		member := o.treeMember(siteReport, head)
		if !canCompare && states.OfSite(member) == states.Synced {
			member.State = string(states.Behind)
			member.Since = nil
		}
		o.addMembership(member, report)
		addMember(group, member)
	}
	numberChecksums(group.GetMembers())

	// Reason may repeat the reason of a member. OwnReason has only what concerns the group as a whole.
	group.OwnReason = new(reasonOfGroupAlone(group))
	if override := report.GetRateOverride(); override.GetUntil().AsTime().After(o.Env.Now()) {
		prependReason(group, budgets.DescribeOverride(override))
	}
	if freeze := report.GetFreeze(); freeze.GetUntil().AsTime().After(o.Env.Now()) {
		group.Freeze = freeze
		prependReason(group, causes.DescribeFrozen(freeze))
	}
	return group
}

// isTooOldToFollowRestore reports whether headquarters was restored from a backup, and a group's agents are too old
// to follow it into its new history. Such agents do not report FollowsSuccessors.
func (o *Overview) isTooOldToFollowRestore(report *treev1.GroupHealth) bool {
	return report.FollowsSuccessors == nil && o.Node.Catalog().Recovery() != nil
}

// addMembership adds the details of a member that are in the catalog and in its group's report, and not in its own.
func (o *Overview) addMembership(member *adminv1.TreeMember, groupReport *treev1.GroupHealth) {
	member.ExternalUrl = o.Node.Catalog().Member(member.GetSite()).GetExternalUrl()
	member.Standby = o.Node.Catalog().Member(member.GetSite()).GetStandby()
	for _, s := range groupReport.GetSites() {
		if s.GetSite() == member.GetSite() {
			member.RegistryUrls = s.GetRegistryUrls()
		}
	}
}

// addMember adds a member to a group, and updates the group's totals and its state.
func addMember(group *adminv1.TreeGroup, member *adminv1.TreeMember) {
	group.LagSeconds = max(group.GetLagSeconds(), member.GetLagSeconds())
	group.BytesLeft += member.GetBytesLeft()
	group.Members = append(group.Members, member)

	// The group takes the state of its worst member, or of its leader if the others refuse that leader.
	isWorse := states.OfSite(member).IsWorseThan(states.OfSite(group))
	isRefusedLeader := isCertificateRefused(member) && member.GetSite() == group.GetRoot()
	if isWorse || isRefusedLeader {
		group.State = member.GetState()
		group.Reason = member.GetReason()
	}
}

// reasonOfGroupAlone returns the reason of a group, or "" if it only repeats the reason of a member.
func reasonOfGroupAlone(group *adminv1.TreeGroup) string {
	reason := group.GetReason()
	for _, member := range group.GetMembers() {
		if reason == member.GetReason() || reason == member.GetSite()+": "+member.GetReason() {
			return ""
		}
	}
	return reason
}

// prependReason adds a reason that concerns a whole group.
func prependReason(g *adminv1.TreeGroup, reason string) {
	// TrimSuffix removes the separator if there was no reason before.
	g.Reason = strings.TrimSuffix(reason+"; "+g.GetReason(), "; ")
	g.OwnReason = new(strings.TrimSuffix(reason+"; "+g.GetOwnReason(), "; "))
}

// treeMember converts the report of a site to an entry of the tree. head is the newest revision that this
// agent has.
func (o *Overview) treeMember(report *treev1.SiteHealth, head uint64) *adminv1.TreeMember {
	member := &adminv1.TreeMember{
		Site:               report.GetSite(),
		State:              string(status.OfSite(report, head)),
		Reason:             report.GetReason(),
		Trouble:            report.GetTrouble(),
		Registry:           report.GetRegistry(),
		RegistryType:       report.GetRegistryType(),
		Revision:           report.GetRevision(),
		BytesLeft:          report.GetBytesLeft(),
		Rate:               report.GetRate(),
		Pending:            OpenRefs(report),
		LastContact:        report.GetLastContact(),
		Version:            report.GetVersion(),
		PackageVersion:     report.GetUpgrade().GetPackageVersion(),
		Disk:               report.GetDisk(),
		RegistryDisk:       report.GetRegistryDisk(),
		CertificateExpires: report.GetCertificateExpires(),
		ExistingImages:     report.GetExistingImages(),
		ExistingSince:      report.GetExistingSince(),
		Platforms:          report.GetPlatforms(),
		RegistryOpen:       report.GetRegistryOpen(),
		SharesRegistryWith: report.GetSharesRegistryWith(),
		CertificateRenews:  report.GetCertificateRenews(),
		Shadow:             report.GetShadow(),
		AcceptedMissing:    report.GetAcceptedMissing(),
		AcceptedChanged:    report.GetAcceptedChanged(),
		Since:              report.GetStateSince(),
		RegistryNames:      report.GetRegistryNames(),
		RegistryOpenSince:  report.GetRegistryOpenSince(),
		Safekeeping:        proto.CloneOf(report.GetSafekeeping()),
		Faults:             report.GetFaults(),
		Expiries:           report.GetExpiries(),
		ReasonSentence:     report.GetReasonSentence(),
		Authorities:        report.GetAuthorities(),
		CatchingUp:         report.GetCatchingUp(),
		RegistryFails:      report.GetRegistryFailingSince() != nil,
		ReadOnly:           report.GetReadOnlySince() != nil,
	}

	// The conditions of a silent site are left out, because they may be out of date.
	if IsSilent(report) {
		member.Since = report.GetLastContact()
	} else {
		member.OtherTroubles = report.GetOtherTroubles()
		member.AllTroubles = report.GetAllTroubles()
	}
	o.addUnreportedCause(member, report)

	if !isWitness(report) && status.HasReported(report) {
		member.Lag = recovery.Lag(report.GetRevision(), head)
		member.LagSeconds = o.Lag(report).Seconds()
	}

	// Since says when the reported state began. It does not apply if status.OfSite has chosen another state.
	if states.OfSite(member) != states.OfSite(report) {
		member.Since = nil
	}
	return member
}

// addUnreportedCause sets the cause of a member whose report can't name its problem: it is cloned, is unreachable,
// or is just starting.
func (o *Overview) addUnreportedCause(member *adminv1.TreeMember, report *treev1.SiteHealth) {
	state := states.OfSite(report)
	switch {
	case report.GetCloned():
		member.Trouble = causes.Cloned(report.GetReason())
	case state == states.Unreachable:
		member.Trouble = o.UnreachableProblem(report)
		if isCertificateRefused(member) {
			member.Reason = member.GetTrouble().GetSummary()
		}
	case state == states.SiteUnknown && report.GetStarting() && member.GetTrouble() == nil:
		// The site has reported that it is starting, and nothing else yet. A site that has not reported at all
		// has the same state, but gets no cause.
		member.Trouble = &treev1.Trouble{Cause: cause.Unheard}
		member.Since = report.GetStateSince()
	}
}

// numberChecksums replaces the checksums of the members' settings with small numbers, which are equal where
// the checksums are equal. The checksums must not be returned, because a reader could test guessed secrets
// against them.
func numberChecksums(members []*adminv1.TreeMember) {
	seen := map[string][]string{} // the different checksums of each key
	for _, m := range members {
		checksums := m.GetSafekeeping().GetChecksums()
		for key, sum := range checksums {
			if !slices.Contains(seen[key], sum) {
				seen[key] = append(seen[key], sum)
			}
			checksums[key] = strconv.Itoa(slices.Index(seen[key], sum) + 1)
		}
	}
}

// isCertificateRefused reports whether the other sites refuse a member because its certificate was revoked or
// has expired.
func isCertificateRefused(m *adminv1.TreeMember) bool {
	exact := causes.Exact(m.GetTrouble())
	return exact == cause.Revoked || exact == cause.CertificateEnded
}

// Lag returns for how long a site has been waiting for its oldest missing record or pending ref. Refs that
// wait for a person or a rollout do not count.
func (o *Overview) Lag(h *treev1.SiteHealth) time.Duration {
	longest := o.recordLag(h.GetGroup(), status.FollowedRevision(h))
	if h.GetPendingTotal() == 0 {
		return longest
	}

	for _, p := range o.Node.PendingAt(h.GetSite()) {
		if !states.Of(p).IsLeftAlone() && p.GetSince().IsValid() {
			longest = max(longest, o.Env.Since(p.GetSince().AsTime()))
		}
	}
	return longest
}

// maxLagRecords limits the number of records that recordLag searches. A group that lacks more records is far
// behind in any case.
const maxLagRecords = 2000

// recordLag finds the first record after the given revision to which a group subscribes, and returns how long
// ago headquarters committed it. It returns 0 if there is no such record. After maxLagRecords records, it takes
// the next record, even if the group does not subscribe to it.
func (o *Overview) recordLag(group string, revision uint64) time.Duration {
	snap := o.Node.Catalog()
	if revision >= snap.Position().GetRevision() {
		return 0
	}

	// The demand is the set of repositories that the group gets from its parent. For this agent's own group,
	// every record of the catalog counts.
	demand := audit.WholeCatalog()
	if g, ok := snap.Group(group); ok && group != o.Config.Group {
		demand = g.GetDemand()
	}

	numRead := 0
	for rec := range snap.Since(revision) { // in the order of revisions
		numRead++
		publishedAt := rec.GetPublishedAt()
		if !publishedAt.IsValid() {
			continue
		}
		if numRead > maxLagRecords || catalog.MatchScope(demand, rec.GetRepository()) {
			return max(0, o.Env.Since(publishedAt.AsTime()))
		}
	}
	return 0
}
