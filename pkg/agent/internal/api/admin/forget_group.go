package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/identity"
)

// ForgetGroup removes a group that is gone for good, and all groups below it, from every group above it. A
// user must call it at headquarters.
func (s *GroupHandlers) ForgetGroup(
	ctx context.Context, req *adminv1.ForgetGroupRequest,
) (*adminv1.ForgetGroupResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}

	// A forwarded call is accepted in any group, because headquarters forwards it to the groups on the route.
	if !peers.Forwarded(ctx) {
		if err := s.requireHeadquarters("forget groups"); err != nil {
			return nil, err
		}
	}

	return route.AtLeader(ctx, s.Router, actor, route.ChangeMembers, req, adminv1.AdminServiceClient.ForgetGroup,
		func(ctx context.Context) (*adminv1.ForgetGroupResponse, error) {
			resp, err := s.forgetGroup(ctx, req, actor)
			if err != nil {
				return nil, membershipStatus(err)
			}
			return resp, nil
		})
}

// forgetGroup runs at the leader. It forgets a group and the groups below it, revokes the certificates of
// their sites, and makes rollouts skip them. For a dry run, it only returns what it would do.
func (s *GroupHandlers) forgetGroup(
	ctx context.Context, req *adminv1.ForgetGroupRequest, actor string,
) (*adminv1.ForgetGroupResponse, error) {
	group := strings.TrimSuffix(req.GetGroup(), "/")
	groups, sites := s.groupsAndSitesWithin(group)
	if err := s.checkForgettable(group, groups); err != nil {
		return nil, err
	}
	skips := s.rolloutSkipsFor(groups)

	// If the fabric has a CA of its own, headquarters must revoke the certificates of the sites. It would keep
	// renewing them otherwise, because it takes an unknown group for one that has just joined.
	mustRevoke := s.Config.Headquarters() && s.Node.Catalog().Access().GetAuthority() != nil

	resp := newForgetGroupResponse(groups, sites, skips, mustRevoke)
	if req.GetDryRun() {
		return resp, nil
	}

	if err := s.forgetOnRoute(ctx, group, actor); err != nil {
		return nil, err
	}
	// Revoke while the sites are still known, so that the command can be repeated after a failure.
	if mustRevoke {
		if err := s.revokeForgottenSites(ctx, group, sites, actor); err != nil {
			return nil, err
		}
	}
	for _, skip := range skips {
		change := &catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{SteerRollout: skip}}
		if err := s.Node.Change(ctx, actor, change); err != nil {
			return nil, changeStatus(err)
		}
	}
	if err := s.Node.ForgetGroup(ctx, actor, group); err != nil {
		return nil, err
	}

	s.Logger.Info("groups were forgotten", "child", resp.GetGroups(), "members", resp.GetSites(), "actor", actor)
	s.Events.Normal("GroupForgotten", noRef, fmt.Sprintf("%s, with %s, by %s",
		strings.Join(resp.GetGroups(), ", "), phrase.Count(len(resp.GetSites()), "site"), actor))
	return resp, nil
}

// groupsAndSitesWithin returns a group and the groups below it, and all their sites.
func (s *GroupHandlers) groupsAndSitesWithin(group string) (groups []string, sites []identity.ID) {
	for _, g := range s.Node.Subtree(group) {
		groups = append(groups, g.GetPath())
		for _, m := range g.GetSites() {
			sites = append(sites, identity.ID{Group: g.GetPath(), Site: m.GetSite()})
		}
	}
	return groups, sites
}

// checkForgettable returns an error unless this agent may forget a group. knownGroups are the groups that are
// known at or below it.
func (s *GroupHandlers) checkForgettable(group string, knownGroups []string) error {
	if group == s.Config.Group {
		return status.Errorf(codes.FailedPrecondition,
			"%s is the group of this agent, which can forget only groups below it", group)
	}
	if len(knownGroups) == 0 {
		return status.Errorf(codes.NotFound, "no group %q is known here; 'fanoutctl tree' lists them", group)
	}

	// Gone fails unless the group and all groups below it are known to be unreachable.
	return s.Node.Gone(group)
}

