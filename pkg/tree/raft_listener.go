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

// maxHandshakes limits the open connections whose hello has not been processed yet.
const maxHandshakes = 64

// raftListener accepts the connections of other members, and implements raft.StreamLayer. Each connection begins
// with a RaftHello that states its purpose. A channel, which is a connection for raft's own messages, is passed
// to raft. The listener itself answers the other hellos, which ask for this agent's identity or ask to join.
//
// The listener guarantees two things that raft does not check:
//
//   - Raft never receives a message for another server ID. Otherwise an agent that has lost its disk, and
//     listens at its old address, would vote and acknowledge in the name of its old server. Entries that a
//     majority has acknowledged could then be lost.
//   - Raft receives no messages from a copy of a server while the original still answers. Otherwise each of the
//     two could win an election in the same term.
type raftListener struct {
	node *Node
	// listener is nil in a group of one member that has no raft address.
	listener net.Listener

	// channels passes admitted connections to Accept.
	channels chan net.Conn
	// closed is closed when raft accepts no more channels.
	closed    chan struct{}
	closeOnce sync.Once

	// ctx ends when stop is called.
	ctx    context.Context
	cancel context.CancelFunc
	// wg tracks serve and the goroutines that it starts.
	wg sync.WaitGroup
	// handshakes are the connections whose hello has not been processed.
	handshakes *halfopen.Set

	// mu guards the fields below.
	mu sync.Mutex
	// conns are all open connections, both accepted and dialled, so that stop can close them.
	conns   map[net.Conn]struct{}
	stopped bool
}

// listenRaft opens the raft listener. The caller must run serve, and finally call stop.
func (n *Node) listenRaft() (*raftListener, error) {
	l := &raftListener{
		node:       n,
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
		l.listener = ln
	}

	l.ctx, l.cancel = context.WithCancel(context.Background())
	return l, nil
}

// serve accepts connections until stop is called. It must run in l.wg, so that stop waits for every goroutine
// that it starts.
func (l *raftListener) serve() {
	if l.listener == nil {
		return
	}

	pauses := l.node.backoff(time.Second)
	for {
		conn, err := l.listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			// The error may be temporary, such as too many open files.
			l.node.log.Warn("accepting a raft connection", "error", err)
			select {
			case <-l.closed:
				return
			case <-time.After(pauses.nextPause()):
			}
			continue
		}
		pauses.reset()

		tracked := l.track(conn)
		if tracked == nil {
			return
		}
		// If there are too many handshakes, Add closes the oldest connection. A member then tries again.
		l.handshakes.Add(tracked)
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
	if l.listener != nil {
		_ = l.listener.Close() // an error changes nothing
	}

	l.mu.Lock()
	l.stopped = true
	conns := l.conns
	l.conns = nil
	l.mu.Unlock()

	for c := range conns {
		_ = c.Close()
	}
	l.wg.Wait()
}

// trackedConn is a connection in raftListener.conns. Closing it removes it from there.
type trackedConn struct {
	net.Conn
	listener *raftListener
}

func (c *trackedConn) Close() error {
	c.listener.mu.Lock()
	delete(c.listener.conns, c)
	c.listener.mu.Unlock()
	return c.Conn.Close()
}

// track registers a connection, so that stop closes it. If the listener has already stopped, it closes the
// connection and returns nil.
func (l *raftListener) track(conn net.Conn) net.Conn {
	c := &trackedConn{conn, l}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.stopped {
		_ = conn.Close()
		return nil
	}
	l.conns[c] = struct{}{}
	return c
}

