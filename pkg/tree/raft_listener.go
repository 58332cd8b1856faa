package tree

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/transport/halfopen"
	"github.com/fanout-io/fanout/pkg/tree/internal/raftio"
)

const maxHandshakes = 64

// raftListener accepts the connections of other members. Each begins with a RaftHello. Connections that are
// channels for raft, and name this very server, are passed to raft. The others are answered here.
//
// Invariant: raft never receives a message for another server ID. Raft itself does not check this. An agent
// with an empty disk, at the address of the server that it used to be, would vote and acknowledge in that
// server's name, and entries acknowledged by a majority could be lost. Nor does raft receive messages from a copy
// of a server that still answers: each of the two could win an election of the same term.
type raftListener struct {
	n        *Node
	ln       net.Listener // nil in a group of one without a raft address
	channels chan net.Conn
	closed   chan struct{} // closed when raft accepts no more channels
	once     sync.Once
	// ctx ends at stop.
	ctx    context.Context
	cancel context.CancelFunc
	// handshakes are the connections whose hello has not been processed.
	handshakes *halfopen.Set

	mu    sync.Mutex
	conns map[net.Conn]struct{}
	done  bool
	wg    sync.WaitGroup
}

func (n *Node) listenRaft() (*raftListener, error) {
	l := &raftListener{
		n:          n,
		channels:   make(chan net.Conn),
		closed:     make(chan struct{}),
		handshakes: halfopen.NewSet(maxHandshakes),
		conns:      map[net.Conn]struct{}{},
	}
	if n.cfg.RaftListen != "" {
		ln, err := n.cfg.Env.Listen("tcp", n.cfg.RaftListen)
		if err != nil {
			return nil, fmt.Errorf("raft.listen: %w", err)
		}
		l.ln = ln
	}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	return l, nil
}

// serve accepts connections until stop. It must run in l.wg, so that stop waits for everything it starts.
func (l *raftListener) serve() {
	if l.ln == nil {
		return
	}
	pauses := l.n.backoff(time.Second)
	for {
		conn, err := l.ln.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // such as too many open files
			l.n.log.Warn("accepting a raft connection", "error", err)
			select {
			case <-l.closed:
				return
			case <-time.After(pauses.step()):
			}
			continue
		}
		pauses.reset()
		tracked := l.track(conn)
		if tracked == nil {
			return
		}
		l.handshakes.Add(tracked) // may close the oldest; members try again
		l.wg.Go(func() {
			defer l.handshakes.Remove(tracked)
			l.handle(tracked)
		})
	}
}

// stop ends serve and closes all connections, including raft's.
func (l *raftListener) stop() {
	l.cancel()
	_ = l.Close() // never fails
	if l.ln != nil {
		_ = l.ln.Close() // an error changes nothing
	}
	l.mu.Lock()
	l.done = true
	conns := l.conns
	l.conns = nil
	l.mu.Unlock()
	for c := range conns {
		_ = c.Close()
	}
	l.wg.Wait()
}

// trackedConn is a connection that stop closes.
type trackedConn struct {
	net.Conn
	l *raftListener
}

func (c *trackedConn) Close() error {
	c.l.mu.Lock()
	delete(c.l.conns, c)
	c.l.mu.Unlock()
	return c.Conn.Close()
}

func (l *raftListener) track(conn net.Conn) net.Conn {
	c := &trackedConn{conn, l}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.done {
		_ = conn.Close()
		return nil
	}
	l.conns[c] = struct{}{}
	return c
}

// handle processes the hello of a new connection.
func (l *raftListener) handle(raw net.Conn) {
	ctx, cancel := context.WithTimeout(l.ctx, l.n.cfg.Timeouts.Call)
	defer cancel()
	deadline, _ := ctx.Deadline()
	_ = raw.SetDeadline(deadline) // without a deadline, the first read fails
	conn, ctx, err := l.secure(ctx, raw)
	if err != nil {
		l.n.log.Debug("raft connection refused", "address", conn.RemoteAddr().String(), "error", err)
		_ = conn.Close()
		return
	}
	hello, err := readHello(conn)
	if err == nil && hello.GetChannel() != nil {
		if err = l.admit(ctx, hello); err == nil {
			l.handshakes.Remove(raw)
			_ = conn.SetDeadline(time.Time{})
			select {
			case l.channels <- conn:
				return // now owned by raft
			case <-l.closed:
			}
		}
	} else if err == nil {
		err = writeFrame(conn, l.answer(ctx, hello))
	}
	if err != nil {
		l.n.log.Debug("raft connection refused", "address", conn.RemoteAddr().String(), "error", err)
	}
	_ = conn.Close()
}