// newForgetGroupResponse lists the groups, sites and rollouts that the call affects.
func newForgetGroupResponse(
	groups []string, sites []identity.ID, skips []*catalogv1.SteerRollout, revoked bool,
) *adminv1.ForgetGroupResponse {
	resp := &adminv1.ForgetGroupResponse{Groups: groups, Revoked: revoked}
	for _, id := range sites {
		resp.Sites = append(resp.Sites, id.Site)
	}
	slices.Sort(resp.Sites)

	for _, skip := range skips {
		if !slices.Contains(resp.Rollouts, skip.GetId()) {
			resp.Rollouts = append(resp.Rollouts, skip.GetId())
		}
	}
	return resp
}

// forgetOnRoute makes the next group on the route to group forget it, if there is such a route. That must happen
// first. Otherwise the next group's reports would make the group known here again.
func (s *GroupHandlers) forgetOnRoute(ctx context.Context, group, actor string) error {
	next, hasRoute := s.Node.Toward(group)
	if !hasRoute {
		return nil
	}

	_, err := s.Router.Child(next.Group).ForgetGroup(peers.OnBehalf(ctx, actor), &adminv1.ForgetGroupRequest{Group: group})
	code := status.Code(err)
	if code == codes.OK || code == codes.NotFound {
		return nil // Either way, the next group no longer knows the group.
	}
	return status.Errorf(code, "%s, between here and %s: %s", next.Group, group, wording.Of(err))
}

// revokeForgottenSites revokes the certificates of sites, which are the current members of group and of the
// groups below it. It also revokes those of the former members, since nobody will report them again.
func (s *GroupHandlers) revokeForgottenSites(ctx context.Context, group string, sites []identity.ID, actor string) error {
	for former := range s.Issuer.RemovedSites(group) {
		if err := s.revokeSites(ctx, []identity.ID{former}, actor); err != nil {
			return err
		}
	}
	return s.revokeSites(ctx, sites, actor)
}

// revokeSites revokes all certificates that have been issued to the given sites so far.
func (s *GroupHandlers) revokeSites(ctx context.Context, sites []identity.ID, actor string) error {
	if err := s.checkMayRevoke(ctx); err != nil {
		return err
	}

	for _, id := range sites {
		revocation := &catalogv1.SetRevocation{Revocation: &catalogv1.Revocation{Id: id.String()}}
		change := &catalogv1.Change{Kind: &catalogv1.Change_SetRevocation{SetRevocation: revocation}}
		if err := s.Node.Change(ctx, actor, change); err != nil {
			return changeStatus(err)
		}
	}
	return nil
}

// rolloutSkipsFor returns the changes that make the active rollouts skip the given groups. It omits a group that
// has already succeeded, been skipped, or been rolled back.
//
// A canary is a group that tests a release before later waves get it. The last canaries of a rollout are not
// skipped, because a person who closes a site has not decided that a release may continue untested. Such a
// rollout waits, and asks for that decision.
func (s *GroupHandlers) rolloutSkipsFor(groups []string) (out []*catalogv1.SteerRollout) {
	for _, rollout := range s.Node.Catalog().Rollouts() {
		if catalog.Ended(rollout) {
			continue
		}

		for _, g := range rollout.GetGroups() {
			switch g.GetPhase() {
			case catalog.GroupSkipped, catalog.GroupSucceeded, catalog.GroupRolledBack:
				continue
			}
			if slices.Contains(groups, g.GetGroup()) && !isLastCanary(rollout, g, groups) {
				out = append(out, &catalogv1.SteerRollout{
					Id:     rollout.GetId(),
					Verb:   catalog.SteerSkip,
					Group:  g.GetGroup(),
					Reason: "the group was forgotten",
				})
			}
		}
	}
	return out
}

// isLastCanary reports whether g is a canary of the rollout r that no other canary can replace. A replacement
// must be in the same or an earlier wave, and must not be in forgotten.
func isLastCanary(r *catalogv1.Rollout, g *catalogv1.RolloutGroup, forgotten []string) bool {
	canReplace := func(other *catalogv1.RolloutGroup) bool {
		switch other.GetPhase() {
		case catalog.GroupSkipped, catalog.GroupFailed, catalog.GroupSucceeded:
			return false // This group is done, so it will not test the release any more.
		}
		remains := !slices.Contains(forgotten, other.GetGroup())
		return remains && other.GetWave() <= g.GetWave() && catalog.IsCanary(r, other)
	}

	return catalog.IsCanary(r, g) && !slices.ContainsFunc(r.GetGroups(), canReplace)
}
