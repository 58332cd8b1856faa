package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
)

const (
	// describeTimeout limits each request to other agents or to the registry.
	describeTimeout = 5 * time.Second
	// maxDescribedEvents is the maximum number of events in a description.
	maxDescribedEvents = 20
)

// Describe returns everything that is known about a group, a site or a ref. The leader answers the call. While
// the group has no leader, this member answers with its own data.
func (s *StatusHandlers) Describe(ctx context.Context, req *adminv1.DescribeRequest) (*adminv1.DescribeResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}

	resp, err := route.AtLeader(ctx, s.Router, actor, route.Explain, req, adminv1.AdminServiceClient.Describe,
		func(ctx context.Context) (*adminv1.DescribeResponse, error) {
			return s.describe(ctx, req.GetName(), actor, "" /* noLeaderReason */)
		})

	// A call that another agent has forwarded was meant for the leader, so it gets the error.
	noLeaderReason := s.Router.WhyNoLeader()
	if noLeaderReason != "" && route.IsNoLeader(err) && !peers.Forwarded(ctx) {
		return s.describe(ctx, req.GetName(), actor, noLeaderReason)
	}
	return resp, err
}

// describe builds the description of the subject with the given name. Its helpers, such as describeGroup, read
// the subject from resp.Name and each add their part to resp.
//
// noLeaderReason is empty at the leader. Otherwise it explains why the group has no leader, and the
// description contains only this agent's own data.
func (s *StatusHandlers) describe(
	ctx context.Context, name, actor, noLeaderReason string,
) (*adminv1.DescribeResponse, error) {
	health := s.Node.Health()
	subj, err := s.findSubjectOrNewPush(ctx, health, name)
	if err != nil {
		return nil, err
	}
	if err := subj.checkAccess(ctx, health); err != nil {
		return nil, err
	}

	resp := &adminv1.DescribeResponse{
		Kind:         subj.kind,
		Name:         subj.name,
		AsOf:         timestamppb.New(s.Env.Now()),
		Headquarters: s.Config.Headquarters(),
	}

	switch subj.kind {
	case kindGroup:
		s.describeGroup(resp, health)
	case kindSite:
		s.describeSite(resp, health)
	default: // kindRef
		s.describeRef(ctx, resp)
		s.describeContent(ctx, resp)
	}

	// The other parts come from other agents. Without a leader, only this agent's events are available.
	query := newEventQuery(s.Base, subj, guard.RegionOf(ctx))
	sources := query.sources(health)
	if noLeaderReason != "" {
		resp.Notes = append(resp.Notes, "only what "+s.Config.Site+" knows itself: "+noLeaderReason)
		sources = slices.DeleteFunc(sources, func(src *eventSource) bool { return src.site != s.Config.Site })
	} else {
		s.describeAtLeader(ctx, resp, health, actor)
	}

	events := query.gather(peers.OnBehalf(ctx, actor), sources)
	resp.Events = events[max(0, len(events)-maxDescribedEvents):]
	return resp, nil
}

// describeAtLeader adds the parts that only the leader can supply: the breaks in the tree and, for a group or a
// site, its activity.
func (s *StatusHandlers) describeAtLeader(
	ctx context.Context, resp *adminv1.DescribeResponse, health tree.HealthView, actor string,
) {
	switch resp.GetKind() {
	case kindGroup:
		group := resp.GetName()
		s.describeOutage(resp, group)
		s.describeActivity(ctx, resp, group, "" /* all sites */, actor)
	case kindSite:
		site := resp.GetName()
		group := overview.FindSite(health, site).GetGroup()
		s.describeOutage(resp, group)
		s.describeActivity(ctx, resp, group, site, actor)
	}

	// A group is cut off if it is connected to no parent. That can be this group, or a group above it.
	if cut := s.Overview.CutOff(); cut != nil {
		resp.Notes = append(resp.Notes, cut.GetGroup()+" "+overview.DescribeCutOff(cut))
	}
}

