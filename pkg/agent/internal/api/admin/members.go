package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/route"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
)

// AddMember implements adminv1.AdminServiceServer.
func (s *Server) AddMember(ctx context.Context, req *adminv1.AddMemberRequest) (*adminv1.AddMemberResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	return route.AtRoot(ctx, s.Parts.Router, actor, route.ChangeMembers, req, adminv1.AdminServiceClient.AddMember,
		func(ctx context.Context) (*adminv1.AddMemberResponse, error) {
			if g := req.GetGroup(); g != "" && g != s.Parts.Config.Group {
				if _, ok := s.Parts.Node.Toward(g); !ok {
					return nil, status.Errorf(codes.Unavailable, "group %s can't be reached from here now", g)
				}
				return s.Parts.Router.Group(g).AddMember(peers.OnBehalf(ctx, actor), req)
			}
			if info := s.Parts.memberInfo(req.GetSite()); req.GetAgain() && info != nil {
				return s.Parts.added(info), nil
			}
			m, err := s.Parts.Node.AddMember(ctx, actor, req.GetSite(), req.GetRaftAddress())
			if err != nil {
				return nil, membershipStatus(err)
			}
			if m.GetIncarnation() == "" {
				s.Parts.Events.Normal("MemberAdded", "", fmt.Sprintf("%s at %s may join %s, by %s", m.GetSite(),
					m.GetRaftAddress(), s.Parts.Config.Group, actor))
			}
			if info := s.Parts.memberInfo(m.GetSite()); info != nil {
				return s.Parts.added(info), nil
			}
			return s.Parts.added(expectedMember(m)), nil
		})
}

// memberInfo describes a member by its name; nil: it is none, or was removed.
func (p *Parts) memberInfo(site string) *adminv1.MemberInfo {
	all := p.members()
	i := slices.IndexFunc(all, func(m *adminv1.MemberInfo) bool { return m.GetSite() == site })
	if i < 0 || p.Node.Catalog().Member(site).GetRemoved() {
		return nil
	}
	return all[i]
}

// added returns what a new member has to know.
func (p *Parts) added(info *adminv1.MemberInfo) *adminv1.AddMemberResponse {
	return &adminv1.AddMemberResponse{Member: info, Members: p.members(), Settings: p.Node.Catalog().Settings()}
}

// RemoveMember implements adminv1.AdminServiceServer.
func (s *Server) RemoveMember(
	ctx context.Context, req *adminv1.RemoveMemberRequest,
) (*adminv1.RemoveMemberResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	return route.AtRoot(ctx, s.Parts.Router, actor, route.ChangeMembers, req, adminv1.AdminServiceClient.RemoveMember,
		func(ctx context.Context) (*adminv1.RemoveMemberResponse, error) {
			if err := s.Parts.Node.RemoveMember(ctx, actor, req.GetSite()); err != nil {
				return nil, membershipStatus(err)
			}
			if err := s.Parts.Publisher.DropOrphaned(ctx); err != nil {
				s.Parts.Logger.Info("the next sweep does that", "error", err)
			}
			s.Parts.Events.Normal("MemberRemoved", "", fmt.Sprintf("%s was removed from %s, by %s", req.GetSite(),
				s.Parts.Config.Group, actor))
			return &adminv1.RemoveMemberResponse{}, nil
		})
}

// Lead implements adminv1.AdminServiceServer.
func (s *Server) Lead(ctx context.Context, req *adminv1.LeadRequest) (*adminv1.LeadResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	return route.AtRoot(ctx, s.Parts.Router, actor, route.ChangeMembers, req, adminv1.AdminServiceClient.Lead,
		func(ctx context.Context) (*adminv1.LeadResponse, error) {
			site, err := s.Parts.Node.Lead(ctx, req.GetSite())
			if err != nil {
				return nil, membershipStatus(err)
			}
			if site != s.Parts.Config.Site {
				s.Parts.Events.Normal("LeadershipMoved", "", fmt.Sprintf("%s leads %s in place of %s, by %s", site,
					s.Parts.Config.Group, s.Parts.Config.Site, actor))
			}
			return &adminv1.LeadResponse{Site: site}, nil
		})
}

