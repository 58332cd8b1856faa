package tree

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/fanout-io/fanout/pkg/tree/internal/health"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// This file moves the leadership of a group to another member without waiting for an election. The callers are:
//
//   - Lead, when an operator asks for it.
//   - transferAway, when this leader must give way to any other voter, for example because its site is removed.
//   - transferFromWitness, when a witness, a member without a registry, has become the leader.
//   - transferLeadershipOnStop, when the leader's agent stops.
//
// A "server" is a member as raft knows it, and a "voter" is a server with a vote. A leadership value exists
// while this member leads, and its ctx ends with that term.

// Lead transfers leadership to the member site, or to the most suitable member if site is empty. It returns
// the site of the new leader once this member has learned of it.
//
// It returns ErrNotRoot if this member is not the leader, ErrNotMember if there is no such site, and
// ErrRefused if the site can't or must not lead now. It returns ErrUnknownOutcome if ctx ends after the
// transfer has begun.
func (n *Node) Lead(ctx context.Context, site string) (string, error) {
	l := n.leadership.Load()
	if l == nil {
		return "", ErrNotRoot
	}
	if site == n.cfg.Site {
		return site, nil
	}

	servers, err := l.servers()
	if err != nil {
		return "", err
	}
	if site == "" {
		// A witness is chosen only if no member has a working registry.
		const allowWitnesses = false
		return l.transferToAny(ctx, servers, allowWitnesses)
	}

	i := slices.IndexFunc(servers, func(s raft.Server) bool { return isServerOf(s, site) })
	if i < 0 {
		isSite := func(m *catalogv1.Member) bool { return m.Site == site }
		if slices.ContainsFunc(n.Catalog().Members(), isSite) {
			return "", refused("site %s was added to group %s, but its agent has not joined yet", site, n.cfg.Group)
		}
		return "", notMember(site, n.cfg.Group)
	}

	target := servers[i]
	switch {
	case n.isStandby(target.ID):
		return "", refused("site %s is a standby, which never leads: see docs/operate/backup.md#a-standby-for-headquarters", site)
	case target.Suffrage != raft.Voter:
		return "", refused("site %s has no vote yet: it gets one when it has caught up", site)
	case l.isWitness(site) && l.hasWorkingRegistry():
		return "", refused("site %s is a witness, and would transfer leadership again immediately: a member "+
			"with a working registry is up", site)
	case !n.canReach(ctx, target):
		return "", refused("site %s can't be reached at %s", site, target.Address)
	}

	return l.transferTo(ctx, target)
}

// canReach reports whether a server answers in time, and still has its data directory.
func (n *Node) canReach(ctx context.Context, s raft.Server) bool {
	return len(n.unreachableServers(ctx, []raft.Server{s})) == 0
}

// transferAway transfers leadership to any other voter, even to a witness.
func (l *leadership) transferAway(ctx context.Context, servers []raft.Server) error {
	const allowWitnesses = true
	_, err := l.transferToAny(ctx, servers, allowWitnesses)
	return err
}

// transferToAny transfers leadership to the most suitable other voter, and returns its site. It tries the
// reachable candidates in turn. If all attempts fail, it returns the last error.
func (l *leadership) transferToAny(ctx context.Context, servers []raft.Server, allowWitnesses bool) (string, error) {
	var lastErr error
	for _, s := range l.transferCandidates(servers, allowWitnesses) {
		if !l.node.canReach(ctx, s) {
			continue
		}

		site, err := l.transferTo(ctx, s)
		if err == nil {
			return site, nil
		}
		if ctx.Err() != nil || l.ctx.Err() != nil {
			return "", err
		}
		lastErr = err
	}

	if lastErr != nil {
		return "", lastErr
	}
	return "", refused("group %s has no other member that can lead: it must have a vote and be reachable, and "+
		"have a registry unless none works", l.node.cfg.Group)
}

// transferCandidates returns the other voters that may become the leader, best first: members with a working
// registry, then other members with a registry. Witnesses come last, and only if allowWitnesses is set or no
// member has a working registry.
func (l *leadership) transferCandidates(servers []raft.Server, allowWitnesses bool) []raft.Server {
	var withWorkingRegistry, withOtherRegistry, witnesses []raft.Server
	for _, s := range servers {
		site, _ := splitID(s.ID)
		if site == l.node.cfg.Site || s.Suffrage != raft.Voter {
			continue
		}

		h, isConnected := l.table.Site(site)
		switch {
		case l.isWitness(site):
			witnesses = append(witnesses, s)
		case isConnected && h.GetRegistryOk():
			withWorkingRegistry = append(withWorkingRegistry, s)
		default:
			withOtherRegistry = append(withOtherRegistry, s)
		}
	}
	if !allowWitnesses && l.hasWorkingRegistry() {
		witnesses = nil
	}
	return slices.Concat(withWorkingRegistry, withOtherRegistry, witnesses)
}

