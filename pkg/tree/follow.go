package tree

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/pkg/tree/internal/health"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// This file has both sides of the Follow stream, which connects a member to the leader of its own group. The
// member sends its description, its health, and the checksums with which members compare their states. The
// leader sends the roster, which lists the connected members and describes the group's link to its parent.
// Exported names and messages call the leader "root".

// maxRosterPeers limits the members, and the parents, in a roster that a member accepts.
const maxRosterPeers = 64

// follow keeps a stream open to the group's leader whenever that is another member, until ctx ends.
func (n *Node) follow(ctx context.Context, r *raft.Raft) {
	changed, stop := n.rosterChanged.Watch()
	defer stop()
	pauses := n.backoff(2 * n.cfg.Timeouts.Stream)

	for ctx.Err() == nil {
		site, raftAddr := n.leader(r)
		if site == "" || site == n.cfg.Site {
			// The group has no leader, or this member is the leader. Wait until that may have changed: first for the
			// end of this member's own term, if any, and then for a new roster or one interval.
			if term, isLeader := n.RootContext(ctx); isLeader {
				<-term.Done()
			}
			select {
			case <-ctx.Done():
			case <-changed:
			case <-time.After(n.cfg.Timeouts.Stream):
			}
			continue
		}

		began := time.Now()
		err := n.followOnce(ctx, r, site, raftAddr)
		if ctx.Err() != nil {
			return
		}

		n.log.Debug("no longer following the root", "member", site, "error", err)
		if errors.Is(err, ErrRemoved) {
			// Believe the leader's answer, and don't wait for raft to show the removal. If this member was away during its
			// removal, raft may remove its server only some time after the member has returned.
			n.removedByPeer.Store(true)
		}
		// The stream has worked for a while, so start again with the shortest pause.
		if time.Since(began) > n.cfg.Timeouts.memberSilence() {
			pauses.reset()
		}
		pause(ctx, pauses.nextPause())
	}
}