// membershipStatus converts an error of pkg/tree for the caller. codes.Unavailable means that nothing was done, so
// that the call can be repeated at the next root.
func membershipStatus(err error) error {
	if _, ok := status.FromError(err); ok {
		return err
	}
	code := codes.Internal
	switch {
	case errors.Is(err, tree.ErrNotRoot), errors.Is(err, tree.ErrNoRoot), errors.Is(err, tree.ErrStopped):
		code = codes.Unavailable
	case errors.Is(err, tree.ErrRefused), errors.Is(err, tree.ErrNotMember):
		code = codes.FailedPrecondition
	case errors.Is(err, catalog.ErrInvalid), errors.Is(err, tree.ErrRubbish):
		code = codes.InvalidArgument
	case errors.Is(err, tree.ErrUnknownOutcome):
		code = codes.Aborted
	case errors.Is(err, context.DeadlineExceeded):
		code = codes.DeadlineExceeded
	case errors.Is(err, context.Canceled):
		code = codes.Canceled
	}
	text := wording.Error(err)
	for _, kind := range []error{tree.ErrRefused, tree.ErrNotMember} {
		text = strings.TrimPrefix(text, kind.Error()+": ")
	}
	return status.Error(code, text)
}

// Members implements adminv1.AdminServiceServer.
func (s *Server) Members(ctx context.Context, req *adminv1.MembersRequest) (*adminv1.MembersResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	return route.AtRoot(ctx, s.Parts.Router, actor, route.Call{}, req, adminv1.AdminServiceClient.Members,
		func(ctx context.Context) (*adminv1.MembersResponse, error) {
			if g := req.GetGroup(); g != "" && g != s.Parts.Config.Group {
				if _, ok := s.Parts.Node.Toward(g); !ok {
					return nil, status.Errorf(codes.Unavailable, "group %s can't be reached from here now", g)
				}
				return s.Parts.Router.Group(g).Members(peers.OnBehalf(ctx, actor), req)
			}
			return &adminv1.MembersResponse{Group: s.Parts.Config.Group, Members: s.Parts.members(),
				Level: s.Parts.Node.Catalog().Level()}, nil
		})
}

// members returns the members by name, including those that were added and have not joined yet.
func (p *Parts) members() []*adminv1.MemberInfo {
	reported := map[string]string{}
	for _, h := range p.Node.Health().Sites {
		reported[h.GetSite()] = h.GetState()
	}
	known := map[string]*catalogv1.Member{}
	for _, m := range p.Node.Catalog().Members() {
		known[m.GetSite()] = m
	}
	var out []*adminv1.MemberInfo
	for _, server := range p.Node.Servers() {
		info := &adminv1.MemberInfo{Site: server.Site, Id: server.ID, Voter: server.Voter, RaftAddress: server.Addr,
			Role: "follower", State: string(states.Unreachable)}
		if server.Leader {
			info.Role = "root"
		}
		if m := known[server.Site]; m != nil {
			info.FabricAddress, info.RegistryType, info.Level = m.GetFabricAddress(), m.GetRegistryType(), m.GetLevel()
		}
		if state := reported[server.Site]; state != "" {
			info.State = state
		}
		out = append(out, info)
	}
	for _, m := range p.Node.Pending() {
		out = append(out, expectedMember(m))
	}
	slices.SortFunc(out, func(x, y *adminv1.MemberInfo) int { return strings.Compare(x.GetSite(), y.GetSite()) })
	return out
}

// expectedMember describes a member whose agent has not joined yet.
func expectedMember(m *catalogv1.Member) *adminv1.MemberInfo {
	return &adminv1.MemberInfo{Site: m.GetSite(), RaftAddress: m.GetRaftAddress(), State: "pending"}
}