// transferTo transfers leadership to target, and waits until this member has learned who the new leader is. It
// returns the site of target, or an error if another member was elected.
func (l *leadership) transferTo(ctx context.Context, target raft.Server) (string, error) {
	// Watch the roster, the leader's list of the connected members, because it changes when there is a new
	// leader.
	changed, stop := l.node.rosterChanged.Watch()
	defer stop()

	site, _ := splitID(target.ID)
	if err := l.requestTransfer(ctx, target); err != nil {
		return "", err
	}

	for {
		if leader := l.nextLeader(); leader != "" {
			if leader != site {
				return "", refused("leadership was transferred to %s, but %s leads", site, leader)
			}
			return site, nil
		}

		select {
		case <-ctx.Done():
			return "", fmt.Errorf("%w: leadership was being transferred to %s: %w", ErrUnknownOutcome, site,
				context.Cause(ctx))
		case <-l.node.stopped:
			return "", ErrStopped
		case <-changed:
		}
	}
}

// nextLeader returns the site that leads after this term, or "" if that is not known yet. It may be this site,
// if it was elected again.
func (l *leadership) nextLeader() string {
	leader, _ := l.node.leader(l.raft)
	isStillThisTerm := leader == l.node.cfg.Site && l.ctx.Err() == nil
	if isStillThisTerm {
		return ""
	}
	return leader
}

// requestTransfer waits until target has the whole log, and then asks raft to transfer leadership to it. It
// gives up if target has not caught up within the election timeout.
//
// The wait avoids a hang in raft. A transfer to a target that accepts no log entries leaves a request in raft's
// queue, on which the next transfer blocks. Raft then refuses all entries, possibly in later terms too.
func (l *leadership) requestTransfer(ctx context.Context, target raft.Server) error {
	site, _ := splitID(target.ID)
	lastIndex := l.raft.LastIndex()
	timeout := l.node.cfg.Timeouts.Election

	const checksPerTimeout = 10
	deadline := time.Now().Add(timeout)
	for !l.hasLogUpTo(ctx, target, lastIndex) {
		if !pause(ctx, timeout/checksPerTimeout) {
			return context.Cause(ctx)
		}
		if time.Now().After(deadline) {
			return refused("site %s does not answer, or lacks the newest changes of group %s; 'fanoutctl doctor' "+
				"checks its members", site, l.node.cfg.Group)
		}
	}

	l.node.log.Info("transferring leadership", "member", site)
	if err := l.raft.LeadershipTransferToServer(target.ID, target.Address).Error(); err != nil {
		return fmt.Errorf("transferring leadership to %s: %w", site, l.raftError(err))
	}
	return nil
}

// isWitness reports whether a member has no registry. The member's own report takes precedence over the
// catalog.
func (l *leadership) isWitness(site string) bool {
	if site == l.node.cfg.Site {
		return l.node.cfg.RegistryType == health.Witness
	}
	if h, _ := l.table.Site(site); h.GetRegistryType() != "" {
		return h.GetRegistryType() == health.Witness
	}
	return l.node.Catalog().Member(site).GetRegistryType() == health.Witness
}

// hasWorkingRegistry reports whether any connected member, including this one, has a working registry.
func (l *leadership) hasWorkingRegistry() bool {
	return slices.ContainsFunc(l.connectedMembers(), func(m *catalogv1.Member) bool {
		h, isConnected := l.table.Site(m.Site)
		return isConnected && m.RegistryType != health.Witness && h.GetRegistryOk()
	})
}

// transferFromWitness transfers leadership to a connected member with a working registry, if there is one.
func (l *leadership) transferFromWitness() {
	servers, _ := l.servers() // it fails only if raft has stopped
	for _, s := range servers {
		site, _ := splitID(s.ID)
		h, isConnected := l.table.Site(site)
		isOtherVoter := site != l.node.cfg.Site && s.Suffrage == raft.Voter
		hasWorkingRegistry := isConnected && h.GetRegistryType() != health.Witness && h.GetRegistryOk()
		if !isOtherVoter || !hasWorkingRegistry {
			continue
		}

		l.node.log.Info("a witness transfers its leadership", "member", site)
		err := l.requestTransfer(l.ctx, s)
		if err == nil {
			return
		}
		l.node.log.Warn("transferring leadership", "member", site, "error", err)
	}
}

// transferLeadershipOnStop hands leadership to another voter when the leader stops, so that the group does not
// have to wait for an election.
func (n *Node) transferLeadershipOnStop(r *raft.Raft) {
	if r.State() != raft.Leader || n.countVoters() < 2 {
		return
	}

	// The call needs no timeout, because raft answers within its election timeout.
	if err := r.LeadershipTransfer().Error(); err != nil {
		n.log.Info("leadership was not transferred", "error", err)
		return
	}
	n.log.Info("leadership was transferred")
}
