package admin

import (
	"cmp"
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/audit"
	"github.com/fanout-io/fanout/pkg/agent/internal/retention/expiry"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/clusters"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/sharing"
)

// SiteHandlers implement the calls that examine a site (its agent, its catalog and its registry), and those
// that report what runs at clusters.
type SiteHandlers struct {
	*Base
	AgentVersion string
	Auditor      *audit.Auditor
	Checks       *diagnose.Doctor
	Expiry       *expiry.Collector
	Sharing      *sharing.Detector
	Refs         *refs.Table
	Clusters     *clusters.Reports
}

// Doctor runs the health checks of this site and, unless the request asks only for this one, of all other
// members of the group. It sends one message for each site. It works without a leader, since it is needed most
// while there is none.
//
// Doctor reaches only this group. Examine runs the same checks in the groups below.
func (s *SiteHandlers) Doctor(
	req *adminv1.DoctorRequest, stream grpc.ServerStreamingServer[adminv1.DoctorResponse],
) error {
	ctx := stream.Context()
	actor, err := s.actor(ctx)
	if err != nil {
		return err
	}

	// An agent that forwards the call asks the other members itself.
	includeOthers := !req.GetHere() && !peers.Forwarded(ctx)
	answers, err := s.examineInGroup(ctx, s.Config.Site, includeOthers,
		examination{actor: actor, testNotify: req.GetTestNotify()})
	if err != nil {
		return err
	}

	for _, r := range answers {
		if err := stream.Send(r); err != nil {
			return err
		}
	}
	return nil
}

// examineTimeout limits the checks of a site in a group below, including the round trip to that site.
const examineTimeout = diagnose.MemberTimeout + 4*time.Second

// Examine runs the checks of Doctor at a site of this group or of a group below. The call is forwarded from
// leader to leader, until an agent of the site's group receives and answers it.
//
// It is a separate method because an older agent would ignore a site name in a DoctorRequest, and check itself
// instead.
func (s *SiteHandlers) Examine(ctx context.Context, req *adminv1.ExamineRequest) (*adminv1.ExamineResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}

	site := cmp.Or(req.GetSite(), s.Config.Site)
	if s.inOwnGroup(site) {
		answers, err := s.examineInGroup(ctx, site, req.GetMembers(), examination{actor: actor})
		return &adminv1.ExamineResponse{Sites: answers}, err
	}

	resp, err := route.AtLeader(ctx, s.Router, actor, route.Explain, req, adminv1.AdminServiceClient.Examine,
		func(ctx context.Context) (*adminv1.ExamineResponse, error) {
			if !s.Router.KnowsSite(site) {
				return nil, s.Overview.UnknownSite(s.Node.Health(), site, "doctor")
			}
			ctx, cancel := route.WithTierTimeout(ctx, examineTimeout)
			defer cancel()
			return s.Router.Site(ctx, site).Examine(peers.OnBehalf(ctx, actor), req)
		})

	// A site that does not answer is reported as a failed check. But the call itself fails if there is no leader
	// to forward it.
	if isUnanswered(err) && !route.IsNoLeader(err) {
		return s.unexaminedResponse(req, err), nil
	}
	return resp, err
}

// unexaminedResponse returns the response to a request that failed with err before it reached the site's
// group. It contains one failed check for each requested site, which explains why the site could not be asked.
func (s *SiteHandlers) unexaminedResponse(req *adminv1.ExamineRequest, err error) *adminv1.ExamineResponse {
	sites := []string{req.GetSite()}
	group := s.Node.SiteHealth(req.GetSite()).GetGroup()
	if req.GetMembers() && group != "" {
		sites = overview.SiteNames(s.Node.Health(), group)
	}

	resp := &adminv1.ExamineResponse{}
	for _, site := range sites {
		why, fix := s.whyUnanswered(site, err)
		checks := []*adminv1.Check{diagnose.Fail("agent", "it can't be asked: "+why, fix).Message()}
		resp.Sites = append(resp.Sites, &adminv1.DoctorResponse{Site: site, Group: group, Checks: checks})
	}
	return resp
}

// examination describes a request for checks.
type examination struct {
	actor      string // the user who asks
	testNotify bool   // whether to test the notifications instead of running the usual checks
}

// examineInGroup returns the checks of a member of this group. If includeOthers is true, it also returns the
// checks of all other members. The members are examined concurrently.
func (s *SiteHandlers) examineInGroup(
	ctx context.Context, member string, includeOthers bool, exam examination,
) ([]*adminv1.DoctorResponse, error) {
	sites := []string{member}
	for _, m := range s.Node.Catalog().Members() {
		if includeOthers && m.GetSite() != member {
			sites = append(sites, m.GetSite())
		}
	}

	answers := make([]*adminv1.DoctorResponse, len(sites))
	var wg sync.WaitGroup
	for i, site := range sites {
		wg.Go(func() { answers[i] = s.examineMember(ctx, site, exam) })
	}
	wg.Wait()

	// Compare changes the answers: it adds a warning for each member that could not take over from another one.
	diagnose.Compare(answers)
	return answers, ctx.Err()
}

// examineMember returns the checks of one member, which may be this one. If another member does not answer, the
// result has a single check that reports this.
func (s *SiteHandlers) examineMember(ctx context.Context, site string, exam examination) *adminv1.DoctorResponse {
	if site == s.Config.Site {
		return s.examineOwnSite(ctx, exam)
	}

	answer, err := s.askMemberForChecks(ctx, site, exam)
	if err != nil {
		unreachable := s.Checks.MemberUnreachable("agent", site, err).Message()
		return &adminv1.DoctorResponse{Site: site, Group: s.Config.Group, Checks: []*adminv1.Check{unreachable}}
	}
	return answer
}

// examineOwnSite runs the checks of this site.
func (s *SiteHandlers) examineOwnSite(ctx context.Context, exam examination) *adminv1.DoctorResponse {
	resp := &adminv1.DoctorResponse{Site: s.Config.Site, Group: s.Config.Group}
	var checks []diagnose.Check
	if exam.testNotify {
		checks = s.Checks.TestNotify(ctx, exam.actor)
	} else {
		// examineInGroup compares these two between the members, to find one that could not take over from
		// another.
		resp.Settings = s.Checks.Settings()
		resp.Essentials = s.Checks.Essentials()
		checks = s.Checks.Examine(ctx)
	}

	for _, c := range checks {
		resp.Checks = append(resp.Checks, c.Message())
	}
	return resp
}

// askMemberForChecks asks another member to check itself.
func (s *SiteHandlers) askMemberForChecks(ctx context.Context, site string, exam examination) (*adminv1.DoctorResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, diagnose.MemberTimeout)
	defer cancel()
	if err := s.checkSite(site); err != nil {
		return nil, err
	}

	stream, err := s.Router.Site(ctx, site).Doctor(peers.OnBehalf(ctx, exam.actor),
		&adminv1.DoctorRequest{Here: true, TestNotify: exam.testNotify})
	if err != nil {
		return nil, err
	}
	r, err := stream.Recv()
	if errors.Is(err, io.EOF) {
		return nil, errors.New("its agent sent no answer")
	}
	return r, err
}

// Ready checks whether a site could receive content now, that is, whether its registry answers and has enough
// free space.
func (s *SiteHandlers) Ready(ctx context.Context, req *adminv1.ReadyRequest) (*adminv1.ReadyResponse, error) {
	return atSite(ctx, s.Base, req.GetSite(), req, adminv1.AdminServiceClient.Ready,
		func() (*adminv1.ReadyResponse, error) {
			return s.Checks.Readiness(ctx, req.GetNeeds()), nil
		})
}