// followOnce opens one stream to the leader, which is the given site, and serves it until it ends. It returns
// the reason.
func (n *Node) followOnce(ctx context.Context, r *raft.Raft, site, raftAddr string) error {
	addr, err := n.resolveLeaderAddr(ctx, site, raftAddr)
	if err != nil {
		return err
	}

	live := newLiveStream(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer live.cancel(nil)

	conn, err := n.cfg.Dial(live.ctx, addr)
	if err != nil {
		return fmt.Errorf("dialling %s: %w", addr, err)
	}
	stream, err := treev1.NewTreeServiceClient(conn).Follow(live.ctx)
	if err != nil {
		return err
	}

	interval, silence := n.cfg.Timeouts.followerTiming(n.cfg.Standby)
	wg.Go(func() { live.cancelWhenSilent(silence) })
	wg.Go(func() { n.watchLeader(live, r, site) })
	wg.Go(func() { n.reportToLeader(live.ctx, stream, interval) })

	isAuthorized := false
	for {
		resp, err := stream.Recv()
		if err != nil {
			// If this side has cancelled the stream, the cause explains more than the error of gRPC.
			if cause := context.Cause(live.ctx); cause != nil {
				return cause
			}
			return err
		}
		// The leader's identity is checked once, before anything that it has sent is used.
		if !isAuthorized {
			if err := n.cfg.AuthorizePeer(stream.Context(), n.cfg.Group, site); err != nil {
				return refused("root %s at %s: %v", site, addr, err)
			}
			isAuthorized = true
		}

		live.touch()
		n.removedByPeer.Store(false) // the leader serves this member, so it was not removed
		n.lag.update(resp.GetLastIndex(), r.LastIndex())
		if err := n.adoptRoster(resp.GetRoster()); err != nil {
			return err
		}
	}
}

// resolveLeaderAddr returns the fabric address (the gRPC server) of the leader, which is the given site. If that is
// not known yet, it asks for it at raftAddr, and remembers the answer.
func (n *Node) resolveLeaderAddr(ctx context.Context, site, raftAddr string) (string, error) {
	if addr := n.leaderAddr(); addr != "" {
		return addr, nil
	}

	id, err := n.identifyAt(ctx, raftAddr, site)
	if err != nil {
		return "", fmt.Errorf("asking the root for its fabric address: %w", err)
	}
	addr := id.GetFabricAddress()
	n.identifiedLeader.Store(&identifiedLeader{site, raftAddr, addr})
	n.rosterChanged.Notify()
	return addr, nil
}

// adoptRoster checks and stores a roster from the leader. It does nothing if the roster is nil or has not changed.
func (n *Node) adoptRoster(roster *treev1.Roster) error {
	if roster == nil || proto.Equal(n.lastRoster.Load(), roster) {
		return nil
	}
	if err := checkRoster(roster); err != nil {
		return err
	}

	n.trust.receive(roster.GetTrust())
	n.learnFromLeader(roster)
	n.lastRoster.Store(roster)
	n.metrics.head.Set(float64(roster.GetHead()))
	n.rosterChanged.Notify()
	return nil
}

// reportToLeader sends this member's health on a stream to the leader, at least once in each interval. It adds
// the member's description and its checksums whenever they have changed. It returns when ctx ends or the
// stream fails.
func (n *Node) reportToLeader(
	ctx context.Context, stream grpc.BidiStreamingClient[treev1.FollowRequest, treev1.FollowResponse],
	interval time.Duration,
) {
	var sentMember *catalogv1.Member
	var sentChecksums *treev1.Checksums
	n.sendOwnHealth(ctx, interval, n.cfg.Timeouts.Settle, func(update *treev1.HealthUpdate) error {
		req := &treev1.FollowRequest{Health: update}
		if member := n.member(); !proto.Equal(member, sentMember) {
			req.Member = member
			sentMember = member
		}
		if sums := n.checksums.Load(); sums != sentChecksums {
			req.Checksums = sums
			sentChecksums = sums
		}
		return stream.Send(req)
	})
}

// checkRoster returns an error if a roster from the leader is too large or malformed.
func checkRoster(r *treev1.Roster) error {
	isTooLarge := len(r.GetMembers()) > maxRosterPeers || len(r.GetParents()) > maxRosterPeers
	if isTooLarge || !message.ValidText(r.GetCarrier(), r.GetParent()) {
		return message.Errorf("a roster of %d members and %d parents", len(r.GetMembers()), len(r.GetParents()))
	}
	return checkGroupAddresses(r.GetKnownParents(), r.GetKnownFallbacks())
}

// watchLeader ends a stream when site, the member at its other end, is no longer the leader.
func (n *Node) watchLeader(live *liveStream, r *raft.Raft, site string) {
	changed, stop := n.rosterChanged.Watch()
	defer stop()

	for {
		if leader, _ := n.leader(r); leader != site {
			live.cancel(fmt.Errorf("%w: the root changed", errReplaced))
			return
		}
		select {
		case <-live.ctx.Done():
			return
		case <-changed:
		}
	}
}

// follower is a member that has a Follow stream to this leader.
type follower struct {
	// member is the member's description of itself, and checksums are the last checksums that it has reported,
	// or nil. Both are guarded by leadership.mu, and are replaced but never modified.
	member    *catalogv1.Member
	checksums *treev1.Checksums

	// source identifies the member's reports in the health table.
	source *health.Source
	stream *liveStream
}

// Follow implements the tree service. Only the leader serves it.
func (s *service) Follow(stream grpc.BidiStreamingServer[treev1.FollowRequest, treev1.FollowResponse]) error {
	l := s.node.leadership.Load()
	if l == nil {
		return toStatus(ErrNotRoot)
	}
	return s.node.serveStream(l, stream.Context(), s.node.cfg.Timeouts.memberSilence(),
		func(h *liveStream) error { return l.serveFollower(h, stream) })
}

// serveFollower serves the stream of one member until it ends, and returns the reason.
func (l *leadership) serveFollower(
	live *liveStream, stream grpc.BidiStreamingServer[treev1.FollowRequest, treev1.FollowResponse],
) (err error) {
	req, err := stream.Recv()
	if err != nil {
		return err
	}
	member := req.GetMember()
	if err := l.checkMember(live.ctx, member); err != nil {
		return err
	}
	if err := l.checkMemberLevel(member); err != nil {
		l.recordRejectedMember(member.GetSite(), err)
		return err
	}

	added := l.addFollower(member, live)
	defer l.removeFollower(added, member.Site)
	l.wake.Notify()

	var wg sync.WaitGroup
	defer wg.Wait()
	// The stream ends with err as its cause, which the member receives.
	defer func() { live.cancel(err) }()
	// A standby (a member that never votes) is far away, so its stream may be silent for longer.
	_, silence := l.node.cfg.Timeouts.followerTiming(member.GetStandby())
	live.extendedSilence.Store(int64(silence))
	wg.Go(func() { live.cancel(l.sendRosters(live.ctx, member.GetStandby(), stream)) })

	// The first round of the loop processes the request that was read above.
	for {
		live.touch()
		l.table.NoteContact(added.source)
		if err := l.applyFollowRequest(added, member.Site, req); err != nil {
			return err
		}
		if req, err = stream.Recv(); err != nil {
			return err
		}
	}
}

// addFollower registers the stream of a member, and ends an earlier stream of the same site.
func (l *leadership) addFollower(member *catalogv1.Member, live *liveStream) *follower {
	added := &follower{member: member, source: l.table.Join(l.node.cfg.Group, member.GetSite()), stream: live}
	l.mu.Lock()
	old := l.followers[member.Site]
	l.followers[member.Site] = added
	l.mu.Unlock()

	if old != nil {
		old.stream.cancel(errReplaced)
	}
	return added
}

// applyFollowRequest records the parts that a follower's message has: its description, its checksums and its
// health. site is the name under which the follower was authorized.
func (l *leadership) applyFollowRequest(f *follower, site string, req *treev1.FollowRequest) error {
	if member := req.GetMember(); member != nil {
		if member.GetSite() != site {
			return message.Errorf("the stream of %s speaks of %s", site, member.GetSite())
		}
		l.mu.Lock()
		f.member = member
		l.mu.Unlock()
		l.wake.Notify()
	}
	if sums := req.GetChecksums(); sums != nil {
		l.mu.Lock()
		f.checksums = sums
		l.mu.Unlock()
		l.wake.Notify()
	}
	if update := req.GetHealth(); update != nil {
		if _, err := l.table.Merge(f.source, update); err != nil {
			return err
		}
	}
	return nil
}

// checkMember returns an error if a member's description is malformed, or if the caller in ctx may not act as
// that member.
func (l *leadership) checkMember(ctx context.Context, m *catalogv1.Member) error {
	isValid := m.GetSite() != "" && message.ValidText(
		m.GetSite(), m.GetIncarnation(), m.GetRaftAddress(), m.GetFabricAddress(), m.GetRegistryType(), m.GetShared(),
	)
	if !isValid {
		return message.Errorf("a member without a name")
	}
	return l.node.authorizeMember(ctx, l.node.cfg.Group, m.GetSite())
}

// removeFollower is called when the stream of a member has ended. It records in the health table that the
// member is unreachable.
func (l *leadership) removeFollower(f *follower, site string) {
	l.mu.Lock()
	if l.followers[site] == f {
		delete(l.followers, site)
	}
	l.mu.Unlock()

	// A member whose checksums differ from the majority's has stopped itself: see compareState.
	if parts := differingParts(f.checksums, l.roster.Load().GetChecksums()); len(parts) > 0 {
		l.table.LeaveDiverged(f.source, divergedReason)
	} else {
		l.table.Leave(f.source, "no contact with "+l.node.cfg.Site+", the root of its group")
	}
	l.wake.Notify()
}

// sendRosters sends the roster to a follower after each change, and often enough to show that this leader is
// alive. A standby gets the roster only when it has changed, and also gets the last index of the raft log.
func (l *leadership) sendRosters(
	ctx context.Context, toStandby bool, stream grpc.BidiStreamingServer[treev1.FollowRequest, treev1.FollowResponse],
) error {
	changed, stop := l.node.rosterChanged.Watch()
	defer stop()
	interval, _ := l.node.cfg.Timeouts.followerTiming(toStandby)
	tick := time.NewTicker(interval)
	defer tick.Stop()

	var sent *treev1.Roster
	for {
		roster := l.roster.Load()
		resp := &treev1.FollowResponse{Roster: roster}
		if toStandby {
			resp.LastIndex = l.raft.LastIndex()
			if roster == sent {
				resp.Roster = nil
			}
		}
		if err := stream.Send(resp); err != nil {
			return err
		}
		sent = roster

		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-tick.C:
		case <-changed:
			// Wait a moment, so that changes in quick succession are sent together.
			if !pause(ctx, l.node.cfg.Timeouts.Settle/4) {
				return errors.New("stream ended")
			}
		}
	}
}