// findSubjectOrNewPush is like findSubject, but also finds a ref that has just been pushed.
func (s *StatusHandlers) findSubjectOrNewPush(ctx context.Context, health tree.HealthView, name string) (subject, error) {
	subj, err := findSubject(ctx, s.Overview, health, name)
	if status.Code(err) == codes.NotFound && s.findsNewPush(ctx, name) {
		return findSubject(ctx, s.Overview, health, name)
	}
	return subj, err
}

// findsNewPush looks for a push of a ref that the catalog has lacked so far, and reports whether the ref is
// known now. It returns false if name is not a ref.
func (s *StatusHandlers) findsNewPush(ctx context.Context, name string) bool {
	ref, err := catalog.ParseRef(name)
	if err != nil {
		return false
	}
	_, err = s.Overview.Find(ctx, ref)
	return err == nil
}

// describeOutage adds a note if a group can't report because a group above it is down.
func (s *StatusHandlers) describeOutage(resp *adminv1.DescribeResponse, group string) {
	outages := s.Overview.Outages()
	outage, isBehindOutage := outages.OutageAbove(group)
	if !isBehindOutage {
		return
	}

	// Make the problems of the group's members name the fix for that outage.
	outages.RedirectMembers(resp.GetGroup())
	note := fmt.Sprintf("%s can't report, because %s is down; its own agents may well run", group, outage.Subject.Group)
	if outage.Fix != nil {
		note += "; fix: " + outage.Fix.GetText()
	}
	resp.Notes = append(resp.Notes, note)
}

// describeActivity asks other agents for two things that their regular reports do not contain: which members
// have a vote, and which transfers are in progress. site is empty if the subject is the whole group.
func (s *StatusHandlers) describeActivity(ctx context.Context, resp *adminv1.DescribeResponse, group, site, actor string) {
	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()
	s.describeVotes(ctx, resp, group, site)
	s.describeTransfers(ctx, resp, group, site, actor)
}

// describeVotes adds the raft members of a group, or only the given site if that is not empty.
func (s *StatusHandlers) describeVotes(ctx context.Context, resp *adminv1.DescribeResponse, group, site string) {
	members, err := s.Groups.Members(ctx, &adminv1.MembersRequest{Group: group})
	switch {
	case err != nil:
		resp.Notes = append(resp.Notes, "who has a vote is not known: "+wording.Of(err))
	case members.GetGroup() != group: // An older agent does not name the requested group in its answer.
		resp.Notes = append(resp.Notes, "who has a vote is not known: the group's root has an older version")
	default:
		resp.Servers = slices.DeleteFunc(members.GetMembers(), func(member *adminv1.MemberInfo) bool {
			return site != "" && member.GetSite() != site
		})
	}
}

// describeTransfers adds the transfers in progress at a group, or only at the given site if that is not empty.
func (s *StatusHandlers) describeTransfers(ctx context.Context, resp *adminv1.DescribeResponse, group, site, actor string) {
	// These are the transfers that "fanoutctl top" shows. Absent lists the agents that did not answer.
	activity := s.gatherTop(ctx, actor, topFilter{group, site})
	for _, absent := range activity.GetAbsent() {
		isSubjectSite := site != "" && absent.GetSite() == site
		isOnRouteToSubject := grouppath.Within(group, absent.GetGroup())
		if isSubjectSite || isOnRouteToSubject {
			resp.Notes = append(resp.Notes, fmt.Sprintf("what %s fetches is not known: %s",
				cmp.Or(absent.GetSite(), absent.GetGroup()), absent.GetReason()))
		}
	}
	for _, transfer := range activity.GetTransfers() {
		matchesSite := site == "" || transfer.GetSite() == site
		if transfer.GetGroup() == group && matchesSite {
			resp.Transfers = append(resp.Transfers, transfer)
		}
	}
}

