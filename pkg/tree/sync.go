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

// Sync returns nil when this member's Catalog contains every change that was reported as committed before the
// call. It asks the group's root, which first confirms its leadership: a deposed root that doesn't know it
// yet can't. While the group has no root, Sync waits until ctx ends and then returns ErrNoRoot. It changes
// nothing, and many calls are cheap: the root answers all waiting ones with one entry of its log.
func (n *Node) Sync(ctx context.Context) error {
	changed, stop := n.rosterChanged.Watch()
	defer stop()
	pauses := n.backoff(maxRetryPause)
	for {
		index, err := n.syncOnce(ctx)
		if err == nil {
			return n.waitApplied(ctx, index)
		}
		if ctx.Err() == nil && !errors.Is(err, ErrNotRoot) && !errors.Is(err, ErrUnknownOutcome) {
			return fmt.Errorf("asking the root of %s for its position: %w", n.cfg.Group, err)
		}
		timer := time.NewTimer(pauses.step())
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

// syncOnce returns the log index that this member must have applied.
func (n *Node) syncOnce(ctx context.Context) (uint64, error) {
	if l := n.leadership.Load(); l != nil {
		return l.confirmLeadership(ctx)
	}
	site, _ := n.leaderSite()
	addr := n.leaderAddr()
	if site == "" || site == n.cfg.Site || addr == "" {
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
		// The root runs a version without this call, as during an upgrade. This member's own catalog has to
		// do.
		return 0, nil
	}
	if err != nil {
		return 0, fromStatus(err)
	}
	return resp.GetIndex(), nil
}

// waitApplied waits until this member has applied an index of the log.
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

// Vouch implements the tree service.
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

// confirmLeadership returns the index of the last command that this root has applied, once it is certain that no other
// root had committed anything before the call. ErrNotRoot: it is no longer the root.
func (l *leadership) confirmLeadership(ctx context.Context) (uint64, error) {
	done := make(chan error, 1)
	select {
	case l.confirmations <- done: // unbuffered: the confirmer has received it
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

// runConfirmer answers all waiting calls with one entry of the log, which only a root can commit. Raft's
// VerifyLeader would cost no entry, but it accepts a follower's response to a heartbeat sent before the call.
// A process that was stopped and continues has such responses in its buffers, while another member is the
// root.
func (l *leadership) runConfirmer() {
	for {
		select {
		case <-l.ctx.Done():
			return
		case done := <-l.confirmations:
			waiting := []chan error{done}
			for more := true; more; {
				select {
				case done := <-l.confirmations:
					waiting = append(waiting, done)
				default:
					more = false
				}
			}
			err := l.checkStillLeader()
			for _, done := range waiting {
				done <- err
			}
		}
	}
}

// checkStillLeader returns nil if this member was the root at some time after the call began, and its fsm has
// an index that all members reach.
func (l *leadership) checkStillLeader() error {
	servers, voters, err := l.countServers()
	switch {
	case err != nil:
	case servers == 1:
		// No other member can be elected, and a write could fail on a full disk.
	case l.node.fsm.isFromSnapshot():
		var data []byte
		if data, err = encodeCommand(&catalogv1.Command{Actor: leaderActor}); err == nil {
			err = l.raft.Apply(data, l.node.cfg.Timeouts.Call).Error()
		}
	case voters > 1:
		err = l.raft.Barrier(l.node.cfg.Timeouts.Call).Error()
	}
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNotRoot, err)
	}
	return nil
}
