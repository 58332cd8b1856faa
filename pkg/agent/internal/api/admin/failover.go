package admin

import (
	"context"
	"slices"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
)

// This file serves clients that know several members of the group, and call another one when theirs fails.

// confirmTimeout bounds the check that this member reaches a root. The client asks other members meanwhile.
const confirmTimeout = 2 * time.Second

// addFailoverInfo tells a client whether this member can answer for its group, and who else can.
func (s *Base) addFailoverInfo(ctx context.Context, confirm bool, resp *adminv1.VersionResponse) {
	if caller, _ := guard.From(ctx); caller.Agent.Site != "" && caller.Agent.Group != s.Config.Group {
		return // any agent may ask for the version, but not for the members of another group
	}
	resp.Unavailable = s.whyUnavailable(ctx, confirm)
	if resp.Unavailable == "" {
		resp.MemberAddresses = append(s.Node.OtherAddresses(), s.Config.Fabric.Advertise)
		slices.Sort(resp.MemberAddresses)
	}
}

// whyUnavailable returns why this member can't answer for its group; empty if it can. A member still names its root
// for a moment after it has lost it, which only confirm finds out.
func (s *Base) whyUnavailable(ctx context.Context, confirm bool) string {
	if s.Node.Removed() {
		return s.Node.RemovedReason()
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
	return wording.Of(s.Node.CheckRoles())
}

// otherReader returns another member that can use this one's registry, and whether this one can, as far as the root knows.
// It names none for a call that was forwarded already.
func (s *Base) otherReader(ctx context.Context) (site string, worksHere bool) {
	for _, m := range s.Node.Roster().Sharing {
		if m.Site == s.Config.Site {
			worksHere = true
		} else if site == "" && !peers.Forwarded(ctx) {
			site = m.Site
		}
	}
	return site, worksHere
}

// fallbackReader returns the member to ask after this one's registry has failed; "" if there is none. The root learns
// the result of a probe some seconds after this member does.
func (s *PublishHandlers) fallbackReader(ctx context.Context) string {
	if site, _ := s.otherReader(ctx); site != "" || peers.Forwarded(ctx) {
		return site
	}
	for _, m := range s.Node.Roster().Members {
		if m.Site != s.Config.Site && s.Desired.SharesWith(m.Site) {
			return m.Site
		}
	}
	return ""
}