// describeContent adds the size and the platforms of the ref's image. It omits what it can't read at this
// site. It must run after describeRef, which sets resp.Shown to the record that this group serves.
func (s *StatusHandlers) describeContent(ctx context.Context, resp *adminv1.DescribeResponse) {
	rec := resp.GetShown()
	if rec.GetTarget() == nil || rec.GetDeleted() {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()
	resp.ImageBytes, _ = s.Content.ContentSize(ctx, rec.GetRepository(), rec.GetTarget())
	if m, err := s.Content.ReadManifest(ctx, rec.GetRepository(), rec.GetTarget().GetDigest()); err == nil {
		resp.Platforms = registry.Platforms(m.Content)
	}
}

// describeGroup adds the status of the group, its child groups, its settings, and the active rollouts that
// include it.
func (s *StatusHandlers) describeGroup(resp *adminv1.DescribeResponse, health tree.HealthView) {
	const wholeTree = ""
	all := s.Overview.Tree(wholeTree).GetGroups()
	resp.Group = findGroup(all, resp.GetName())
	for _, g := range all {
		if g.GetParent() == resp.GetName() && g != resp.GetGroup() {
			g.Members = nil // A child group is listed without its sites.
			resp.Children = append(resp.Children, g)
		}
	}

	for _, h := range health.Groups {
		if h.GetGroup() == resp.GetName() {
			// The demand is what the group and the groups below it subscribe to. Keep and KeepRule limit how
			// many tags its registries keep.
			resp.Demand = h.GetDemand()
			resp.Keep = h.GetKeep()
			resp.Parents = h.GetParents()
			resp.FallbackParents = h.GetFallbackParents()
			resp.KeepRule = h.GetKeepRule()
			noteMissingParents(resp, h)
			addOverridableSettings(resp, h, s.Node.Catalog().GroupConfigs())
			addDocumentOnlySettings(resp, h, s.Node.Catalog().GroupConfigs())
		}
	}

	if resp.GetName() == s.Config.Group {
		resp.Settings = s.Node.Catalog().Settings()
	}
	resp.Rollouts = s.findRollouts(func(r *catalogv1.Rollout) bool {
		return !catalog.Ended(r) && slices.ContainsFunc(r.GetGroups(),
			func(g *catalogv1.RolloutGroup) bool { return g.GetGroup() == resp.GetName() })
	})
	s.noteIfBelowHeadquarters(resp)
}

// addOverridableSettings adds the settings that both the group's own configuration and a Group document at
// headquarters can set. Each value names its source. If the group's agents are too old to obey Group documents,
// it only adds a note about the first document that they ignore.
func addOverridableSettings(resp *adminv1.DescribeResponse, group *treev1.GroupHealth, configs *catalogv1.GroupConfigs) {
	ownConfig := group.GetOwn()
	values := groupconfig.Values(ownConfig, configs, group.GetGroup())

	// Only agents that obey Group documents report their own configuration.
	obeysDocuments := ownConfig != nil
	if obeysDocuments {
		for _, v := range values {
			value := &adminv1.GroupValue{Key: v.Key, Value: v.Text, Own: v.Own, Document: v.Document}
			resp.Values = append(resp.Values, value)
		}
		return
	}

	for _, v := range values {
		if v.Document != "" {
			resp.Notes = append(resp.Notes, "it ignores the Group document "+v.Document+" until all of its agents are upgraded")
			return
		}
	}
}

// addDocumentOnlySettings adds the group's settings that only a Group document at headquarters can set.
func addDocumentOnlySettings(resp *adminv1.DescribeResponse, group *treev1.GroupHealth, configs *catalogv1.GroupConfigs) {
	for _, key := range groupconfig.Keys {
		if c := key.DecidingDocument(configs, group.GetGroup()); c != nil {
			resp.Values = append(resp.Values, &adminv1.GroupValue{
				Key:      key.Name,
				Value:    fmt.Sprint(key.ValueIn(c)),
				Document: c.GetName(),
			})
		}
	}

	// One such setting allows fallback parents, to which a group connects while its own parent is down.
	if groupconfig.AllowsFallback(configs, group.GetGroup()) && len(group.GetFallbackParents()) == 0 {
		resp.Notes = append(resp.Notes, "it has reported no fallback parents: the key fallback has not reached it, or "+
			"its agents or those of its parent are too old")
	}
}

// noteMissingParents adds a note if a group below headquarters has not reported the addresses of its parents.
func noteMissingParents(resp *adminv1.DescribeResponse, group *treev1.GroupHealth) {
	isBelowHeadquarters := grouppath.Parent(group.GetGroup()) != ""
	if isBelowHeadquarters && len(group.GetParents()) == 0 {
		resp.Notes = append(resp.Notes, "its configured parents are not known: its root has not reported them yet, or "+
			"has an older version")
	}
}

// noteIfBelowHeadquarters adds a note, at an agent below headquarters, that some data is available only at
// headquarters.
func (s *StatusHandlers) noteIfBelowHeadquarters(resp *adminv1.DescribeResponse) {
	if !s.Config.Headquarters() {
		resp.Notes = append(resp.Notes, fmt.Sprintf("asked at %s: rollouts, policies and conflicts are known at "+
			"headquarters only", s.Config.Group))
	}
}

// describeSite adds the status of the site, its pending refs, and the conflicts that its pushes have lost.
func (s *StatusHandlers) describeSite(resp *adminv1.DescribeResponse, health tree.HealthView) {
	site := overview.FindSite(health, resp.GetName())

	// The incarnation is the random ID of the site's data. It changes when that data is lost.
	resp.Incarnation = site.GetIncarnation()
	if g := findGroup(s.Overview.Tree(site.GetGroup()).GetGroups(), site.GetGroup()); g != nil {
		g.Members = slices.DeleteFunc(g.GetMembers(),
			func(m *adminv1.TreeMember) bool { return m.GetSite() != resp.GetName() })
		resp.Group = g
	}

	resp.Pending = s.PendingAt(resp.GetName())
	if resp.GetPending().GetRefsTotal() > uint64(len(resp.GetPending().GetRefs())) {
		note := fmt.Sprintf("%d refs are pending, of which %d are listed", resp.GetPending().GetRefsTotal(),
			len(resp.GetPending().GetRefs()))
		if resp.GetName() != s.Config.Site {
			note += "; the agent of " + resp.GetName() + " may list more"
		}
		resp.Notes = append(resp.Notes, note)
	}

	versions := s.Overview.Versions()
	for c := range s.Node.Catalog().AllConflicts() {
		if c.GetSite() == resp.GetName() {
			resp.Conflicts = append(resp.Conflicts, conflictInfo(s.Desired, versions, c))
		}
	}
}

// describeRef adds the record of the ref, its status at each site, its conflicts, its policy and its rollouts.
func (s *StatusHandlers) describeRef(ctx context.Context, resp *adminv1.DescribeResponse) {
	ref, _ := s.Overview.FindRef(resp.GetName())
	snap := s.Node.Catalog()
	rec, ok := snap.Get(ref)
	if !ok {
		return // The record was removed just now.
	}

	// Record is the record as the catalog stores it, and Shown is the record as this group should serve it.
	// They can differ during a rollout.
	resp.Record = rec
	resp.Shown = s.Desired.Project(rec)
	if note := urgentNote(rec, s.Env.Now()); note != "" {
		resp.Notes = append(resp.Notes, note)
	}
	resp.Sites = s.Overview.WhereNow(ctx, nil /* no options */, ref, rec).GetSites()

	versions := s.Overview.Versions()
	for c := range snap.Conflicts(ref) {
		resp.Conflicts = append(resp.Conflicts, conflictInfo(s.Desired, versions, c))
	}

	resp.Policy = snap.PolicyFor(ref.Repository)
	resp.Rollouts = s.findRollouts(func(r *catalogv1.Rollout) bool {
		return slices.ContainsFunc(r.GetItems(), func(i *catalogv1.RolloutItem) bool {
			return i.GetRepository() == ref.Repository && i.GetTag() == ref.Tag
		})
	})
	s.noteIfBelowHeadquarters(resp)
}

// findRollouts returns the rollouts that match, newest first.
func (s *StatusHandlers) findRollouts(match func(*catalogv1.Rollout) bool) (out []*catalogv1.Rollout) {
	for _, r := range slices.Backward(s.Node.Catalog().Rollouts()) {
		if match(r) {
			out = append(out, r)
		}
	}
	return out
}

// findGroup returns the group with the given path, or nil if there is none.
func findGroup(groups []*adminv1.TreeGroup, path string) *adminv1.TreeGroup {
	for _, g := range groups {
		if g.GetGroup() == path {
			return g
		}
	}
	return nil
}
