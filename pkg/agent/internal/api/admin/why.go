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

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	sitestatus "github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
)

// whyTimeout bounds the call to the next group on the route, or to the site itself.
const whyTimeout = 10 * time.Second

// anyMember is the site argument of ReportedHop for the hop of a whole group. ReportedHop then picks the member
// that can first pass the ref to the groups below.
const anyMember = ""

// Why implements adminv1.AdminServiceServer. It explains why a ref has or has not arrived at a site. The
// answer has one hop for each group on the route to the site, and the last hop is the site itself. For a site
// in hq/gd/sz, the route is hq, hq/gd, hq/gd/sz.
//
// A hop is the state of the ref at one member of the group. Its field Trouble explains what delays the ref
// there. Live is true if the agent has answered just now. Otherwise the hop comes from the last report, and
// Away may state why the agent could not be asked.
//
// The leader produces the hop of its own group, and asks the leader of the next group on the route for the
// rest. The last leader asks the site.
func (s *StatusHandlers) Why(ctx context.Context, req *adminv1.WhyRequest) (*adminv1.WhyResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	ref, err := overview.ParseRef(req.GetRef())
	if err != nil {
		return nil, err
	}

	// The leader asks this member about its own state. See askMember.
	if req.GetHere() && peers.Forwarded(ctx) {
		if isAboutUpgrade(ref, s.Config.Group) {
			return s.ownFailure(), nil
		}
		return &adminv1.WhyResponse{Hops: []*adminv1.WhyHop{s.Diagnosis.LocalHop(ctx, ref)}}, nil
	}

	resp, err := route.AtLeader(ctx, s.Router, actor, route.Explain, req, adminv1.AdminServiceClient.Why,
		func(ctx context.Context) (*adminv1.WhyResponse, error) {
			return s.whyAtLeader(ctx, ref, req.GetSite(), actor)
		})
	noLeaderReason := s.Router.WhyNoLeader()
	if noLeaderReason != "" && route.IsNoLeader(err) && !peers.Forwarded(ctx) {
		return s.WhyWithoutLeader(ctx, ref, req.GetSite(), noLeaderReason)
	}
	if err != nil {
		return nil, err
	}

	resp.Version = s.Overview.Versions().Of(ref, resp.GetDigest())
	return resp, nil
}

// WhyWithoutLeader answers Why from this agent's own state, while its group has no leader. noLeaderReason
// explains why there is no leader.
func (s *StatusHandlers) WhyWithoutLeader(
	ctx context.Context, ref catalog.Ref, site, noLeaderReason string,
) (*adminv1.WhyResponse, error) {
	// record is the record as the catalog stores it, and projected is the record as this group should serve
	// it.
	record, projected := s.Desired.Record(ref)
	resp := &adminv1.WhyResponse{
		Ref:  ref.String(),
		Site: site,
		AsOf: timestamppb.New(s.Env.Now()),
		Hops: []*adminv1.WhyHop{s.Diagnosis.LocalHop(ctx, ref)},
	}

	if site == s.Config.Site {
		s.explainOwnSiteAlone(resp, ref, record, projected, noLeaderReason)
		return resp, nil
	}
	if err := s.explainOtherSiteAlone(resp, ref, record, noLeaderReason); err != nil {
		return nil, err
	}
	return resp, nil
}

// explainOwnSiteAlone completes an answer about this site without a leader. The site knows its own state,
// provided that it has replayed its raft log.
func (s *StatusHandlers) explainOwnSiteAlone(
	resp *adminv1.WhyResponse, ref catalog.Ref, record, projected *catalogv1.Record, noLeaderReason string,
) {
	fix := s.noLeaderFix()
	resp.Notes = append(resp.Notes, noLeaderReason+": nothing is known of the groups above; "+fix.GetText())
	if s.Node.Replayed() {
		s.Diagnosis.Explain(resp, record, projected, nil /* imageAnswer */)
		return
	}

	starting := causes.New(cause.NoLeader,
		sentence.New("log-unconfirmed", "the agent has just started, and a root must confirm its log first"), fix)
	resp.Hops[0].State = string(states.Unknown)
	resp.Hops[0].Trouble = starting
	s.Diagnosis.Explain(resp, record, projected, nil /* imageAnswer */)
	diagnose.SetAnswer(resp, sentence.New("answer-unknown-wanted", "it is not known whether %s should be at %s: %s",
		ref, resp.GetSite(), causes.Summary(starting)), starting)
}

