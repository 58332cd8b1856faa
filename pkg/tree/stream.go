package tree

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/internal/transport/liveness"
	"github.com/fanout-io/fanout/pkg/identity"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

var (
	errSilent      = errors.New("no message for too long")
	errReplaced    = errors.New("another stream replaced this one")
	errAttachAgain = errors.New("attach again")
)

// service implements treev1.TreeServiceServer.
type service struct {
	treev1.UnimplementedTreeServiceServer
	node *Node
}

// Register registers the tree service. It may be called before Run. Outside of Run, callers get the answer
// that this member is not the root.
func (n *Node) Register(r grpc.ServiceRegistrar) {
	treev1.RegisterTreeServiceServer(r, &service{node: n})
}

// Identify implements the tree service. Members learn everything. The groups below look for a parent: they
// learn whether this group has a root, and nothing about its other members. With TLS, no one else gets an
// answer.
func (s *service) Identify(ctx context.Context, req *treev1.IdentifyRequest) (*treev1.IdentifyResponse, error) {
	self := s.node.identity()
	snap := s.node.Catalog()
	self.Epoch = new(snap.Position().GetEpoch())
	isReplaced := recovery.IsReplaced(snap.Recovery())
	if isReplaced {
		self.Epoch = new("")
	}
	if s.node.cfg.Standby {
		self.Root = "" // it does not answer for headquarters
	}
	caller, secure := identity.PeerID(ctx)
	switch {
	case !secure || caller.IsSite() && caller.Group == self.GetGroup():
		s.node.noteClaimant(snap, req)
		self.Successor = s.node.successorProof(snap)
		return self, nil
	case caller.IsSite() && grouppath.Below(caller.Group, self.GetGroup()):
		if isReplaced {
			self.Root = "" // so that the child looks for the successor
		}
		return &treev1.IdentifyResponse{
			Site:          self.GetSite(),
			Group:         self.GetGroup(),
			Root:          self.GetRoot(),
			FabricAddress: self.GetFabricAddress(),
			Epoch:         self.Epoch,
		}, nil
	}
	return nil, toStatus(refused("%s is not a site of %s or of a group below it", caller, self.GetGroup()))
}

// liveStream is an open stream. Its context ends with the reason as its cause.
type liveStream struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
	// lastReceived is when the last message arrived.
	lastReceived atomic.Pointer[time.Time]
	// busy is set while a message is processed. No other is read meanwhile, so silence means nothing.
	busy atomic.Bool
	// callCtx is the context of the gRPC call, which leads to its connection.
	callCtx context.Context
	// extendedSilence is a duration. It extends the silence that watch allows, when the peer turns out to be distant.
	extendedSilence atomic.Int64
}

func newLiveStream(ctx context.Context) *liveStream {
	s := &liveStream{callCtx: ctx}
	s.ctx, s.cancel = context.WithCancelCause(ctx)
	s.touch()
	return s
}

// touch notes that a message arrived.
func (s *liveStream) touch() { s.lastReceived.Store(new(time.Now())) }

// silentFor returns for how long nothing has arrived. On a slow link one message may take minutes, so its bytes
// count, too.
func (s *liveStream) silentFor() time.Duration {
	if s.busy.Load() {
		s.touch()
	}
	return min(time.Since(*s.lastReceived.Load()), time.Since(liveness.Moved(s.callCtx)))
}

// cancelWhenSilent ends the stream when nothing arrives for too long. It returns when the stream's context ends.
func (s *liveStream) cancelWhenSilent(maxSilence time.Duration) {
	tick := time.NewTicker(maxSilence / 15)
	defer tick.Stop()
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-tick.C:
			if quiet := s.silentFor(); quiet > max(maxSilence, time.Duration(s.extendedSilence.Load())) {
				s.cancel(fmt.Errorf("%w: %s", errSilent, quiet.Round(time.Millisecond)))
				return
			}
		}
	}
}

// serveStream runs the body of a stream's handler. It returns when the body has ended, the root's term has
// ended, or the other side is silent. A blocked Send or Recv ends only after the handler has returned, so the
// body runs in a goroutine of its own, and Run waits for it.
func (n *Node) serveStream(l *leadership, ctx context.Context, maxSilence time.Duration,
	body func(h *liveStream) error) error {
	h := newLiveStream(ctx)
	defer h.cancel(nil)
	result := make(chan error, 1)
	if !n.goTracked(func() { result <- body(h) }) {
		return toStatus(ErrStopped)
	}
	if !n.goTracked(func() { h.cancelWhenSilent(maxSilence) }) {
		return toStatus(ErrStopped)
	}
	select {
	case err := <-result:
		return toStatus(err)
	case <-l.ctx.Done():
		h.cancel(ErrNotRoot)
		return toStatus(ErrNotRoot)
	case <-h.ctx.Done():
		return toStatus(context.Cause(h.ctx))
	}
}

// goTracked runs f in a goroutine that Run waits for. It returns false if Run has ended.
func (n *Node) goTracked(f func()) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.ended {
		return false
	}
	n.streams.Go(f)
	return true
}
