package admin

import (
	"cmp"
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/audit"
	"github.com/fanout-io/fanout/pkg/agent/internal/retention/expiry"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/clusters"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/sharing"
)

// SiteHandlers examine single sites: their agents, their catalogs and their registries.
type SiteHandlers struct {
	*Base
	AgentVersion string
	Auditor      *audit.Auditor
	Checks       *diagnose.Doctor
	Expiry       *expiry.Collector
	Sharing      *sharing.Detector
	Clusters     *clusters.Reports
}

// Doctor implements adminv1.AdminServiceServer. It needs no root, since it is needed most while there is none.
func (s *SiteHandlers) Doctor(
	req *adminv1.DoctorRequest, stream grpc.ServerStreamingServer[adminv1.DoctorResponse],
) error {
	ctx := stream.Context()
	actor, err := s.actor(ctx)
	if err != nil {
		return err
	}
	answers, err := s.examineInGroup(ctx, s.Config.Site, !req.GetHere() && !peers.Forwarded(ctx),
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

// examineTimeout bounds the checks of a site below, with the way there and back.
const examineTimeout = diagnose.MemberTimeout + 4*time.Second

// Examine implements adminv1.AdminServiceServer. The call travels from root to root, and the first agent of the site's
// group answers it. It is a method of its own, since an older agent would ignore a site in a DoctorRequest, and check itself.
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
			if !s.Router.Knows(site) {
				return nil, s.Overview.UnknownSite(s.Node.Health(), site, "doctor")
			}
			ctx, cancel := route.WithTierTimeout(ctx, examineTimeout)
			defer cancel()
			return s.Router.Site(ctx, site).Examine(peers.OnBehalf(ctx, actor), req)
		})
	if unanswered(err) && !route.WithoutLeader(err) {
		return s.unexaminedResponse(req, err), nil
	}
	return resp, err
}

// unexaminedResponse returns a failed check for each site of a request that did not reach their group.
func (s *SiteHandlers) unexaminedResponse(req *adminv1.ExamineRequest, err error) *adminv1.ExamineResponse {
	sites, group := []string{req.GetSite()}, s.Node.SiteHealth(req.GetSite()).GetGroup()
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

// examination says who asks for checks, and for which.
type examination struct {
	actor      string
	testNotify bool // instead of the usual checks
}

// examineInGroup returns the checks of a member of this group. With others, it adds those of all other members.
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
		wg.Go(func() { answers[i] = s.examine(ctx, site, exam) })
	}
	wg.Wait()
	diagnose.Compare(answers)
	return answers, ctx.Err()
}

// examine returns the checks of this member or of another one.
func (s *SiteHandlers) examine(ctx context.Context, site string, exam examination) *adminv1.DoctorResponse {
	resp := &adminv1.DoctorResponse{Site: site, Group: s.Config.Group}
	if site != s.Config.Site {
		answer, err := s.doctorAt(ctx, site, exam)
		if err == nil {
			return answer
		}
		resp.Checks = append(resp.Checks, s.Checks.MemberUnreachable("agent", site, err).Message())
		return resp
	}
	var checks []diagnose.Check
	if exam.testNotify {
		checks = s.Checks.TestNotify(ctx, exam.actor)
	} else {
		resp.Settings, resp.Essentials = s.Checks.Settings(), s.Checks.Essentials()
		checks = s.Checks.Examine(ctx)
	}
	for _, c := range checks {
		resp.Checks = append(resp.Checks, c.Message())
	}
	return resp
}

// doctorAt asks another member to check itself.
func (s *SiteHandlers) doctorAt(ctx context.Context, site string, exam examination) (*adminv1.DoctorResponse, error) {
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

// Version implements adminv1.AdminServiceServer.
func (s *SiteHandlers) Version(ctx context.Context, req *adminv1.VersionRequest) (*adminv1.VersionResponse, error) {
	resp := &adminv1.VersionResponse{
		Version:       s.AgentVersion,
		Site:          s.Config.Site,
		Group:         s.Config.Group,
		Now:           timestamppb.New(s.Env.Now()),
		FabricAddress: s.Config.Fabric.Advertise,
	}
	if d := s.Env.ClockDoubt(); d != nil && !d.Corrected {
		resp.MachineTime = timestamppb.New(s.Env.Machine())
	}
	if req.GetMembers() {
		s.addFailoverInfo(ctx, req.GetConfirm(), resp)
	}
	return resp, nil
}

// AcceptClock implements adminv1.AdminServiceServer.
func (s *SiteHandlers) AcceptClock(ctx context.Context, _ *adminv1.AcceptClockRequest) (*adminv1.AcceptClockResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	wasInDoubt := s.Env.ClockDoubt() != nil
	if wasInDoubt {
		s.Env.Clock.Accept()
	}
	s.Events.Normal("ClockAccepted", "", actor+" accepted the clock of "+s.Config.Site)
	return &adminv1.AcceptClockResponse{Site: s.Config.Site, Now: timestamppb.New(s.Env.Now()), Changed: wasInDoubt}, nil
}

// Ready implements adminv1.AdminServiceServer.
func (s *SiteHandlers) Ready(ctx context.Context, req *adminv1.ReadyRequest) (*adminv1.ReadyResponse, error) {
	return atSite(ctx, s.Base, req.GetSite(), req, adminv1.AdminServiceClient.Ready, func() (*adminv1.ReadyResponse, error) {
		return s.Checks.Readiness(ctx, req.GetNeeds()), nil
	})
}