// explainOtherSiteAlone completes an answer about another site without a leader. Only the leader has the state of
// that site, so all further hops are unknown.
func (s *StatusHandlers) explainOtherSiteAlone(
	resp *adminv1.WhyResponse, ref catalog.Ref, record *catalogv1.Record, noLeaderReason string,
) error {
	site := resp.GetSite()
	view := s.Node.Health(ref)
	siteHealth := overview.FindSite(view, site)
	if siteHealth == nil {
		return s.Overview.UnknownSite(view, site, "why "+ref.String())
	}
	if record == nil {
		// The code is not NotFound, because the ref may exist although this member's catalog lacks it.
		return status.Error(codes.Unavailable, status.Convert(s.Overview.UnknownRef(view, ref)).Message())
	}

	unknown := causes.New(cause.NoLeader,
		sentence.New("only-root-knows", "only the root of %s would know", s.Config.Group), s.noLeaderFix())
	for _, g := range s.Diagnosis.Route(view, siteHealth.GetGroup())[1:] {
		resp.Hops = append(resp.Hops, &adminv1.WhyHop{
			Group:   g.GetGroup(),
			State:   string(states.Unknown),
			Trouble: unknown,
		})
	}
	resp.Hops = withSiteHop(resp.Hops, &adminv1.WhyHop{
		Group:   siteHealth.GetGroup(),
		Site:    site,
		State:   string(states.Unknown),
		Trouble: unknown,
	})

	s.Diagnosis.Explain(resp, record, catalog.Project(record, siteHealth.GetGroup()), nil /* imageAnswer */)
	diagnose.SetAnswer(resp, sentence.New("answer-unknown-here", "it is not known here whether %s is at %s: %s",
		ref, site, sentence.Quote(noLeaderReason)), unknown)
	return nil
}

// noLeaderFix returns the advice for a group that has no leader.
func (s *StatusHandlers) noLeaderFix() *treev1.Sentence {
	return sentence.New("fix-no-root", "start the members of %s that are down", s.Config.Group)
}

// whyAtLeader answers Why at the leader. The hops begin with the leader's own group.
func (s *StatusHandlers) whyAtLeader(ctx context.Context, ref catalog.Ref, site, actor string) (*adminv1.WhyResponse, error) {
	record, _ := s.Node.Catalog().Get(ref)
	view := s.Node.Health(ref)
	siteHealth := overview.FindSite(view, site)
	if siteHealth == nil {
		if err := s.Overview.CheckArgumentOrder(view, ref, site); err != nil {
			return nil, err
		}
		return nil, s.Overview.UnknownSite(view, site, "why "+ref.String())
	}

	if isAboutUpgrade(ref, siteHealth.GetGroup()) {
		return s.whyUpgrade(ctx, ref, view, siteHealth, actor), nil
	}

	// s.Tunnel is true if the group above asks, and false if a person asks. Only for a person, look for a push
	// that is not published yet.
	unpublishedNote := ""
	if !s.Tunnel {
		var err error
		record, unpublishedNote, err = s.Overview.FindNewest(ctx, ref)
		if err != nil {
			return nil, err
		}
		view = s.Node.Health(ref) // The search can take a while, so read the reports again.
	}

	resp := &adminv1.WhyResponse{Ref: ref.String(), Site: site, AsOf: timestamppb.New(s.Env.Now())}
	siteHealth = sitestatus.ReportFor(view, siteHealth)
	q := whyQuestion{ref: ref, record: record, site: siteHealth, view: view}
	q.groups = s.Diagnosis.Route(view, siteHealth.GetGroup())
	resp.Hops, resp.Notes = s.collectHops(ctx, q, actor)
	s.addTransfer(resp.Hops)
	if s.Tunnel {
		return resp, nil // The group above adds the notes and the conclusion.
	}
	s.concludeWhy(ctx, resp, q, unpublishedNote)
	return resp, nil
}

// whyQuestion is the question why a ref is or is not at a site, with the facts that the leader has about it.
type whyQuestion struct {
	ref    catalog.Ref
	record *catalogv1.Record     // nil if the catalog lacks the ref
	site   *treev1.SiteHealth    // the last report of the site
	groups []*treev1.GroupHealth // the route to the site, which begins with this group
	view   tree.HealthView       // the last reports of all sites and groups
}

// concludeWhy adds the notes and the conclusion for a person to an answer that has all its hops. unpublishedNote
// describes a push that is not published yet, or is empty.
func (s *StatusHandlers) concludeWhy(ctx context.Context, resp *adminv1.WhyResponse, q whyQuestion, unpublishedNote string) {
	if !s.Config.Headquarters() {
		resp.Notes = append(resp.Notes, s.describeMissingAbove(resp.Hops[0]))
	}
	if slices.Contains(q.site.GetPull().GetAwaited(), q.ref.String()) && !overview.IsSilent(q.site) {
		resp.Notes = append(resp.Notes,
			"a client waits for this image at "+q.site.GetSite()+", so it goes before pushes on each link")
	}
	if unpublishedNote != "" {
		resp.Notes = append(resp.Notes, unpublishedNote)
	}
	resp.Notes = slices.Concat(resp.Notes, s.Overview.LostPushes(q.ref),
		overview.DescribeUnread(s.Overview.UnreadRegistries()), s.Overview.UnlistedPushes(q.view))
	resp.Unpublished = slices.DeleteFunc(s.Overview.UnpublishedPushesOf(q.view, q.ref),
		func(p *treev1.PendingRef) bool { return !tree.Unpublished(p) })

	imageAnswer := s.Overview.AskForPurged(ctx, q.view, q.site, q.record)
	s.Diagnosis.Explain(resp, q.record, catalog.Project(q.record, q.site.GetGroup()), imageAnswer)
	s.Diagnosis.NameProblem(resp)
}