// secure performs the TLS handshake and puts the peer into the context, as gRPC does.
func (l *raftListener) secure(ctx context.Context, conn net.Conn) (net.Conn, context.Context, error) {
	p := &peer.Peer{Addr: conn.RemoteAddr()}
	if l.n.cfg.RaftServerTLS != nil {
		sec := tls.Server(conn, l.n.cfg.RaftServerTLS)
		if err := sec.HandshakeContext(ctx); err != nil {
			return conn, ctx, fmt.Errorf("TLS handshake: %w", err)
		}
		p.AuthInfo = credentials.TLSInfo{State: sec.ConnectionState()}
		conn = l.n.watchConn(sec)
	}
	return conn, peer.NewContext(ctx, p), nil
}

func (n *Node) watchConn(conn *tls.Conn) net.Conn {
	if n.cfg.WatchConn == nil {
		return conn
	}
	return n.cfg.WatchConn(conn)
}

// admit returns an error if a member may not open a channel for raft.
func (l *raftListener) admit(ctx context.Context, h *treev1.RaftHello) error {
	if l.n.isStalled() { // each channel would leave a goroutine that waits for the disk
		return raftio.ErrStalled
	}
	l.n.noteCaller(ctx, h)
	if to := h.GetChannel().GetTo(); to != string(l.n.id) {
		return refused("the hello is for server %q, and this is %s", to, l.n.id)
	}
	err := l.n.authorizeMember(ctx, h.GetGroup(), h.GetSite())
	if errors.Is(err, ErrRemoved) && slices.ContainsFunc(l.n.Servers(),
		func(s Server) bool { return s.Site == h.GetSite() }) {
		return l.n.cfg.AuthorizePeer(ctx, h.GetGroup(), h.GetSite()) // raft has yet to remove it
	}
	if err != nil {
		return err
	}
	l.n.book.noteReported(h.GetSite(), map[string]string{h.GetSite(): callerRaftAddress(h)})
	return l.n.refuseClone(ctx, h)
}

// answer returns the response to a hello that doesn't open a channel.
func (l *raftListener) answer(ctx context.Context, h *treev1.RaftHello) *treev1.RaftReply {
	if err := l.n.authorizeMember(ctx, h.GetGroup(), h.GetSite()); err != nil {
		return &treev1.RaftReply{Refusal: err.Error(), Removed: errors.Is(err, ErrRemoved)}
	}
	l.n.book.noteReported(h.GetSite(), map[string]string{h.GetSite(): callerRaftAddress(h)})
	switch {
	case h.GetIdentify() != nil:
		return &treev1.RaftReply{Identify: l.n.identity()}
	case h.GetJoin() != nil:
		m := h.GetJoin().GetMember()
		if m.GetSite() != h.GetSite() || m.GetIncarnation() != h.GetIncarnation() {
			return &treev1.RaftReply{Refusal: "a site joins for itself only"}
		}
		err := l.n.refuseClone(ctx, h)
		if err == nil {
			err = l.n.acceptJoin(h.GetJoin())
		}
		if err != nil {
			return &treev1.RaftReply{Refusal: err.Error()}
		}
		return &treev1.RaftReply{Join: &treev1.JoinResponse{Accepted: true}}
	}
	return &treev1.RaftReply{Refusal: "unknown purpose: is one of the two agents older than the other?"}
}

// Accept implements net.Listener for raft.
func (l *raftListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.channels:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener for raft. Hellos are still answered until stop.
func (l *raftListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

// Addr implements net.Listener for raft. It returns the address at which other members reach this server.
func (l *raftListener) Addr() net.Addr { return advertised(l.n.cfg.RaftAdvertise) }

type advertised string

func (a advertised) Network() string { return "tcp" }
func (a advertised) String() string  { return string(a) }

// identity returns the identity of this agent.
func (n *Node) identity() *treev1.IdentifyResponse {
	id := &treev1.IdentifyResponse{
		Site:          n.cfg.Site,
		Group:         n.cfg.Group,
		Incarnation:   n.cfg.Incarnation,
		Founding:      n.cfg.Members,
		FabricAddress: n.cfg.FabricAdvertise,
		Run:           n.run,
		Standby:       n.cfg.Standby,
	}
	if r := n.raft.Load(); r != nil {
		id.LastIndex = r.LastIndex()
		id.Empty = id.LastIndex == 0
		_, id.RootRaftAddress = n.leader(r)
		id.Root = n.leaderAddr()
		if !id.Empty {
			id.Members, id.RaftAddresses = n.memberSites(), n.memberRaftAddresses()
			id.RaftAddresses[n.cfg.Site] = n.cfg.RaftAdvertise
		}
	}
	return id
}
