package tree

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// A copy of a machine has the name, the certificate and the data of the original. Only one thing distinguishes it
// from a restart or a move: both run at the same time. A root reports a clone when it has seen that, and for
// Timeouts.Grace afterwards, since either agent may have to connect again.

const (
	// maxRivals is how many replaced streams of one child group stay open.
	maxRivals = 3
	// roundsOfTwoLeaders is how many heartbeats two different sites must both confirm as the root of one group. A root
	// that was deposed finds that out sooner.
	roundsOfTwoLeaders = 5
)

// claimant is one of the agents that have the same name.
type claimant struct {
	site string
	addr string // as it advertises it
	from string // the host from which it connects; "" if that is not known
}

// describeClones names two claimants, in the same order whichever came first.
func describeClones(group string, x, y claimant) string {
	places := []string{}
	for _, c := range []claimant{x, y} {
		place := "at " + c.addr
		if x.site != y.site {
			place = c.site + " " + place
		}
		if x.addr == y.addr && c.from != "" { // a copy whose file was not changed
			place += " (connecting from " + c.from + ")"
		}
		places = append(places, place)
	}
	slices.Sort(places)
	what := "be site " + x.site
	if x.site != y.site {
		what = "lead group " + group
	}
	return message.Shorten("two agents claim to " + what + ", " + strings.Join(places, " and "))
}

// clone is what a root has seen of two agents with one name.
type clone struct {
	reason string
	until  time.Time // it is reported until then
	// run identifies the agent that connected as a member while another one answered at that member's address.
	// asked is when it first did so.
	run   string
	asked time.Time
}

// noteClone reports a site of this group, or a child group, as cloned until a time. l.mu is held.
func (l *leadership) noteClone(name, reason string, until time.Time) {
	c := l.clones[name]
	if c.reason != reason || c.until.IsZero() {
		l.n.log.Warn("a machine was cloned; nothing counts as delivered there until one agent is stopped",
			"reason", reason)
		l.wake.Notify()
	}
	c.reason = reason
	c.until = until
	l.clones[name] = c
}

// clonedReason returns why a site of this group, or a child group, is reported as cloned; "" if it is not.
func (l *leadership) clonedReason(name string) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.clones[name].reason
}

// reportClones brings the group's health up to date with the clones that are known now. It returns a reason that
// concerns this group itself; "" if there is none.
func (l *leadership) reportClones() string {
	now := time.Now()
	own := l.attach.clonedReason()
	reasons := map[string]string{}
	if own != "" {
		reasons[l.n.cfg.Group] = own
	}
	l.mu.Lock()
	for _, name := range slices.Sorted(maps.Keys(l.clones)) {
		switch c := l.clones[name]; {
		case c.reason == "": // seen once
		case now.After(c.until) && !l.hasProvedRival(name):
			l.n.log.Info("a cloned machine is gone", "reason", c.reason)
			delete(l.clones, name)
		default:
			reasons[name] = c.reason
			if !strings.Contains(name, "/") {
				own = cmp.Or(own, c.reason)
			}
		}
	}
	l.mu.Unlock()
	l.table.SetCloned(reasons)
	return own
}

// refuseNamesake returns an error if another agent than the caller answers at the address of the caller's site. A root
// reports the two when the same caller comes again later: a single hello may be that of an agent that has ended since.
func (n *Node) refuseNamesake(ctx context.Context, h *treev1.RaftHello) error {
	original, found := n.namesake(ctx, h)
	if !found {
		return nil
	}
	caller := claimant{site: h.GetSite(), addr: advertisedIn(h), from: callerHost(ctx)}
	reason := describeClones(n.cfg.Group, claimant{site: h.GetSite(), addr: original}, caller)
	if l := n.leadership.Load(); l != nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		switch c, now := l.clones[h.GetSite()], time.Now(); {
		case c.asked.IsZero() || c.run != h.GetRun():
			c.run = h.GetRun()
			c.asked = now
			l.clones[h.GetSite()] = c
		case now.Sub(c.asked) > n.cfg.Timeouts.Heartbeat:
			l.noteClone(h.GetSite(), reason, now.Add(n.cfg.Timeouts.Grace))
		}
	}
	return refused("%s: stop one of them", reason)
}

// namesake returns the address of the caller's site, if another agent than the caller answers there.
func (n *Node) namesake(ctx context.Context, caller *treev1.RaftHello) (addr string, found bool) {
	if caller.GetSite() == n.cfg.Site {
		return n.cfg.RaftAdvertise, caller.GetRun() != "" && caller.GetRun() != n.run
	}
	for _, s := range n.Servers() {
		if s.Site != caller.GetSite() {
			continue
		}
		if id := n.probe(ctx, s.Addr, s.Site); id != nil && id.GetRun() != caller.GetRun() {
			return s.Addr, true
		}
	}
	return "", false
}

