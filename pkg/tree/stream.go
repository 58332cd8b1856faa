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

// These errors are reasons for which a stream between two agents ends.
var (
	errSilent   = errors.New("no message for too long")
	errReplaced = errors.New("another stream replaced this one")
	// errAttachAgain tells a child group to open a new stream to its parent. It is not a failure.
	errAttachAgain = errors.New("attach again")
)

// service implements treev1.TreeServiceServer.
type service struct {
	treev1.UnimplementedTreeServiceServer
	node *Node
}

// Register registers the tree service. It may be called before Run. While Run is not running, the service
// answers that this member is not the leader.
func (n *Node) Register(r grpc.ServiceRegistrar) {
	treev1.RegisterTreeServiceServer(r, &service{node: n})
}

// Identify implements the tree service. It tells the caller who this agent is.
//
// Members of this group get the full answer, and so does every caller if there is no TLS. Sites of the groups
// below call it to find a parent, so they learn the address of this group's leader (Root), but nothing about
// its other members. All other callers are refused.
func (s *service) Identify(ctx context.Context, req *treev1.IdentifyRequest) (*treev1.IdentifyResponse, error) {
	self := s.node.identity()
	snap := s.node.Catalog()

	// A headquarters is replaced once a group has followed its successor, a headquarters that was restored
	// from its backup. It then reports an empty epoch, as if it had no catalog.
	isReplaced := recovery.IsReplaced(snap.Recovery())
	epoch := snap.Position().GetEpoch()
	if isReplaced {
		epoch = ""
	}
	self.Epoch = &epoch

	// A standby, a spare member at another place, does not answer for headquarters, so it names no leader.
	if s.node.cfg.Standby {
		self.Root = ""
	}

	caller, usesTLS := identity.PeerID(ctx)
	isMember := caller.IsSite() && caller.Group == self.GetGroup()
	isBelow := caller.IsSite() && grouppath.Below(caller.Group, self.GetGroup())
	switch {
	case !usesTLS || isMember:
		// The caller may be a restored headquarters that asks whether this headquarters is alive, or that
		// proves that it has taken over. If this headquarters is itself a successor, add the proof of that to the
		// answer.
		s.node.noteClaimant(snap, req)
		s.node.noteTakeover(ctx, snap, caller.Site, req.GetSuccessor())
		self.Successor = s.node.successorProof(snap)
		return self, nil
	case isBelow:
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

// liveStream is the state of an open gRPC stream between two agents. It tracks when the peer was last heard,
// so that a silent stream can be ended.
type liveStream struct {
	// ctx ends when the stream ends. Its cause is the reason.
	ctx    context.Context
	cancel context.CancelCauseFunc

	// lastReceived is when the last message arrived.
	lastReceived atomic.Pointer[time.Time]
	// busy is set while a message is being processed. No other message is read during that time, so it does
	// not count as silence.
	busy atomic.Bool
	// callCtx is the context of the gRPC call. It identifies the connection that carries the stream.
	callCtx context.Context
	// extendedSilence is a longer limit for the silence, as a time.Duration. It is 0 unless the peer has turned
	// out to be far away.
	extendedSilence atomic.Int64
}

func newLiveStream(ctx context.Context) *liveStream {
	s := &liveStream{callCtx: ctx}
	s.ctx, s.cancel = context.WithCancelCause(ctx)
	s.touch()
	return s
}

// touch records that a message has just arrived.
func (s *liveStream) touch() { s.lastReceived.Store(new(time.Now())) }

// silentFor returns for how long nothing has arrived. On a slow link one message may take minutes, so any
// bytes that arrive on the connection also end the silence.
func (s *liveStream) silentFor() time.Duration {
	// The time in which a message is processed does not count, so the silence begins anew.
	if s.busy.Load() {
		s.touch()
	}

	sinceLastMessage := time.Since(*s.lastReceived.Load())
	sinceLastBytes := time.Since(liveness.LastProgress(s.callCtx))
	return min(sinceLastMessage, sinceLastBytes)
}

// cancelWhenSilent ends the stream with errSilent when nothing has arrived for longer than maxSilence. It
// blocks until the stream's context ends.
func (s *liveStream) cancelWhenSilent(maxSilence time.Duration) {
	const checksPerSilence = 15
	tick := time.NewTicker(maxSilence / checksPerSilence)
	defer tick.Stop()

	for {
		select {
		case <-s.ctx.Done():
			return
		case <-tick.C:
			silence := s.silentFor()
			limit := max(maxSilence, time.Duration(s.extendedSilence.Load()))
			if silence > limit {
				s.cancel(fmt.Errorf("%w: %s", errSilent, silence.Round(time.Millisecond)))
				return
			}
		}
	}
}

// serveStream runs body as the handler of a stream, and returns a gRPC status error. It returns when body has
// ended, when the leader's term has ended, or when the peer has been silent for longer than maxSilence.
//
// A blocked Send or Recv ends only after the gRPC handler has returned. So body runs in its own goroutine,
// which may outlive this call. Run waits for that goroutine.
func (n *Node) serveStream(l *leadership, ctx context.Context, maxSilence time.Duration,
	body func(live *liveStream) error) error {
	live := newLiveStream(ctx)
	defer live.cancel(nil)

	result := make(chan error, 1)
	if !n.goTracked(func() { result <- body(live) }) {
		return toStatus(ErrStopped)
	}
	if !n.goTracked(func() { live.cancelWhenSilent(maxSilence) }) {
		return toStatus(ErrStopped)
	}

	select {
	case err := <-result:
		return toStatus(err)
	case <-l.ctx.Done():
		live.cancel(ErrNotRoot)
		return toStatus(ErrNotRoot)
	case <-live.ctx.Done():
		return toStatus(context.Cause(live.ctx))
	}
}

// goTracked runs f in a goroutine that Run waits for. If Run has ended, it does not start f and returns false.
func (n *Node) goTracked(f func()) (started bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.ended {
		return false
	}
	n.streams.Go(f)
	return true
}
