package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/publish"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/issuer"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
)

// GroupHandlers implement the calls that return the status of the tree, and that manage the members and
// freezes of groups.
type GroupHandlers struct {
	*Base
	Publisher *publish.Publisher
	Issuer    *issuer.Issuer
}

// AddMember allows a site to join this group or a group below it. The site's agent becomes a member when it
// next asks to join.
func (s *GroupHandlers) AddMember(
	ctx context.Context, req *adminv1.AddMemberRequest,
) (*adminv1.AddMemberResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}

	return route.AtLeader(ctx, s.Router, actor, route.ChangeMembers, req, adminv1.AdminServiceClient.AddMember,
		func(ctx context.Context) (*adminv1.AddMemberResponse, error) {
			group := req.GetGroup()
			if group == "" || group == s.Config.Group {
				return s.addOwnMember(ctx, req, actor)
			}
			if err := s.checkRouteTo(group); err != nil {
				return nil, err
			}
			return s.Router.Group(group).AddMember(peers.OnBehalf(ctx, actor), req)
		})
}

// checkRouteTo returns an error unless this leader can reach a group below now.
func (s *GroupHandlers) checkRouteTo(group string) error {
	if _, hasRoute := s.Node.Toward(group); !hasRoute {
		return status.Errorf(codes.Unavailable, "group %s can't be reached from here now", group)
	}
	return nil
}

// addOwnMember runs at the leader, and adds a site to this group.
func (s *GroupHandlers) addOwnMember(
	ctx context.Context, req *adminv1.AddMemberRequest, actor string,
) (*adminv1.AddMemberResponse, error) {
	// A request with the option "again" succeeds without a change if the site is already a member.
	if info := s.memberInfo(req.GetSite()); req.GetAgain() && info != nil {
		return s.addMemberResponse(info), nil
	}

	m, err := s.Node.AddMember(ctx, actor, req.GetSite(), req.GetRaftAddress())
	if err != nil {
		return nil, membershipStatus(err)
	}

	// A member gets its incarnation, the random ID of its data, when its agent joins.
	hasJoined := m.GetIncarnation() != ""
	if !hasJoined {
		s.Events.Normal("MemberAdded", noRef, fmt.Sprintf("%s at %s may join %s, by %s", m.GetSite(),
			m.GetRaftAddress(), s.Config.Group, actor))
	}

	// Describe the member as the group lists it or, if it is not listed, from the result of the change.
	if info := s.memberInfo(m.GetSite()); info != nil {
		return s.addMemberResponse(info), nil
	}
	return s.addMemberResponse(pendingMemberInfo(m)), nil
}

// memberInfo describes the member with the given site name. It returns nil if the site is not a member, or was
// removed.
func (s *GroupHandlers) memberInfo(site string) *adminv1.MemberInfo {
	all := s.listMembers()
	i := slices.IndexFunc(all, func(m *adminv1.MemberInfo) bool { return m.GetSite() == site })
	if i < 0 || s.Node.Catalog().Member(site).GetRemoved() {
		return nil
	}
	return all[i]
}

// addMemberResponse returns the data that a new member needs: its own entry, all members, and the group's
// settings.
func (s *GroupHandlers) addMemberResponse(info *adminv1.MemberInfo) *adminv1.AddMemberResponse {
	return &adminv1.AddMemberResponse{
		Member:   info,
		Members:  s.listMembers(),
		Settings: groupconfig.Configured(s.Node.Catalog().Settings()),
	}
}

// RemoveMember removes a site from this group.
func (s *GroupHandlers) RemoveMember(
	ctx context.Context, req *adminv1.RemoveMemberRequest,
) (*adminv1.RemoveMemberResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}

	return route.AtLeader(ctx, s.Router, actor, route.ChangeMembers, req, adminv1.AdminServiceClient.RemoveMember,
		func(ctx context.Context) (*adminv1.RemoveMemberResponse, error) {
			if err := s.Node.RemoveMember(ctx, actor, req.GetSite()); err != nil {
				return nil, membershipStatus(err)
			}

			// Drop the site's pending deletions, since no agent would complete them. A failure is only logged,
			// because the next sweep (the regular comparison of a registry with the catalog) drops them, too.
			if err := s.Publisher.DropOrphanedDeletions(ctx); err != nil {
				s.Logger.Info("the next sweep does that", "error", err)
			}

			s.Events.Normal("MemberRemoved", noRef, fmt.Sprintf("%s was removed from %s, by %s", req.GetSite(),
				s.Config.Group, actor))
			return &adminv1.RemoveMemberResponse{Warnings: s.removalWarnings(req.GetSite())}, nil
		})
}

