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

// This file detects clones. A clone is a copy of a machine, with the name, the certificate and the data of the
// original. Only one thing distinguishes it from a restart or a move: both agents run at the same time.
//
// A leader detects clones among the members of its own group (see refuseClone), and among the leaders of its
// child groups (see rival). It reports a clone when it has seen both agents run, and for Timeouts.Grace
// afterwards, because either agent may have to connect again.

const (
	// maxRivals is the number of replaced streams of one child group that stay open.
	maxRivals = 3
	// roundsToProveTwoLeaders is the number of heartbeats that two different sites must both confirm as the
	// leader of one group, before they count as clones. A leader that was only replaced in an election notices
	// that sooner.
	roundsToProveTwoLeaders = 5
)

// claimant is an agent that claims to be a site, or to lead a group.
type claimant struct {
	site string
	// addr is the address that the agent advertises.
	addr string
	// sourceHost is the host from which the agent connects. It is empty if that is not known.
	sourceHost string
}

// describeClones returns the text that reports two agents as clones. The text does not depend on the order of
// x and y.
func describeClones(group string, x, y claimant) string {
	places := []string{x.describePlace(y), y.describePlace(x)}
	slices.Sort(places)
	return message.Shorten("two agents claim to " + describeClaim(group, x, y) + ", " + strings.Join(places, " and "))
}

// describeClaim returns what the two agents both claim.
func describeClaim(group string, x, y claimant) string {
	if x.site == y.site {
		return "be site " + x.site
	}
	return "lead group " + group
}

// describePlace returns where c runs, with the details that distinguish it from the other agent.
func (c claimant) describePlace(other claimant) string {
	place := "at " + c.addr
	if c.site != other.site {
		place = c.site + " " + place
	}
	// A copy with an unchanged configuration advertises the same address as the original.
	if c.addr == other.addr && c.sourceHost != "" {
		place += " (connecting from " + c.sourceHost + ")"
	}
	return place
}

// cloneEvidence is what a leader has seen of two agents with one name.
type cloneEvidence struct {
	// reason describes the two agents. It is empty as long as the clone is only suspected.
	reason string
	// until is the time until which the clone is reported.
	until time.Time

	// callerRun is the run ID (a random ID of the process) of an agent that called as a member, while another
	// agent answered at that member's address. firstCall is when that happened first.
	callerRun string
	firstCall time.Time
}

// noteClone records that name is cloned, and must be reported until the given time. name is a site of this
// group, or the path of a child group. The caller must hold l.mu.
func (l *leadership) noteClone(name, reason string, until time.Time) {
	evidence := l.clones[name]
	if evidence.reason != reason || evidence.until.IsZero() {
		l.node.log.Warn("a machine was cloned; nothing counts as delivered there until one agent is stopped",
			"reason", reason)
		l.wake.Notify()
	}
	evidence.reason = reason
	evidence.until = until
	l.clones[name] = evidence
}

// clonedReason returns the reason why a site of this group, or a child group, is reported as cloned. It
// returns "" if it is not cloned.
func (l *leadership) clonedReason(name string) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.clones[name].reason
}

// reportClones puts the current clones into the health table, and forgets the clones that are gone. If this
// group itself has a clone, it returns the reason. Otherwise it returns "".
func (l *leadership) reportClones() string {
	now := time.Now()
	ownReason := l.attach.clonedReason()
	reasons := map[string]string{}
	if ownReason != "" {
		reasons[l.node.cfg.Group] = ownReason
	}

	l.mu.Lock()
	for _, name := range slices.Sorted(maps.Keys(l.clones)) {
		switch evidence := l.clones[name]; {
		case evidence.reason == "":
			// The second agent was seen only once, which proves nothing.
		case now.After(evidence.until) && !l.hasProvedRival(name):
			l.node.log.Info("a cloned machine is gone", "reason", evidence.reason)
			delete(l.clones, name)
		default:
			reasons[name] = evidence.reason
			isOwnSite := !strings.Contains(name, "/") // the path of a child group has a slash
			if isOwnSite {
				ownReason = cmp.Or(ownReason, evidence.reason)
			}
		}
	}
	l.mu.Unlock()

	l.table.SetCloned(reasons)
	return ownReason
}