// handle reads the hello of a new connection. It passes an admitted channel to raft, and closes any other
// connection after it has answered or refused it.
func (l *raftListener) handle(raw net.Conn) {
	ctx, cancel := context.WithTimeout(l.ctx, l.node.cfg.Timeouts.Call)
	defer cancel()
	deadline, _ := ctx.Deadline()
	// The deadline keeps a silent peer from blocking this goroutine. If it can't be set, the connection is
	// broken, and the first read fails.
	_ = raw.SetDeadline(deadline)

	conn, ctx, err := l.secure(ctx, raw)
	if err != nil {
		l.refuse(conn, err)
		return
	}
	hello, err := readHello(conn)
	if err != nil {
		l.refuse(conn, err)
		return
	}

	// A hello that opens no channel gets a single answer.
	if hello.GetChannel() == nil {
		if err := writeFrame(conn, l.answer(ctx, hello)); err != nil {
			l.refuse(conn, err)
			return
		}
		_ = conn.Close()
		return
	}

	if err := l.admitChannel(ctx, hello); err != nil {
		l.refuse(conn, err)
		return
	}
	// The hello is processed, so the connection must not be closed to make room for new handshakes.
	l.handshakes.Remove(raw)
	l.passToRaft(conn)
}

// refuse logs why a connection can't be served, and closes it.
func (l *raftListener) refuse(conn net.Conn, err error) {
	l.node.log.Debug("raft connection refused", "address", conn.RemoteAddr().String(), "error", err)
	_ = conn.Close()
}

// passToRaft hands an admitted channel to raft, which then owns it. If raft accepts no more channels, it closes
// the connection.
func (l *raftListener) passToRaft(conn net.Conn) {
	_ = conn.SetDeadline(time.Time{}) // raft sets its own deadlines
	select {
	case l.channels <- conn:
	case <-l.closed:
		_ = conn.Close()
	}
}

// secure performs the TLS handshake, if raft uses TLS. It returns the connection to use, and a context that
// has the peer in the same form as in a gRPC call, for Config.AuthorizePeer. After an error, it returns the
// original connection, which the caller must close.
func (l *raftListener) secure(ctx context.Context, conn net.Conn) (net.Conn, context.Context, error) {
	p := &peer.Peer{Addr: conn.RemoteAddr()}
	if l.node.cfg.RaftServerTLS != nil {
		tlsConn := tls.Server(conn, l.node.cfg.RaftServerTLS)
		if err := tlsConn.HandshakeContext(ctx); err != nil {
			return conn, ctx, fmt.Errorf("TLS handshake: %w", err)
		}
		p.AuthInfo = credentials.TLSInfo{State: tlsConn.ConnectionState()}
		conn = l.node.watchConn(tlsConn)
	}
	return conn, peer.NewContext(ctx, p), nil
}

// watchConn applies Config.WatchConn, which ends a connection when the peer's certificate is no longer
// accepted.
func (n *Node) watchConn(conn *tls.Conn) net.Conn {
	if n.cfg.WatchConn == nil {
		return conn
	}
	return n.cfg.WatchConn(conn)
}

// admitChannel returns an error if the sender of a hello may not open a channel to this server's raft.
func (l *raftListener) admitChannel(ctx context.Context, hello *treev1.RaftHello) error {
	// Refuse all channels while the disk hangs, because each would leave a goroutine that waits for the disk.
	if l.node.isStalled() {
		return raftio.ErrStalled
	}

	// Remember the caller before any refusal. If this agent has lost its data, such calls may be its only sign
	// that its group exists.
	l.node.noteCaller(ctx, hello)
	if to := hello.GetChannel().GetTo(); to != string(l.node.id) {
		return refused("the hello is for server %q, and this is %s", to, l.node.id)
	}

	err := l.node.authorizeMember(ctx, hello.GetGroup(), hello.GetSite())
	if errors.Is(err, ErrRemoved) && l.isInRaftConfiguration(hello.GetSite()) {
		// The catalog marks the site as removed, but raft's configuration still has the site, so raft still
		// needs its messages. Admit the site if its certificate is accepted.
		return l.node.cfg.AuthorizePeer(ctx, hello.GetGroup(), hello.GetSite())
	}
	if err != nil {
		return err
	}

	l.noteCallerAddress(hello)
	// Refuse a copy of a server while its original still answers.
	return l.node.refuseClone(ctx, hello)
}