// describeMissingAbove returns a note about the information that is missing from an answer which begins below
// headquarters. own is the hop of this group.
func (s *StatusHandlers) describeMissingAbove(own *adminv1.WhyHop) string {
	group := s.Config.Group
	if own.GetDetachedSince() != nil {
		return fmt.Sprintf("asked at %s, which is attached to no parent since %s: newer revisions above are not "+
			"known here", group, overview.FormatTime(own.GetDetachedSince()))
	}
	if cut := s.Overview.CutOff(); cut != nil {
		return fmt.Sprintf("asked at %s; %s %s", group, cut.GetGroup(), overview.DescribeCutOff(cut))
	}
	return fmt.Sprintf("asked at %s: the groups above are not in the answer; for all of the route, ask an agent of %s",
		group, grouppath.Parent(group))
}

// collectHops returns the hops from this group down to the site, and the notes of the group below. It asks the
// site or the next group for their current state. If they do not answer, it derives their hops from their last
// reports.
func (s *StatusHandlers) collectHops(ctx context.Context, q whyQuestion, actor string) (hops []*adminv1.WhyHop, notes []string) {
	// A site that does not subscribe to the ref is not asked, because it must learn nothing about a repository that
	// it does not get.
	verdict := s.Overview.Fabric(q.view).TagAt(q.site, q.ref, q.record)
	if q.record != nil && verdict.State == states.Unsubscribed {
		hops = s.reportedHops(q, q.groups)
		hops[len(hops)-1].Trouble = cmp.Or(verdict.LeftoverProblem(), s.Diagnosis.WhyUnsubscribed(q.groups, q.ref))
		return hops, nil
	}

	isMember := len(q.groups) == 1
	if isMember {
		return s.hopsToMember(ctx, q, actor), nil
	}
	return s.hopsToSiteBelow(ctx, q, actor)
}

// hopsToMember returns the hops to a site that is a member of this group.
func (s *StatusHandlers) hopsToMember(ctx context.Context, q whyQuestion, actor string) []*adminv1.WhyHop {
	hop, err := s.askMember(ctx, q.site.GetSite(), q.ref, actor)
	if err != nil {
		hops := s.reportedHops(q, q.groups)
		hops[len(hops)-1].Away = wording.Of(err)
		return hops
	}

	// The site may wait for another member that delivers to their shared storage. Only the leader has the report of
	// that member.
	if p := s.Overview.Fabric(q.view).DelivererProblem(hop.GetTrouble(), q.ref); p != nil {
		hop.Reason = p.GetReason()
		hop.Trouble = p.GetTrouble()
		hop.NextAttempt = p.GetNextAttempt()
	}

	// The member has described only itself. Add the state of the group's link to its parent.
	ownGroup := q.groups[0]
	hop.DetachedSince = ownGroup.GetDetachedSince()
	hop.Parent = ownGroup.GetParent()
	if ownGroup.GetDetachedSince() != nil {
		hop.Link = ownGroup.GetReason()
	}
	return withSiteHop([]*adminv1.WhyHop{s.ownHop(q)}, hop)
}

// hopsToSiteBelow returns the hops to a site in a group below, and the notes of the next group on the route.
func (s *StatusHandlers) hopsToSiteBelow(
	ctx context.Context, q whyQuestion, actor string,
) (hops []*adminv1.WhyHop, notes []string) {
	own := []*adminv1.WhyHop{s.ownHop(q)}
	groupsBelow := q.groups[1:]
	answer, err := s.askBelow(ctx, groupsBelow[0].GetGroup(), q.ref, q.site.GetSite(), actor)
	if err == nil && len(answer.GetHops()) > 0 {
		return append(own, s.fillUnknown(q, answer.GetHops())...), answer.GetNotes()
	}

	// The next group has not provided any hops, so use the last reports.
	reported := s.reportedHops(q, groupsBelow)
	if err != nil && reported[0].GetAway() == "" {
		reported[0].Away = wording.Of(err)
	}
	for _, h := range reported {
		h.Live = false
	}
	return append(own, reported...), nil
}