// refuseClone returns an error if the caller claims to be a site at whose address another agent answers. A leader
// also records the call as evidence of a clone.
func (n *Node) refuseClone(ctx context.Context, hello *treev1.RaftHello) error {
	originalAddr, found := n.findOriginal(ctx, hello)
	if !found {
		return nil
	}

	caller := claimant{site: hello.GetSite(), addr: callerRaftAddress(hello), sourceHost: callerHost(ctx)}
	reason := describeClones(n.cfg.Group, claimant{site: hello.GetSite(), addr: originalAddr}, caller)

	if l := n.leadership.Load(); l != nil {
		l.noteCallOfClone(hello, reason)
	}
	return refused("%s: stop one of them", reason)
}

// noteCallOfClone records a call from an agent whose site has another agent too. It reports the two as clones only
// when the same caller calls again later, because a single hello may come from an agent that has ended since.
func (l *leadership) noteCallOfClone(hello *treev1.RaftHello, reason string) {
	l.mu.Lock()
	defer l.mu.Unlock()

	site := hello.GetSite()
	evidence := l.clones[site]
	now := time.Now()
	switch {
	case evidence.firstCall.IsZero() || evidence.callerRun != hello.GetRun():
		// This is the first call of this process, so the clone is only suspected.
		evidence.callerRun = hello.GetRun()
		evidence.firstCall = now
		l.clones[site] = evidence
	case now.Sub(evidence.firstCall) > l.node.cfg.Timeouts.Heartbeat:
		// The same process has called again later, so both agents run.
		l.noteClone(site, reason, now.Add(l.node.cfg.Timeouts.Grace))
	}
}

