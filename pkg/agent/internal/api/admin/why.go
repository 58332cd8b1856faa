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
	fix := sentence.New("fix-no-root", "start the members of %s that are down", s.Config.Group)

	// If the question is about this site, the site can answer it, provided that it has replayed its raft log.
	if site == s.Config.Site {
		resp.Notes = append(resp.Notes, noLeaderReason+": nothing is known of the groups above; "+fix.GetText())
		if s.Node.Replayed() {
			s.Diagnosis.Explain(resp, record, projected)
			return resp, nil
		}

		starting := causes.New(cause.NoLeader,
			sentence.New("log-unconfirmed", "the agent has just started, and a root must confirm its log first"), fix)
		resp.Hops[0].State = string(states.Unknown)
		resp.Hops[0].Trouble = starting
		s.Diagnosis.Explain(resp, record, projected)
		diagnose.SetAnswer(resp, sentence.New("answer-unknown-wanted", "it is not known whether %s should be at %s: %s",
			ref, site, causes.Summary(starting)), starting)
		return resp, nil
	}

	// The question is about another site, whose state only the leader has. So all further hops are unknown.
	view := s.Node.Health(ref)
	siteHealth := overview.FindSite(view, site)
	switch {
	case siteHealth == nil:
		return nil, s.Overview.UnknownSite(view, site, "why "+ref.String())
	case record == nil: // the ref may exist although this member's catalog lacks it
		return nil, status.Error(codes.Unavailable, status.Convert(s.Overview.UnknownRef(view, ref)).Message())
	}

	unknown := causes.New(cause.NoLeader,
		sentence.New("only-root-knows", "only the root of %s would know", s.Config.Group), fix)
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

	s.Diagnosis.Explain(resp, record, catalog.Project(record, siteHealth.GetGroup()))
	diagnose.SetAnswer(resp, sentence.New("answer-unknown-here", "it is not known here whether %s is at %s: %s",
		ref, site, sentence.Quote(noLeaderReason)), unknown)
	return resp, nil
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

	// s.Tunnel is true if the group above asks, and false if a person asks. Only for a person, look for a push
	// that is not published yet.
	unpublishedNote := ""
	if !s.Tunnel {
		var err error
		record, unpublishedNote, err = s.Overview.FindNewest(ctx, ref)
		if err != nil {
			return nil, err
		}
		view = s.Node.Health(ref)
	}

	resp := &adminv1.WhyResponse{Ref: ref.String(), Site: site, AsOf: timestamppb.New(s.Env.Now())}
	siteHealth = sitestatus.ReportFor(view, siteHealth)
	groups := s.Diagnosis.Route(view, siteHealth.GetGroup())
	resp.Hops, resp.Notes = s.collectHops(ctx, view, groups, siteHealth, ref, record, actor)
	s.addTransfer(resp.Hops)
	if s.Tunnel {
		return resp, nil // the group above adds the notes and the conclusion
	}

	if !s.Config.Headquarters() {
		resp.Notes = append(resp.Notes, s.describeMissingAbove(resp.Hops[0]))
	}
	if slices.Contains(siteHealth.GetPull().GetAwaited(), ref.String()) && !overview.IsSilent(siteHealth) {
		resp.Notes = append(resp.Notes,
			"a client waits for this image at "+siteHealth.GetSite()+", so it goes before pushes on each link")
	}
	if unpublishedNote != "" {
		resp.Notes = append(resp.Notes, unpublishedNote)
	}
	resp.Notes = slices.Concat(resp.Notes, s.Overview.LostPushes(ref),
		overview.DescribeUnread(s.Overview.UnreadRegistries()), s.Overview.UnlistedPushes(view))
	resp.Unpublished = slices.DeleteFunc(s.Overview.UnpublishedPushesOf(view, ref),
		func(p *treev1.PendingRef) bool { return !tree.Unpublished(p) })

	s.Diagnosis.Explain(resp, record, catalog.Project(record, siteHealth.GetGroup()))
	s.Diagnosis.NameProblem(resp)
	return resp, nil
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