// reportedHops derives the hops of some groups, and then that of the site, from their last reports. groups is the
// route to the site, or a last part of it.
func (s *StatusHandlers) reportedHops(q whyQuestion, groups []*treev1.GroupHealth) (hops []*adminv1.WhyHop) {
	for _, g := range groups {
		hops = append(hops, s.Diagnosis.ReportedHop(q.view, g, anyMember, q.ref, q.record))
	}
	sitesGroup := groups[len(groups)-1]
	return withSiteHop(hops, s.Diagnosis.ReportedHop(q.view, sitesGroup, q.site.GetSite(), q.ref, q.record))
}

// ownHop returns the hop of the leader's own group, updated with the current state of this site.
func (s *StatusHandlers) ownHop(q whyQuestion) *adminv1.WhyHop {
	h := s.Diagnosis.ReportedHop(q.view, q.groups[0], anyMember, q.ref, q.record)
	s.Diagnosis.RefreshHop(h, q.ref)
	return h
}

// fillUnknown completes the hops that the group below has sent. Where the state of a hop is unknown, it uses this
// agent's reports instead. That helps after an election below, when the new leader there has fewer reports than
// this agent.
func (s *StatusHandlers) fillUnknown(q whyQuestion, hops []*adminv1.WhyHop) []*adminv1.WhyHop {
	if q.record == nil {
		return hops
	}

	for i, hop := range hops {
		groupIndex := slices.IndexFunc(q.groups, func(g *treev1.GroupHealth) bool { return g.GetGroup() == hop.GetGroup() })
		isUnknown := !hop.GetLive() && states.Of(hop) == states.Unknown
		if !isUnknown || groupIndex < 0 {
			continue
		}

		site := anyMember // only the last hop describes a particular site
		if i == len(hops)-1 {
			site = q.site.GetSite()
		}
		known := s.Diagnosis.ReportedHop(q.view, q.groups[groupIndex], site, q.ref, q.record)
		if states.Of(known) != states.Unknown {
			known.Live = false
			known.Away = cmp.Or(known.GetAway(), hop.GetAway())
			hops[i] = known
		}
	}
	return hops
}

// withSiteHop appends the hop of the site to the hops of the groups. If the last group's hop describes the
// same site, or no site, the site's hop replaces it instead.
func withSiteHop(hops []*adminv1.WhyHop, siteHop *adminv1.WhyHop) []*adminv1.WhyHop {
	last := len(hops) - 1
	if hops[last].GetSite() == siteHop.GetSite() || hops[last].GetSite() == "" {
		hops[last] = siteHop
		return hops
	}
	return append(hops, siteHop)
}

// askMember asks a member of this group for its own hop.
func (s *StatusHandlers) askMember(
	ctx context.Context, site string, ref catalog.Ref, actor string,
) (*adminv1.WhyHop, error) {
	if site == s.Config.Site {
		return s.Diagnosis.LocalHop(ctx, ref), nil
	}

	ctx, cancel := route.WithTierTimeout(ctx, whyTimeout)
	defer cancel()
	resp, err := s.Router.Site(ctx, site).Why(peers.OnBehalf(ctx, actor),
		&adminv1.WhyRequest{Ref: ref.String(), Site: site, Here: true})
	if err != nil {
		return nil, err
	}

	if len(resp.GetHops()) != 1 {
		return nil, status.Error(codes.Internal, site+" sent no answer of its own")
	}
	return resp.GetHops()[0], nil
}

// askBelow asks the leader of the next group on the route for the remaining hops, through its tunnel.
func (s *StatusHandlers) askBelow(
	ctx context.Context, group string, ref catalog.Ref, site, actor string,
) (*adminv1.WhyResponse, error) {
	ctx, cancel := route.WithTierTimeout(ctx, whyTimeout)
	defer cancel()
	return s.Router.Group(group).Why(peers.OnBehalf(ctx, actor),
		&adminv1.WhyRequest{Ref: ref.String(), Site: site})
}

// addTransfer adds to this group's hop the progress of a blob that a group further down waits for. Such a blob
// may pass through this site even if the site does not need it for the ref.
func (s *StatusHandlers) addTransfer(hops []*adminv1.WhyHop) {
	awaitedDigest := ""
	for _, h := range hops {
		if b := h.GetBlob(); b != nil {
			awaitedDigest = b.GetDigest()
		}
	}

	// This site knows only its own transfers, and a blob that the hop already has must stay.
	own := hops[0]
	if awaitedDigest == "" || own.GetSite() != s.Config.Site || own.GetBlob() != nil {
		return
	}

	// Prefer a transfer of the blob itself to a transfer of a delta for it.
	for _, f := range source.Transfers(s.Fetcher.Active()) {
		isBlob := f.Digest == awaitedDigest
		isDeltaForBlob := f.Request.Delta.Target == awaitedDigest
		if isBlob || (isDeltaForBlob && own.GetBlob() == nil) {
			own.Blob = source.BlobProgress(f)
		}
	}
}