// findOriginal reports whether an agent other than the caller runs as the caller's site, and returns its raft
// address. It distinguishes agents by their run IDs, which are random for each process.
func (n *Node) findOriginal(ctx context.Context, caller *treev1.RaftHello) (addr string, found bool) {
	if caller.GetSite() == n.cfg.Site {
		return n.cfg.RaftAdvertise, caller.GetRun() != "" && caller.GetRun() != n.runID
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

// rival is a stream of a child group that a newer stream has replaced. Usually its agent has ended, or has
// abandoned the stream. Until that is certain, the stream stays open and gets records, but its reports do not
// count.
//
// An agent has one stream at a time. So if both streams confirm a heartbeat that was sent after both had
// begun, there are two agents. Messages that were only delayed can't have that effect. Each such test is
// called a round. The leader numbers its heartbeats across all streams, so their numbers can be compared.
type rival struct {
	*child
	// roundStart is the number of the leader's last heartbeat before the current round. The round ends when
	// both streams have confirmed a heartbeat with a higher number.
	roundStart uint64
	// rounds counts the rounds that have ended.
	rounds int
	// aheadSince is the time since which only this stream has confirmed a heartbeat of the current round. It
	// is zero if this stream is not ahead of the newest one.
	aheadSince time.Time
}

// isProved reports whether the rival's agent was seen to run at the same time as the agent of the newest
// stream. One round proves that for two agents of the same site. Different sites need roundsToProveTwoLeaders.
func (r *rival) isProved(newest *child) bool {
	if r.rounds >= roundsToProveTwoLeaders {
		return true
	}
	return r.rounds > 0 && r.site == newest.site
}

// hasProvedRival reports whether two agents are attached for a child group now. The caller must hold l.mu.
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

// replaceChild turns the old stream of a group, and its rivals, into rivals of the newest stream. It ends a
// stream instead in these cases:
//
//   - The stream's site is not a known member of the group.
//   - The stream can't be compared with the newest stream by heartbeats.
//   - There are already maxRivals rivals.
//
// The caller must hold l.mu.
func (l *leadership) replaceChild(old, newest *child) {
	earlier := []*child{old}
	for _, r := range old.rivals {
		earlier = append(earlier, r.child)
	}
	old.rivals = nil

	for _, c := range earlier {
		// An older agent, whose stream has no ID, confirms no heartbeats.
		bothConfirm := c.streamID != "" && newest.streamID != ""
		if !c.known || !bothConfirm || len(newest.rivals) == maxRivals {
			c.stream.cancel(fmt.Errorf("%w: another root of %s attached", errReplaced, newest.group))
			continue
		}
		newest.rivals = append(newest.rivals, &rival{child: c, roundStart: l.heartbeatCount.Load()})
	}
}

// errRivalMustReattach ends the stream of a rival, so that its agent attaches again. Its stream is then the
// newest, which is the only one that reports for the group.
var errRivalMustReattach = fmt.Errorf("%w: this agent should report for its group", errAttachAgain)

// noteAck records the acknowledgement that one stream of a child group has sent. It then compares each rival
// of that group with the newest stream, to find out whether two agents run.
func (l *leadership) noteAck(from *child, ack *treev1.Ack) {
	l.mu.Lock()
	defer l.mu.Unlock()

	from.confirmedHeartbeat = ack.GetHeartbeat()
	from.childCount = ack.GetChildren()

	newest := l.children[from.group]
	if newest == nil {
		return
	}

	// With three agents, only the first proved rival is reported, so that the reason does not change.
	hasSeenProved := false
	for _, rival := range newest.rivals {
		roundEnded := l.advanceRound(rival, newest)
		if !rival.isProved(newest) || hasSeenProved {
			continue
		}
		hasSeenProved = true
		if roundEnded {
			l.reportRival(rival, newest)
		}
	}
}

// advanceRound compares the heartbeats that a rival and the newest stream have confirmed, and reports whether that
// ends a round. The caller must hold l.mu.
func (l *leadership) advanceRound(r *rival, newest *child) (roundEnded bool) {
	rivalConfirmed := r.confirmedHeartbeat > r.roundStart
	newestConfirmed := newest.confirmedHeartbeat > r.roundStart
	if !rivalConfirmed {
		return false
	}
	if newestConfirmed {
		r.roundStart = l.heartbeatCount.Load()
		r.aheadSince = time.Time{}
		r.rounds++
		return true
	}

	if r.aheadSince.IsZero() {
		// The newest stream gets some time to follow.
		r.aheadSince = time.Now()
	} else if !r.isProved(newest) && time.Since(r.aheadSince) > l.node.cfg.Timeouts.Call {
		// Only the rival confirms heartbeats, so the agent of the newest stream has ended. Make the rival attach
		// again, so that it takes that place.
		r.stream.cancel(errRivalMustReattach)
	}
	return false
}

// reportRival reports the agents of a proved rival and of the newest stream as clones. The caller must hold l.mu.
func (l *leadership) reportRival(r *rival, newest *child) {
	reason := describeClones(newest.group, r.claimant, newest.claimant)
	l.noteClone(newest.group, reason, time.Now().Add(l.node.cfg.Timeouts.Grace))

	// If more groups are attached to the rival, make it attach again, so that it reports for the group. Otherwise
	// those groups would look unreachable.
	if r.childCount > newest.childCount {
		r.stream.cancel(errRivalMustReattach)
	}
}

// dropRival is called for a stream that has ended. It ends the rivals of that stream, and removes the stream
// itself from the rivals of its group's newest stream. The caller must hold l.mu.
func (l *leadership) dropRival(ended *child) {
	for _, r := range ended.rivals {
		r.stream.cancel(errRivalMustReattach)
	}
	if newest := l.children[ended.group]; newest != nil {
		newest.rivals = slices.DeleteFunc(newest.rivals, func(r *rival) bool { return r.child == ended })
	}
}

// inheritClone takes over a report of a clone from an earlier leader of this group, which the child repeats in
// its hello. The report lasts until Timeouts.Grace after the start of this term, so that the other agent has
// time to attach here too.
func (l *leadership) inheritClone(hello *treev1.Hello) {
	l.mu.Lock()
	defer l.mu.Unlock()
	until := l.began.Add(l.node.cfg.Timeouts.Grace)
	reason := hello.GetCloned()
	if reason != "" && time.Now().Before(until) && l.clones[hello.GetGroup()].reason == "" {
		l.noteClone(hello.GetGroup(), message.Shorten(reason), until)
	}
}

// storeCloneReport stores the parent's report that this group's leader is cloned. An empty reason means that it is
// not.
func (a *attachClient) storeCloneReport(reason string) {
	reason = message.Shorten(reason)
	if reason == a.clonedReason() {
		return
	}
	if reason != "" {
		a.leader.node.log.Warn("the parent says that this machine was cloned; stop one of the agents", "reason", reason)
	}
	a.update(func() { a.cloneReport = reason })
}

// clonedReason returns the parent's last report that this group's leader is cloned, or "". It forgets the
// report when the group has been detached for longer than Timeouts.Silence.
func (a *attachClient) clonedReason() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.detachedAt.IsZero() && a.leader.node.cfg.Env.Since(a.detachedAt) > a.leader.node.cfg.Timeouts.Silence {
		a.cloneReport = ""
	}
	return a.cloneReport
}
