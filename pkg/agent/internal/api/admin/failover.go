package admin

import (
	"context"
	"slices"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/tree"
)

// This file supports failover between the members of a group. A client that knows several members calls
// another one when its member fails. A member that can't reach its registry forwards a publish to another
// member that shares the registry.

// confirmTimeout limits the check that this member can reach the leader. The client asks other members in the
// meantime.
const confirmTimeout = 2 * time.Second

// addFailoverInfo adds to resp either the reason why this member can't answer for its group, or the addresses
// of all members. If confirm is true, it contacts the leader to find out which applies.
func (s *Base) addFailoverInfo(ctx context.Context, confirm bool, resp *adminv1.VersionResponse) {
	// An agent of another group may ask for the version, but gets no data about the members.
	caller, _ := guard.From(ctx)
	isAgent := caller.Agent.Site != ""
	if isAgent && caller.Agent.Group != s.Config.Group {
		return
	}

	resp.Unavailable = s.whyUnavailable(ctx, confirm)
	if resp.Unavailable == "" {
		resp.MemberAddresses = append(s.Node.OtherAddresses(), s.Config.Fabric.Advertise)
		slices.Sort(resp.MemberAddresses)
	}
}

// whyUnavailable returns the reason why this member can't answer for its group, or "" if it can.
//
// A member still names its leader for a short time after it has lost contact. If confirm is true,
// whyUnavailable detects that by contacting the leader.
func (s *Base) whyUnavailable(ctx context.Context, confirm bool) string {
	if s.Node.Removed() {
		return s.Node.RemovedReason()
	}
	if state := s.Node.Catalog().Recovery(); recovery.IsReplaced(state) {
		return causes.Replaced(state.GetSuccessor()).GetSummary()
	}
	if why := s.Router.WhyNoLeader(); why != "" {
		return why
	}

	if confirm {
		ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
		defer cancel()
		if err := s.Node.Sync(ctx); err != nil {
			return wording.Of(err)
		}
	}

	return wording.Of(s.Node.CheckRoles()) // Of returns "" for a nil error.
}

// substituteRegistryUser returns the member that should publish in place of this one, because both share a
// registry that only the other member can use now. It returns "" if there is no such member.
func (s *Base) substituteRegistryUser(ctx context.Context) string {
	if peers.Forwarded(ctx) {
		return "" // A forwarded call is not forwarded again.
	}

	// The roster is the list of connected members that the leader distributes. Its field Sharing has those that
	// share this member's registry and can use it now.
	users := s.Node.Roster().Sharing
	worksHere := slices.ContainsFunc(users, func(m tree.Peer) bool { return m.Site == s.Config.Site })
	if worksHere || len(users) == 0 {
		return ""
	}
	return users[0].Site
}

// fallbackRegistryUser returns the member to ask after a request to this member's registry has failed, or "" if
// there is none.
func (s *PublishHandlers) fallbackRegistryUser(ctx context.Context) string {
	if peers.Forwarded(ctx) {
		return "" // A forwarded call is not forwarded again.
	}

	for _, m := range s.Node.Roster().Sharing {
		if m.Site != s.Config.Site {
			return m.Site
		}
	}

	// The roster names no other user of the registry, but it may be some seconds behind. This member probes which
	// members share its registry, and knows the results before the leader does.
	for _, m := range s.Node.Roster().Members {
		if m.Site != s.Config.Site && s.Desired.SharesWith(m.Site) {
			return m.Site
		}
	}
	return ""
}