// collectHops returns the hops from this group down to a site, and the notes of the group below. groups is the
// route, and begins with this group.
//
// It asks the site or the next group for their current state. If they do not answer, it derives their hops
// from their last reports.
func (s *StatusHandlers) collectHops(
	ctx context.Context, view tree.HealthView, groups []*treev1.GroupHealth, siteHealth *treev1.SiteHealth, ref catalog.Ref,
	record *catalogv1.Record, actor string,
) (hops []*adminv1.WhyHop, notes []string) {
	diagnosis := s.Diagnosis
	// addReportedHops adds the hops of groups[from:] and of the site, from their last reports.
	addReportedHops := func(from int) {
		for _, g := range groups[from:] {
			hops = append(hops, diagnosis.ReportedHop(view, g, anyMember, ref, record))
		}
		hops = withSiteHop(hops, diagnosis.ReportedHop(view, groups[len(groups)-1], siteHealth.GetSite(), ref, record))
	}

	// A site that does not subscribe to the ref is not asked, because it must learn nothing about a repository that
	// it does not get.
	verdict := s.Overview.Fabric(view).TagAt(siteHealth, ref, record)
	if record != nil && verdict.State == states.Unsubscribed {
		addReportedHops(0)
		hops[len(hops)-1].Trouble = cmp.Or(verdict.LeftoverProblem(), diagnosis.WhyUnsubscribed(groups, ref))
		return hops, nil
	}

	// The site is a member of this group.
	if len(groups) == 1 {
		hop, err := s.askMember(ctx, siteHealth.GetSite(), ref, actor)
		if err != nil {
			addReportedHops(0)
			hops[len(hops)-1].Away = wording.Of(err)
			return hops, nil
		}

		// The site may wait for another member that delivers to their shared storage. Only the leader has the report
		// of that member.
		if p := s.Overview.Fabric(view).DelivererProblem(hop.GetTrouble(), ref); p != nil {
			hop.Reason = p.GetReason()
			hop.Trouble = p.GetTrouble()
			hop.NextAttempt = p.GetNextAttempt()
		}

		// The member has described only itself. Add the state of the group's link to its parent.
		g := groups[0]
		hop.DetachedSince = g.GetDetachedSince()
		hop.Parent = g.GetParent()
		if g.GetDetachedSince() != nil {
			hop.Link = g.GetReason()
		}
		return withSiteHop([]*adminv1.WhyHop{s.ownHop(view, groups[0], ref, record)}, hop), nil
	}

	// The site is in a group below.
	hops = append(hops, s.ownHop(view, groups[0], ref, record))
	below, err := s.askBelow(ctx, groups[1].GetGroup(), ref, siteHealth.GetSite(), actor)
	if err == nil && len(below.GetHops()) > 0 {
		return append(hops, s.fillUnknown(view, groups, siteHealth, ref, record, below.GetHops())...), below.GetNotes()
	}

	// The next group has not provided any hops, so use the last reports.
	addReportedHops(1)
	if err != nil && hops[1].GetAway() == "" {
		hops[1].Away = wording.Of(err)
	}
	for _, h := range hops[1:] {
		h.Live = false
	}
	return hops, nil
}

// ownHop returns the hop of the leader's own group, updated with the current state of this site.
func (s *StatusHandlers) ownHop(
	view tree.HealthView, own *treev1.GroupHealth, ref catalog.Ref, record *catalogv1.Record,
) *adminv1.WhyHop {
	h := s.Diagnosis.ReportedHop(view, own, anyMember, ref, record)
	s.Diagnosis.RefreshHop(h, ref)
	return h
}

// fillUnknown completes the hops that the group below has sent. Where the state of a hop is unknown, it uses this
// agent's reports instead. That helps after an election below, when the new leader there has fewer reports than
// this agent.
func (s *StatusHandlers) fillUnknown(
	view tree.HealthView, groups []*treev1.GroupHealth, siteHealth *treev1.SiteHealth, ref catalog.Ref,
	record *catalogv1.Record, hops []*adminv1.WhyHop,
) []*adminv1.WhyHop {
	for i, hop := range hops {
		groupIndex := slices.IndexFunc(groups, func(g *treev1.GroupHealth) bool { return g.GetGroup() == hop.GetGroup() })
		isUnknown := !hop.GetLive() && states.Of(hop) == states.Unknown
		if !isUnknown || groupIndex < 0 || record == nil {
			continue
		}

		site := anyMember // only the last hop describes a particular site
		if i == len(hops)-1 {
			site = siteHealth.GetSite()
		}
		known := s.Diagnosis.ReportedHop(view, groups[groupIndex], site, ref, record)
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

	// There is nothing to add if this group's hop already has a blob, if no hop waits for a blob, or if this
	// group's hop describes another member.
	if hops[0].GetBlob() != nil || awaitedDigest == "" || hops[0].GetSite() != s.Config.Site {
		return
	}

	// Prefer a transfer of the blob itself to a transfer of a delta for it.
	for _, f := range source.Transfers(s.Fetcher.Active()) {
		isDeltaForBlob := hops[0].GetBlob() == nil && f.Request.Delta.Target == awaitedDigest
		if f.Digest == awaitedDigest || isDeltaForBlob {
			hops[0].Blob = source.BlobProgress(f)
		}
	}
}
