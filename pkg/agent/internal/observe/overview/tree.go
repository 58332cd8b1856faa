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
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/audit"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/budgets"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Tree returns what this root knows of a group and the groups below it, or of all groups if no group is given.
func (o *Overview) Tree(top string) *adminv1.TreeResponse {
	t := &adminv1.TreeResponse{
		AsOf:            timestamppb.New(o.Env.Now()),
		CutOff:          o.CutOff(),
		NoRoot:          o.Router.WhyNoLeader(),
		AccessOpenSince: wording.Timestamp(o.Node.AccessOpenSince(o.Identity)),
	}
	view := o.Node.Health()
	head := o.Node.Roster().Head
	names := groupconfig.DisplayNames(o.Node.Catalog().GroupConfigs())
	sites := map[string][]*treev1.SiteHealth{}
	for _, h := range view.Sites {
		sites[h.GetGroup()] = append(sites[h.GetGroup()], h)
	}
	for _, g := range view.Groups {
		path := g.GetGroup()
		if top != "" && !grouppath.Within(path, top) {
			continue
		}
		if path == o.Config.Group && t.GetNoRoot() != "" {
			g = proto.CloneOf(g)
			g.State, g.Reason, g.Position = string(states.Degraded), t.GetNoRoot(), o.Node.Catalog().Position()
		}
		out := o.TreeGroup(g, sites[path], head)
		out.NoFallback = o.lacksFallback(g)
		o.addMisses(out, sites[path])
		if path == o.Config.Group && o.Config.Headquarters() {
			out.MixedProjects, out.LostTags = mixedProjects(sites[path]), lostTags(o.Node.Catalog())
			out.MixedSettings = mixedSettings(sites[path])
		}
		t.Groups = append(t.Groups, out)
		out.DisplayName = names[path]
	}
	o.addEstimates(t.GetGroups(), view.Groups)
	o.addOpenProjects(t.GetGroups(), sites)
	o.addLogins(t.GetGroups(), sites)
	o.allowOffline(t.GetGroups(), sites)
	setWorst(t.GetGroups())
	if top != "" {
		o.Outages().RedirectMembers(t.GetGroups()...)
	}
	t.Unpublished, t.UnpublishedTotal = o.UnpublishedPushes(view)
	t.Unpublished = t.GetUnpublished()[:min(len(t.GetUnpublished()), maxUnpublished)]
	t.Unread = o.UnreadRegistries()
	return t
}

// lacksFallback reports whether a group could have a fallback parent, but has none. Its report decides, since a document
// may not have reached it. A new leader has no report of a group that is cut off, and goes by the documents.
func (o *Overview) lacksFallback(g *treev1.GroupHealth) bool {
	if !groupconfig.HasGrandparent(g.GetGroup()) || len(g.GetFallbackParents()) > 0 {
		return false
	}
	if hasReported := len(g.GetParents()) > 0; hasReported {
		return true
	}
	return !groupconfig.Fallback(o.Node.Catalog().GroupConfigs(), g.GetGroup())
}

// Members returns a tree that has only the members of this root's own group.
func (o *Overview) Members() *adminv1.TreeResponse {
	own, head := &adminv1.TreeGroup{Group: o.Config.Group}, o.Node.Roster().Head
	for _, h := range o.Node.Health().Sites {
		if h.GetGroup() == o.Config.Group {
			own.Members = append(own.Members, o.treeMember(h, head))
		}
	}
	numberChecksums(own.GetMembers())
	return &adminv1.TreeResponse{Groups: []*adminv1.TreeGroup{own}, NoRoot: o.Router.WhyNoLeader()}
}

// setWorst sets for each group the worst state at and below it. A group counts where it is attached now, which may be a
// fallback parent. If that parent is not in the list, it counts by its path.
func setWorst(groups []*adminv1.TreeGroup) {
	byPath := map[string]*adminv1.TreeGroup{}
	for _, g := range groups {
		byPath[g.GetGroup()] = g
		g.Worst = g.GetState()
		g.WorstAt = g.GetGroup()
	}
	above := func(path string) string {
		if up := byPath[path].GetParent(); byPath[up] != nil {
			return up
		}
		return grouppath.Parent(path)
	}
	for _, g := range groups {
		path := above(g.GetGroup())
		for steps := 0; path != "" && steps < len(groups); steps++ { // during a change, parents may form a circle
			if up := byPath[path]; up != nil && states.OfSite(g).Worse(states.Site(up.GetWorst())) {
				up.Worst = g.GetState()
				up.WorstAt = g.GetGroup()
			}
			path = above(path)
		}
	}
}