// isInRaftConfiguration reports whether raft's configuration has a server of a site.
func (l *raftListener) isInRaftConfiguration(site string) bool {
	return slices.ContainsFunc(l.node.Servers(), func(s Server) bool { return s.Site == site })
}

// noteCallerAddress records the raft address of the authorized member that has sent a hello, in case that member
// has moved.
func (l *raftListener) noteCallerAddress(hello *treev1.RaftHello) {
	site := hello.GetSite()
	l.node.raftAddresses.noteReported(site, map[string]string{site: callerRaftAddress(hello)})
}

// answer returns the response to a hello that doesn't open a channel.
func (l *raftListener) answer(ctx context.Context, hello *treev1.RaftHello) *treev1.RaftReply {
	if err := l.node.authorizeMember(ctx, hello.GetGroup(), hello.GetSite()); err != nil {
		return &treev1.RaftReply{Refusal: err.Error(), Removed: errors.Is(err, ErrRemoved)}
	}
	l.noteCallerAddress(hello)

	switch {
	case hello.GetIdentify() != nil:
		return &treev1.RaftReply{Identify: l.node.identity()}
	case hello.GetJoin() != nil:
		return l.answerJoin(ctx, hello)
	}
	return &treev1.RaftReply{Refusal: "unknown purpose: is one of the two agents older than the other?"}
}

// answerJoin returns the response to an authorized member's request to join.
func (l *raftListener) answerJoin(ctx context.Context, hello *treev1.RaftHello) *treev1.RaftReply {
	m := hello.GetJoin().GetMember()
	// The incarnation is the random ID of the agent's data directory.
	if m.GetSite() != hello.GetSite() || m.GetIncarnation() != hello.GetIncarnation() {
		return &treev1.RaftReply{Refusal: "a site joins for itself only"}
	}

	if err := l.node.refuseClone(ctx, hello); err != nil {
		return &treev1.RaftReply{Refusal: err.Error()}
	}
	if err := l.node.acceptJoin(hello.GetJoin()); err != nil {
		return &treev1.RaftReply{Refusal: err.Error()}
	}
	return &treev1.RaftReply{Join: &treev1.JoinResponse{Accepted: true}}
}

// Accept implements net.Listener for raft. It returns the next admitted channel.
func (l *raftListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.channels:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener for raft. It only ends Accept. The listener answers hellos until stop is
// called.
func (l *raftListener) Close() error {
	l.closeOnce.Do(func() { close(l.closed) })
	return nil
}

// Addr implements net.Listener for raft. It returns the address at which other members reach this server.
func (l *raftListener) Addr() net.Addr { return advertisedAddr(l.node.cfg.RaftAdvertise) }

// advertisedAddr is a net.Addr for an address of the form HOST:PORT, whose host may be a name.
type advertisedAddr string

func (a advertisedAddr) Network() string { return "tcp" }
func (a advertisedAddr) String() string  { return string(a) }

// identity returns the identity of this agent. While raft runs, it also describes the agent's log, the members
// that it knows, and its leader. Root is the leader's fabric address.
func (n *Node) identity() *treev1.IdentifyResponse {
	id := &treev1.IdentifyResponse{
		Site:          n.cfg.Site,
		Group:         n.cfg.Group,
		Incarnation:   n.cfg.Incarnation,
		Founding:      n.cfg.Members,
		FabricAddress: n.cfg.FabricAdvertise,
		Run:           n.runID,
		Standby:       n.cfg.Standby,
	}

	if r := n.raft.Load(); r != nil {
		id.LastIndex = r.LastIndex()
		id.Empty = id.LastIndex == 0
		_, id.RootRaftAddress = n.leader(r)
		id.Root = n.leaderAddr()
		if !id.Empty {
			id.Members = n.memberSites()
			id.RaftAddresses = n.memberRaftAddresses()
			id.RaftAddresses[n.cfg.Site] = n.cfg.RaftAdvertise
		}
	}
	return id
}