// Lead transfers the leadership of this group to another member.
func (s *GroupHandlers) Lead(ctx context.Context, req *adminv1.LeadRequest) (*adminv1.LeadResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}

	return route.AtLeader(ctx, s.Router, actor, route.ChangeMembers, req, adminv1.AdminServiceClient.Lead,
		func(ctx context.Context) (*adminv1.LeadResponse, error) {
			site, err := s.Node.Lead(ctx, req.GetSite())
			if err != nil {
				return nil, membershipStatus(err)
			}
			if site != s.Config.Site { // This agent was the leader until now.
				s.Events.Normal("LeadershipMoved", noRef, fmt.Sprintf("%s leads %s in place of %s, by %s", site,
					s.Config.Group, s.Config.Site, actor))
			}
			return &adminv1.LeadResponse{Site: site}, nil
		})
}

// membershipStatus converts an error of package tree into a gRPC status error. It uses codes.Unavailable only
// if nothing was changed, so that the call can be repeated at the next leader.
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
	return status.Error(code, wording.Error(err))
}

// Members lists the raft members of this group or of a group below it.
func (s *GroupHandlers) Members(ctx context.Context, req *adminv1.MembersRequest) (*adminv1.MembersResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}

	return route.AtLeader(ctx, s.Router, actor, route.ReadStatus, req, adminv1.AdminServiceClient.Members,
		func(ctx context.Context) (*adminv1.MembersResponse, error) {
			group := req.GetGroup()
			if group == "" || group == s.Config.Group {
				return &adminv1.MembersResponse{
					Group:   s.Config.Group,
					Members: s.listMembers(),
					Level:   s.Node.Catalog().Level(),
				}, nil
			}
			if err := s.checkRouteTo(group); err != nil {
				return nil, err
			}
			return s.Router.Group(group).Members(peers.OnBehalf(ctx, actor), req)
		})
}

// listMembers returns the members of this group, sorted by name. It includes the members that were added and
// have not joined yet.
func (s *GroupHandlers) listMembers() []*adminv1.MemberInfo {
	stateOfSite := map[string]string{}
	for _, h := range s.Node.Health().Sites {
		stateOfSite[h.GetSite()] = h.GetState()
	}
	catalogMembers := map[string]*catalogv1.Member{}
	for _, m := range s.Node.Catalog().Members() {
		catalogMembers[m.GetSite()] = m
	}

	// Combine the raft configuration with each member's entry in the catalog and its last reported state.
	var out []*adminv1.MemberInfo
	for _, server := range s.Node.Servers() {
		info := &adminv1.MemberInfo{
			Site:        server.Site,
			Id:          server.ID,
			Voter:       server.Voter,
			RaftAddress: server.Addr,
			Role:        memberRole(server.Leader, server.Voter, catalogMembers[server.Site]),
			State:       string(states.Unreachable),
		}
		if m := catalogMembers[server.Site]; m != nil {
			info.FabricAddress = m.GetFabricAddress()
			info.RegistryType = m.GetRegistryType()
			info.Level = m.GetLevel()
			info.LevelLimit = m.GetLevelLimit()
			info.LevelLimitConfigured = m.GetLevelLimitConfigured()
		}
		if state := stateOfSite[server.Site]; state != "" {
			info.State = state
		}
		out = append(out, info)
	}

	for _, m := range s.Node.Pending() {
		out = append(out, pendingMemberInfo(m))
	}
	slices.SortFunc(out, func(x, y *adminv1.MemberInfo) int { return strings.Compare(x.GetSite(), y.GetSite()) })
	return out
}

// memberRole returns the role under which a raft member is listed. entry is its entry in the catalog, or nil.
func memberRole(isLeader, isVoter bool, entry *catalogv1.Member) string {
	if entry.GetStandby() && !isVoter {
		return issuer.StandbyRole
	}
	if isLeader {
		return "root" // The API calls the leader the root.
	}
	return "follower"
}

// pendingMemberInfo describes a member whose agent has not joined yet.
func pendingMemberInfo(m *catalogv1.Member) *adminv1.MemberInfo {
	return &adminv1.MemberInfo{Site: m.GetSite(), RaftAddress: m.GetRaftAddress(), State: "pending"}
}

// Tree sends the status of the groups and sites, once or after each change. The leader answers the call. While
// the group has no leader, this member sends its own data, and the reason why there is no leader.
func (s *GroupHandlers) Tree(req *adminv1.TreeRequest, stream grpc.ServerStreamingServer[adminv1.TreeResponse]) error {
	actor, err := s.actor(stream.Context())
	if err != nil {
		return err
	}

	return route.WatchAtLeader(s.Router, actor, route.ReadStatus, req, req.GetWatch(), stream,
		adminv1.AdminServiceClient.Tree,
		func(noLeaderReason string) error {
			if req.GetMembersOnly() && req.GetGroup() == s.Config.Group {
				return stream.Send(s.Overview.Members())
			}

			t := s.Overview.Tree(req.GetGroup())
			if len(t.GetGroups()) == 0 {
				return s.Overview.UnknownGroup(s.Node.Health(), req.GetGroup())
			}

			// NoRoot is the reason why the group has no leader, and is empty if it has one.
			t.NoRoot = cmp.Or(noLeaderReason, t.GetNoRoot())
			return stream.Send(t)
		})
}