// TreeGroup returns a group with its members. head is the newest revision that this agent knows.
func (o *Overview) TreeGroup(g *treev1.GroupHealth, sites []*treev1.SiteHealth, head uint64) *adminv1.TreeGroup {
	out := &adminv1.TreeGroup{
		Group:         g.GetGroup(),
		Parent:        g.GetParent(),
		Tier:          uint32(strings.Count(g.GetGroup(), "/")),
		Root:          g.GetRoot(),
		Term:          g.GetTerm(),
		State:         string(states.OfSite(g)),
		Reason:        g.GetReason(),
		Revision:      g.GetPosition().GetRevision(),
		LastContact:   g.GetLastContact(),
		Carrier:       g.GetCarrier(),
		Labels:        g.GetLabels(),
		DetachedSince: g.GetDetachedSince(),
		Answers:       !g.GetLost() && g.GetRoot() != "",
	}
	if out.Answers {
		out.Troubles = g.GetTroubles()
	}
	otherHistory := o.Node.OtherHistory(g)
	isTooOldToFollow := g.FollowsSuccessors == nil && out.GetAnswers() && o.Node.Catalog().Recovery() != nil && otherHistory
	if isTooOldToFollow { // its own reason advises the command that moves its tags back
		out.Reason = "foreign epoch: its agents are too old to keep newer tags; upgrade them"
		out.Troubles = []*treev1.Trouble{{Cause: cause.Foreign, Summary: out.Reason}}
	}
	if head > out.GetRevision() && g.GetPosition() != nil {
		out.Lag = head - out.GetRevision()
		out.LagSeconds = o.recordLag(g.GetGroup(), out.GetRevision()).Seconds()
	}
	for _, h := range sites {
		m := o.treeMember(h, head)
		if otherHistory && states.OfSite(m) == states.Synced { // its revision stands for other changes
			m.State = string(states.Behind)
			m.Since = nil
		}
		m.ExternalUrl = o.Node.Catalog().Member(h.GetSite()).GetExternalUrl()
		m.Standby = o.Node.Catalog().Member(h.GetSite()).GetStandby()
		for _, s := range g.GetSites() {
			if s.GetSite() == h.GetSite() {
				m.RegistryUrls = s.GetRegistryUrls()
			}
		}
		out.LagSeconds = max(out.GetLagSeconds(), m.GetLagSeconds())
		out.BytesLeft += m.GetBytesLeft()
		out.Members = append(out.Members, m)
		if states.OfSite(m).Worse(states.OfSite(out)) || refusedBy(m) && m.GetSite() == out.GetRoot() {
			out.State = m.GetState()
			out.Reason = m.GetReason()
		}
	}
	numberChecksums(out.GetMembers())
	out.OwnReason = new(out.GetReason())
	for _, m := range out.GetMembers() {
		repeats := out.GetReason() == m.GetReason() || out.GetReason() == m.GetSite()+": "+m.GetReason()
		if repeats {
			out.OwnReason = new("")
		}
	}
	if x := g.GetRateOverride(); x.GetUntil().AsTime().After(o.Env.Now()) {
		prependReason(out, budgets.DescribeOverride(x))
	}
	if f := g.GetFreeze(); f.GetUntil().AsTime().After(o.Env.Now()) {
		out.Freeze = f
		prependReason(out, causes.DescribeFrozen(f))
	}
	return out
}

// prependReason adds a reason that concerns a whole group.
func prependReason(g *adminv1.TreeGroup, reason string) {
	g.Reason = strings.TrimSuffix(reason+"; "+g.GetReason(), "; ")
	g.OwnReason = new(strings.TrimSuffix(reason+"; "+g.GetOwnReason(), "; "))
}

