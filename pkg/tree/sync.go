package tree

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// Sync waits until this member's Catalog contains every change that was reported as committed before the call.
//
// It asks the group's leader how far the log is applied. The leader first confirms its leadership, which a
// deposed leader can't do, even if it has not noticed the election. While the group has no leader, Sync waits
// until ctx ends and then returns ErrNoRoot.
//
// Sync changes nothing. Many calls are cheap, because the leader answers all waiting calls with one entry of
// its log.
func (n *Node) Sync(ctx context.Context) error {
	changed, stop := n.rosterChanged.Watch()
	defer stop()

	pauses := n.backoff(maxRetryPause)
	for {
		index, err := n.syncOnce(ctx)
		if err == nil {
			return n.waitApplied(ctx, index)
		}
		// These two errors mean that the leader may have changed. If ctx has ended, the select below reports it.
		isRetryable := errors.Is(err, ErrNotRoot) || errors.Is(err, ErrUnknownOutcome)
		if ctx.Err() == nil && !isRetryable {
			return fmt.Errorf("asking the root of %s for its position: %w", n.cfg.Group, err)
		}

		// Try again after a pause, or as soon as the roster changes, since there may be a new leader then.
		timer := time.NewTimer(pauses.nextPause())
		select {
		case <-ctx.Done():
			timer.Stop()
			return fmt.Errorf("asking the root of %s for its position: %w: %w", n.cfg.Group, ErrNoRoot,
				context.Cause(ctx))
		case <-n.stopped:
			timer.Stop()
			return ErrStopped
		case <-changed:
			pauses.reset()
		case <-timer.C:
		}
		timer.Stop()
	}
}

// syncOnce asks the leader once for the log index that this member must have applied to be up to date. It
// returns ErrNotRoot if no leader is known, or if it can't be dialed.
func (n *Node) syncOnce(ctx context.Context) (uint64, error) {
	if l := n.leadership.Load(); l != nil {
		return l.confirmLeadership(ctx)
	}

	site, _ := n.leaderSite()
	addr := n.leaderAddr()
	knowsOtherLeader := site != "" && site != n.cfg.Site && addr != ""
	if !knowsOtherLeader {
		return 0, ErrNotRoot
	}
	conn, err := n.cfg.Dial(ctx, addr)
	if err != nil {
		return 0, fmt.Errorf("%w: dialling %s: %w", ErrNotRoot, addr, err)
	}

	ctx, cancel := n.untilLeaderChanges(ctx, site)
	defer cancel()
	resp, err := treev1.NewTreeServiceClient(conn).Vouch(ctx, &treev1.VouchRequest{Site: n.cfg.Site})
	if status.Code(err) == codes.Unimplemented {
		// The leader runs an older version without this call, for example during an upgrade. This member's own
		// catalog must be enough then, and index 0 means that there is nothing to wait for.
		return 0, nil
	}
	if err != nil {
		return 0, fromStatus(err)
	}
	return resp.GetIndex(), nil
}

// waitApplied waits until this member has applied the raft log up to index.
func (n *Node) waitApplied(ctx context.Context, index uint64) error {
	changed, stop := n.fsm.applied.Watch()
	defer stop()

	for n.fsm.appliedIndex() < index {
		select {
		case <-ctx.Done():
			return fmt.Errorf("this member has not applied the group's latest changes yet: %w",
				context.Cause(ctx))
		case <-n.stopped:
			return ErrStopped
		case <-changed:
		}
	}
	return nil
}

// Vouch implements the tree service. It is the leader's side of Sync: it confirms that this member is still
// the leader, and returns the log index that the caller must apply.
func (s *service) Vouch(ctx context.Context, req *treev1.VouchRequest) (*treev1.VouchResponse, error) {
	if err := s.node.authorizeMember(ctx, s.node.cfg.Group, req.GetSite()); err != nil {
		return nil, toStatus(err)
	}

	l := s.node.leadership.Load()
	if l == nil {
		return nil, toStatus(ErrNotRoot)
	}
	index, err := l.confirmLeadership(ctx)
	if err != nil {
		return nil, toStatus(err)
	}
	return &treev1.VouchResponse{Index: index}, nil
}

// confirmLeadership makes sure that no other leader had committed anything before the call. It then returns
// the index of the last command that this leader has applied. It returns ErrNotRoot if this member is no
// longer the leader.
func (l *leadership) confirmLeadership(ctx context.Context) (uint64, error) {
	done := make(chan error, 1)
	select {
	case l.confirmations <- done: // the channel is unbuffered, so runConfirmer has the request now
	case <-ctx.Done():
		return 0, context.Cause(ctx)
	case <-l.ctx.Done():
		return 0, ErrNotRoot
	}

	select {
	case err := <-done:
		return l.node.fsm.appliedIndex(), err
	case <-ctx.Done():
		return 0, context.Cause(ctx)
	}
}

// runConfirmer serves the calls of confirmLeadership until the term ends. It answers all waiting calls with
// one entry of the log, which only a leader can commit.
//
// Raft's VerifyLeader would need no entry, but it accepts a follower's response to a heartbeat that was sent
// before the call. A process that was suspended and then continues has such responses in its buffers, although
// another member may be the leader by now.
func (l *leadership) runConfirmer() {
	for {
		select {
		case <-l.ctx.Done():
			return
		case first := <-l.confirmations:
			waiting := l.collectConfirmations(first)
			err := l.checkStillLeader()
			for _, done := range waiting {
				done <- err
			}
		}
	}
}

// collectConfirmations returns first together with the other requests that are already waiting.
func (l *leadership) collectConfirmations(first chan error) []chan error {
	waiting := []chan error{first}
	for {
		select {
		case done := <-l.confirmations:
			waiting = append(waiting, done)
		default:
			return waiting
		}
	}
}

// checkStillLeader returns nil if this member was the leader at some time after the call began. It also makes
// sure that the index of its state machine is one that all members will reach. Any error wraps ErrNotRoot.
func (l *leadership) checkStillLeader() error {
	if err := l.proveLeadership(); err != nil {
		return fmt.Errorf("%w: %w", ErrNotRoot, err)
	}
	return nil
}

// proveLeadership commits the log entry that checkStillLeader needs, if it needs one.
func (l *leadership) proveLeadership() error {
	servers, voters, err := l.countServers()
	if err != nil {
		return err
	}
	// In a group of one, write nothing: no other member can be elected, and a write could fail on a full disk.
	if servers == 1 {
		return nil
	}

	// The caller of Sync waits until it has applied this leader's index. Only commands advance that index at
	// a member. If the leader's index comes from a snapshot, it may not belong to a command, and the caller would
	// wait in vain. So commit an empty command, which also proves the leadership.
	if l.node.fsm.isFromSnapshot() {
		data, err := encodeCommand(&catalogv1.Command{Actor: leaderActor})
		if err != nil {
			return err
		}
		return l.raft.Apply(data, l.node.cfg.Timeouts.Call).Error()
	}

	// A single voter needs no proof, because no other member can be elected.
	if voters <= 1 {
		return nil
	}
	// A barrier is an entry of the log that only a leader can commit.
	return l.raft.Barrier(l.node.cfg.Timeouts.Call).Error()
}
