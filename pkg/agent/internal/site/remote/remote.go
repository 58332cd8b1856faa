// Package remote finds out what the registries of the group's other members contain: which images the other
// masters serve, and how far a member is with a delivery. A master is one of several separate registries at
// headquarters.
package remote

import (
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/config"
)

// Registries answers questions about the registries of the other members. It has no state of its own.
type Registries struct {
	Config  *config.Config
	Env     *env.Env
	Node    *member.Member
	Desired *desired.View
	Router  *route.Router
}

// Unread returns the registries of headquarters that may have pushes unknown to the group. Such a registry
// either can't be read now, or sends no notifications and is only polled. Unread returns nil while the group
// has no leader, because all reports are out of date then.
func Unread(router *route.Router) []*treev1.UnreadRegistry {
	if router.WhyNoLeader() != "" {
		return nil
	}
	return router.Node.Roster().Unpublished.GetUnread()
}

// IsOffline reports whether a member's registry has been unreadable for at least status.OfflineAfter.
func (r *Registries) IsOffline(site string) bool {
	return r.Env.Since(r.DownSinceOrNow(site)) >= status.OfflineAfter
}

// DownSinceOrNow returns when a member's registry became unreadable. It returns the current time if the leader
// has not noticed an outage yet.
func (r *Registries) DownSinceOrNow(site string) time.Time {
	since, _ := r.DownSince(site)
	return since
}

// DownSince returns when a member's registry became unreadable. If the leader has not noticed an outage, it
// returns the current time and false.
func (r *Registries) DownSince(site string) (since time.Time, isDown bool) {
	for _, unread := range Unread(r.Router) {
		if unread.GetSite() == site && !unread.GetPolled() && unread.GetSince() != nil {
			return unread.GetSince().AsTime(), true
		}
	}
	return r.Env.Now(), false
}
