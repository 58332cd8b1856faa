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
	site       string
	addr       string // as it advertises it
	sourceHost string // the host from which it connects; "" if that is not known
}

// describeClones names two claimants, in the same order whichever came first.
func describeClones(group string, x, y claimant) string {
	places := []string{}
	for _, c := range []claimant{x, y} {
		place := "at " + c.addr
		if x.site != y.site {
			place = c.site + " " + place
		}
		if x.addr == y.addr && c.sourceHost != "" { // a copy whose file was not changed
			place += " (connecting from " + c.sourceHost + ")"
		}
		places = append(places, place)
	}
	slices.Sort(places)
	claim := "be site " + x.site
	if x.site != y.site {
		claim = "lead group " + group
	}
	return message.Shorten("two agents claim to " + claim + ", " + strings.Join(places, " and "))
}

// cloneEvidence is what a root has seen of two agents with one name.
type cloneEvidence struct {
	reason string
	until  time.Time // it is reported until then
	// callerRun identifies the agent that connected as a member while another one answered at that member's address.
	// asked is when it first did so.
	callerRun string
	firstCall time.Time
}

// noteClone reports a site of this group, or a child group, as cloned until a time. l.mu is held.
func (l *leadership) noteClone(name, reason string, until time.Time) {
	c := l.clones[name]
	if c.reason != reason || c.until.IsZero() {
		l.node.log.Warn("a machine was cloned; nothing counts as delivered there until one agent is stopped",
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
	ownReason := l.attach.clonedReason()
	reasons := map[string]string{}
	if ownReason != "" {
		reasons[l.node.cfg.Group] = ownReason
	}
	l.mu.Lock()
	for _, name := range slices.Sorted(maps.Keys(l.clones)) {
		switch c := l.clones[name]; {
		case c.reason == "": // seen once
		case now.After(c.until) && !l.hasProvedRival(name):
			l.node.log.Info("a cloned machine is gone", "reason", c.reason)
			delete(l.clones, name)
		default:
			reasons[name] = c.reason
			if !strings.Contains(name, "/") {
				ownReason = cmp.Or(ownReason, c.reason)
			}
		}
	}
	l.mu.Unlock()
	l.table.SetCloned(reasons)
	return ownReason
}

// refuseClone returns an error if another agent than the caller answers at the address of the caller's site. A root
// reports the two when the same caller comes again later: a single hello may be that of an agent that has ended since.
func (n *Node) refuseClone(ctx context.Context, hello *treev1.RaftHello) error {
	original, found := n.findOriginal(ctx, hello)
	if !found {
		return nil
	}
	caller := claimant{site: hello.GetSite(), addr: callerRaftAddress(hello), sourceHost: callerHost(ctx)}
	reason := describeClones(n.cfg.Group, claimant{site: hello.GetSite(), addr: original}, caller)
	if l := n.leadership.Load(); l != nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		switch c, now := l.clones[hello.GetSite()], time.Now(); {
		case c.firstCall.IsZero() || c.callerRun != hello.GetRun():
			c.callerRun = hello.GetRun()
			c.firstCall = now
			l.clones[hello.GetSite()] = c
		case now.Sub(c.firstCall) > n.cfg.Timeouts.Heartbeat:
			l.noteClone(hello.GetSite(), reason, now.Add(n.cfg.Timeouts.Grace))
		}
	}
	return refused("%s: stop one of them", reason)
}

// findOriginal returns the address of the caller's site, if another agent than the caller answers there.
func (n *Node) findOriginal(ctx context.Context, caller *treev1.RaftHello) (addr string, found bool) {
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
	roundStart uint64
	rounds     int
	// aheadSince is since when only this stream has done so; zero if it has not.
	aheadSince time.Time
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
func (l *leadership) replaceChild(old, newest *child) {
	earlier := []*child{old}
	for _, r := range old.rivals {
		earlier = append(earlier, r.child)
	}
	old.rivals = nil
	for _, stream := range earlier {
		if !stream.known || stream.streamID == "" || newest.streamID == "" || len(newest.rivals) == maxRivals { // without an ID it confirms nothing
			stream.stream.cancel(fmt.Errorf("%w: another root of %s attached", errReplaced, newest.group))
			continue
		}
		newest.rivals = append(newest.rivals, &rival{child: stream, roundStart: l.heartbeatCount.Load()})
	}
}

// errRivalMustReattach makes the agent of a rival attach again, since only the newest stream reports for a group.
var errRivalMustReattach = fmt.Errorf("%w: this agent should report for its group", errAttachAgain)

// noteAck records what a stream of a child group has confirmed, and compares the streams of that group.
func (l *leadership) noteAck(from *child, ack *treev1.Ack) {
	l.mu.Lock()
	defer l.mu.Unlock()
	from.confirmedHeartbeat = ack.GetHeartbeat()
	from.childCount = ack.GetChildren()
	newest := l.children[from.group]
	if newest == nil {
		return
	}
	isCloneReported := false // with three agents, the reason stays that of two
	for _, rival := range newest.rivals {
		switch {
		case rival.confirmedHeartbeat <= rival.roundStart:
		case newest.confirmedHeartbeat > rival.roundStart:
			rival.roundStart = l.heartbeatCount.Load()
			rival.aheadSince = time.Time{}
			rival.rounds++
			if !rival.isProved(newest) || isCloneReported {
				break
			}
			l.noteClone(newest.group, describeClones(newest.group, rival.claimant, newest.claimant),
				time.Now().Add(l.node.cfg.Timeouts.Grace))
			if rival.childCount > newest.childCount { // the groups below would look unreachable
				rival.stream.cancel(errRivalMustReattach)
			}
		case rival.aheadSince.IsZero():
			rival.aheadSince = time.Now()
		case !rival.isProved(newest) && time.Since(rival.aheadSince) > l.node.cfg.Timeouts.Call:
			rival.stream.cancel(errRivalMustReattach) // the newest stream is the one whose agent has ended
		}
		isCloneReported = isCloneReported || rival.isProved(newest)
	}
}

// dropRival ends what is left of a child group's stream among the others of that group. l.mu is held.
func (l *leadership) dropRival(c *child) {
	for _, r := range c.rivals {
		r.stream.cancel(errRivalMustReattach)
	}
	if newest := l.children[c.group]; newest != nil {
		newest.rivals = slices.DeleteFunc(newest.rivals, func(r *rival) bool { return r.child == c })
	}
}

// inheritClone continues what an earlier root has told a child, until the other agent has had time to attach here too.
func (l *leadership) inheritClone(hello *treev1.Hello) {
	l.mu.Lock()
	defer l.mu.Unlock()
	until := l.began.Add(l.node.cfg.Timeouts.Grace)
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
		a.l.node.log.Warn("the parent says that this machine was cloned; stop one of the agents", "reason", reason)
	}
	a.set(func() { a.cloned = reason })
}

// clonedReason returns what the parent has said about clones, unless that was long ago.
func (a *attachClient) clonedReason() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.detached.IsZero() && a.l.node.cfg.Env.Since(a.detached) > a.l.node.cfg.Timeouts.Silence {
		a.cloned = ""
	}
	return a.cloned
}