// rival is a stream of a child group that a newer one has replaced. Usually its agent has ended, or has given the stream
// up. It stays open and gets records until that is certain, but its reports do not count.
//
// An agent has one stream at a time. So if both streams confirm a heartbeat that was sent after both had begun, there
// are two agents. Messages that were only delayed can't do that.
type rival struct {
	*child
	// A round ends when both streams have confirmed a heartbeat with a higher number than mark.
	mark   uint64
	rounds int
	// ahead is since when only this stream has done so; zero if it has not.
	ahead time.Time
}

// isProved reports whether a rival has been seen to run beside the stream that replaced it.
func (r *rival) isProved(newest *child) bool {
	return r.rounds >= roundsOfTwoLeaders || r.rounds > 0 && r.site == newest.site
}

// hasProvedRival reports whether two agents are attached for a group now. l.mu is held.
func (l *leadership) hasProvedRival(group string) bool {
	c := l.children[group]
	return c != nil && slices.ContainsFunc(c.rivals, func(r *rival) bool { return r.isProved(c) })
}

// hasRivals reports whether a child group has more than one stream.
func (l *leadership) hasRivals(group string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.children[group]
	return c != nil && len(c.rivals) > 0
}

// replaceChild makes the earlier streams of a group the rivals of a new one, or ends them. l.mu is held.
func (l *leadership) replaceChild(old, c *child) {
	earlier := []*child{old}
	for _, r := range old.rivals {
		earlier = append(earlier, r.child)
	}
	old.rivals = nil
	for _, o := range earlier {
		if !o.known || o.id == "" || c.id == "" || len(c.rivals) == maxRivals { // without an ID it confirms nothing
			o.stream.cancel(fmt.Errorf("%w: another root of %s attached", errReplaced, c.group))
			continue
		}
		c.rivals = append(c.rivals, &rival{child: o, mark: l.heartbeats.Load()})
	}
}

// errNotReplaced makes the agent of a rival attach again, since only the newest stream reports for a group.
var errNotReplaced = fmt.Errorf("%w: this agent should report for its group", errAgain)

// noteAck records what a stream of a child group has confirmed, and compares the streams of that group.
func (l *leadership) noteAck(from *child, ack *treev1.Ack) {
	l.mu.Lock()
	defer l.mu.Unlock()
	from.confirmed = ack.GetHeartbeat()
	from.below = ack.GetChildren()
	c := l.children[from.group]
	if c == nil {
		return
	}
	named := false // with three agents, the reason stays that of two
	for _, r := range c.rivals {
		switch {
		case r.confirmed <= r.mark:
		case c.confirmed > r.mark:
			r.mark = l.heartbeats.Load()
			r.ahead = time.Time{}
			r.rounds++
			if !r.isProved(c) || named {
				break
			}
			l.noteClone(c.group, describeClones(c.group, r.claimant, c.claimant),
				time.Now().Add(l.n.cfg.Timeouts.Grace))
			if r.below > c.below { // the groups below would look unreachable
				r.stream.cancel(errNotReplaced)
			}
		case r.ahead.IsZero():
			r.ahead = time.Now()
		case !r.isProved(c) && time.Since(r.ahead) > l.n.cfg.Timeouts.Call:
			r.stream.cancel(errNotReplaced) // the newest stream is the one whose agent has ended
		}
		named = named || r.isProved(c)
	}
}

// dropRival ends what is left of a child group's stream among the others of that group. l.mu is held.
func (l *leadership) dropRival(c *child) {
	for _, r := range c.rivals {
		r.stream.cancel(errNotReplaced)
	}
	if newest := l.children[c.group]; newest != nil {
		newest.rivals = slices.DeleteFunc(newest.rivals, func(r *rival) bool { return r.child == c })
	}
}

// inheritClone continues what an earlier root has told a child, until the other agent has had time to attach here too.
func (l *leadership) inheritClone(hello *treev1.Hello) {
	l.mu.Lock()
	defer l.mu.Unlock()
	until := l.began.Add(l.n.cfg.Timeouts.Grace)
	if reason := hello.GetCloned(); reason != "" && time.Now().Before(until) &&
		l.clones[hello.GetGroup()].reason == "" {
		l.noteClone(hello.GetGroup(), message.Shorten(reason), until)
	}
}

// noteCloned stores what the parent says about clones of this group's root.
func (a *attachClient) noteCloned(reason string) {
	reason = message.Shorten(reason)
	if reason == a.clonedReason() {
		return
	}
	if reason != "" {
		a.l.n.log.Warn("the parent says that this machine was cloned; stop one of the agents", "reason", reason)
	}
	a.set(func() { a.cloned = reason })
}

// clonedReason returns what the parent has said about clones, unless that was long ago.
func (a *attachClient) clonedReason() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.detached.IsZero() && a.l.n.cfg.Env.Since(a.detached) > a.l.n.cfg.Timeouts.Silence {
		a.cloned = ""
	}
	return a.cloned
}
