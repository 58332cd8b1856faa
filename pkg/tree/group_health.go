package tree

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/health"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
)

// reportSelf adds this site's reports to the group's health.
func (l *leadership) reportSelf() {
	s := l.table.Join(l.n.cfg.Group, l.n.cfg.Site)
	l.n.sendOwnHealth(l.ctx, l.n.cfg.Timeouts.Stream, 0, func(u *treev1.HealthUpdate) error {
		l.table.NoteContact(s)
		_, err := l.table.Merge(s, u)
		return err
	})
}

// sendOwnHealth calls send with this site's health, and again after each change but not before pause has
// passed, until ctx ends or send fails.
func (n *Node) sendOwnHealth(ctx context.Context, interval, settle time.Duration, send func(*treev1.HealthUpdate) error) {
	changed, stop := n.own.Changed.Watch()
	defer stop()
	var c health.Cursor
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		for more := true; more; {
			var u *treev1.HealthUpdate
			u, more = n.own.Diff(&c)
			if u == nil {
				u = &treev1.HealthUpdate{} // shows that this site is alive
			}
			if err := send(u); err != nil {
				return
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-changed:
			if settle > 0 && !pause(ctx, settle) {
				return
			}
		}
	}
}

// forwardHealth notifies the node's watchers of changes in the group's health.
func (l *leadership) forwardHealth() {
	changed, stop := l.table.Changed.Watch()
	defer stop()
	for {
		select {
		case <-l.ctx.Done():
			return
		case <-changed:
			l.n.healthChanged.Notify()
			l.wake.Notify()
		}
	}
}

// groupHealth returns this root's report on its own group.
func (l *leadership) groupHealth(snap *catalog.Snapshot) *treev1.GroupHealth {
	n := l.n
	h := &treev1.GroupHealth{
		Group:             n.cfg.Group,
		Parent:            l.attach.parent(),
		Root:              n.cfg.Site,
		Term:              l.raft.CurrentTerm(),
		Position:          snap.Position(),
		Labels:            snap.Settings().GetLabels(),
		State:             string(states.Synced),
		Carrier:           l.roster.Load().GetCarrier(),
		FollowsSuccessors: n.followsSuccessors(snap),
		Demand:            n.demand(),
		Received:          n.Received(snap),
		Sites:             n.groupSites(snap),
		Keep:              snap.Keep(),
		KeepRule:          snap.KeepRule(),
		Own:               ownValues(snap),
		Removals:          unrevokedRemovals(snap, n.cfg.Group),
		DetachedSince:     l.attach.detachedSince(),
		Parents:           n.cfg.Parents,
		FallbackParents:   n.fallbackParents(),
	}
	if f := snap.Freeze(); f != nil && f.Until.AsTime().After(n.cfg.Env.Now()) {
		h.Freeze = f
	}
	if o := snap.RateOverride(); o.GetUntil().AsTime().After(n.cfg.Env.Now()) {
		h.RateOverride = o
	}
	for _, s := range h.Sites {
		site, _ := l.table.Site(s.Site)
		state := site.GetState()
		reason := site.GetReason()
		if site == nil {
			state = health.Unknown
			reason = fmt.Sprintf("no report yet since %s became root", n.cfg.Site)
		}
		if states.Site(state).Worse(states.OfSite(h)) {
			h.State = state
			h.Reason = s.Site + ": " + reason
		}
	}
	// What concerns the whole group is reported here alone, so no site's reason hides it: sites have lines of
	// their own.
	own := func(cause, state, reason string) {
		if states.Site(state) == states.Degraded {
			h.Troubles = append(h.Troubles, &treev1.Trouble{Cause: cause, Summary: message.Shorten(reason)})
		}
		if worse := states.Site(state).Worse(states.OfSite(h)); worse || states.Site(state).Worse(states.SiteUnknown) {
			h.Reason = reason
			if worse {
				h.State = state
			}
		}
	}
	state, reason := l.attach.status()
	own(l.attach.cause(), state, reason)
	if why := n.Withheld(); why != "" {
		own(cause.Withheld, string(states.Degraded), why)
	}
	if split := l.roster.Load().GetSplit(); split != "" {
		own(cause.StateDiffers, string(states.Degraded), split)
	}
	if h.Reason == "" {
		h.Reason = l.redundancyWarning()
	}
	h.Reason = message.Shorten(h.Reason)
	return h
}

// redundancyWarning returns a warning for a group of two voters: it works, but stops when either is down.
func (l *leadership) redundancyWarning() string {
	conf, err := l.servers()
	if err != nil {
		return ""
	}
	voters, witnesses := 0, 0
	for _, s := range conf {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if site, _ := splitID(s.ID); l.isWitness(site) {
			witnesses++
		}
	}
	what := "no new record gets here"
	if l.n.cfg.headquarters() {
		what = "nothing is published"
	}
	switch {
	case voters != 2:
		return ""
	case witnesses == 0:
		return "two members and no witness: while either is down, " + what +
			"; a third member, such as a witness, ends that"
	}
	return "two members with a vote: while either is down, " + what + "; a third member ends that"
}