func (o *Overview) treeMember(h *treev1.SiteHealth, head uint64) *adminv1.TreeMember {
	m := &adminv1.TreeMember{
		Site:               h.GetSite(),
		State:              string(status.OfSite(h, head)),
		Reason:             h.GetReason(),
		Trouble:            h.GetTrouble(),
		Registry:           h.GetRegistry(),
		RegistryType:       h.GetRegistryType(),
		Revision:           h.GetRevision(),
		BytesLeft:          h.GetBytesLeft(),
		Rate:               h.GetRate(),
		Pending:            OpenRefs(h),
		LastContact:        h.GetLastContact(),
		Version:            h.GetVersion(),
		Disk:               h.GetDisk(),
		RegistryDisk:       h.GetRegistryDisk(),
		CertificateExpires: h.GetCertificateExpires(),
		ExistingImages:     h.GetExistingImages(),
		ExistingSince:      h.GetExistingSince(),
		Platforms:          h.GetPlatforms(),
		RegistryOpen:       h.GetRegistryOpen(),
		SharesRegistryWith: h.GetSharesRegistryWith(),
		CertificateRenews:  h.GetCertificateRenews(),
		Shadow:             h.GetShadow(),
		AcceptedMissing:    h.GetAcceptedMissing(),
		AcceptedChanged:    h.GetAcceptedChanged(),
		Since:              h.GetStateSince(),
		RegistryNames:      h.GetRegistryNames(),
		RegistryOpenSince:  h.GetRegistryOpenSince(),
		Safekeeping:        proto.CloneOf(h.GetSafekeeping()),
		Faults:             h.GetFaults(),
		Expiries:           h.GetExpiries(),
		ReasonSentence:     h.GetReasonSentence(),
		Authorities:        h.GetAuthorities(),
		CatchingUp:         h.GetCatchingUp(),
		RegistryFails:      h.GetRegistryFailingSince() != nil,
		ReadOnly:           h.GetReadOnlySince() != nil,
	}
	if !states.OfSite(h).Silent() { // otherwise they are from before the site fell silent
		m.OtherTroubles = h.GetOtherTroubles()
		m.AllTroubles = h.GetAllTroubles()
	}
	if IsSilent(h) {
		m.Since = h.GetLastContact()
	}
	if h.GetCloned() {
		m.Trouble = causes.Cloned(h.GetReason())
	} else if states.OfSite(h) == states.Unreachable {
		m.Trouble = o.Away(h)
		if refusedBy(m) {
			m.Reason = m.GetTrouble().GetSummary()
		}
	} else if h.GetStarting() && states.OfSite(h) == states.SiteUnknown && m.GetTrouble() == nil {
		m.Trouble = &treev1.Trouble{Cause: cause.Unheard} // unlike a site that is only awaited, it says so itself
	}
	if h.GetRegistryType() != "none" && status.HasReported(h) {
		m.Lag, m.LagSeconds = max(head, h.GetRevision())-h.GetRevision(), o.Lag(h).Seconds()
	}
	if states.OfSite(m) != states.OfSite(h) {
		m.Since = nil
	}
	return m
}

// numberChecksums replaces the checksums of members with numbers, which are equal where the checksums are. A reader could
// test guessed secrets against a checksum.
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

// refusedBy reports whether the others refuse a site because of its certificate.
func refusedBy(m *adminv1.TreeMember) bool {
	exact := causes.Exact(m.GetTrouble())
	return exact == cause.Revoked || exact == cause.Ended
}

// Lag returns for how long a site has lacked the oldest record or ref that it should have.
func (o *Overview) Lag(h *treev1.SiteHealth) time.Duration {
	longest := o.recordLag(h.GetGroup(), status.FollowedRevision(h))
	if h.GetPendingTotal() == 0 {
		return longest
	}
	for _, p := range o.Node.PendingAt(h.GetSite()) {
		if !states.Of(p).Left() && p.GetSince().IsValid() {
			longest = max(longest, o.Env.Since(p.GetSince().AsTime()))
		}
	}
	return longest
}

// maxLagRecords bounds the records that are searched for a lag. A group that lacks more is far behind in any case.
const maxLagRecords = 2000

// recordLag returns how long ago headquarters committed the first record after a revision that a group subscribes to,
// or 0 if there is none.
func (o *Overview) recordLag(group string, revision uint64) time.Duration {
	snap := o.Node.Catalog()
	if revision >= snap.Position().GetRevision() {
		return 0
	}
	demand := audit.WholeCatalog()
	if g, ok := snap.Group(group); ok && group != o.Config.Group {
		demand = g.GetDemand()
	}
	read := 0
	for rec := range snap.Since(revision) { // in the order of revisions
		read++
		if at := rec.GetPublishedAt(); at.IsValid() && (read > maxLagRecords || catalog.MatchScope(demand, rec.GetRepository())) {
			return max(0, o.Env.Since(at.AsTime()))
		}
	}
	return 0
}
