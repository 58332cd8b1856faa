package tree

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	"github.com/fanout-io/fanout/pkg/tree/internal/raftio"
)

// Dial implements raft.StreamLayer. It opens a channel, a connection for raft's own messages, to another
// member. address contains both a network address and the ID of the intended server: see raftio.SplitAddress.
func (l *raftListener) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()

	addr, id, ok := raftio.SplitAddress(address)
	if !ok {
		return nil, fmt.Errorf("dialing %s: no server ID", address)
	}

	// The server may have moved since raft's configuration stored its address.
	addr = l.node.raftAddresses.address(id, addr)
	site, _ := splitID(id)

	nonvoter := l.node.isNonvoter(id)
	hello := l.node.newRaftHello()
	hello.Purpose = &treev1.RaftHello_Channel{Channel: &treev1.RaftChannel{To: string(id), Nonvoter: nonvoter}}
	conn, err := l.node.dialRaft(ctx, addr, site, hello)
	if err != nil {
		return nil, err
	}

	_ = conn.SetDeadline(time.Time{}) // raft sets its own deadlines
	// A server without a vote may be a standby, a member at another place behind a slow link. The catalog may
	// mark it as a standby only after this call, so SlowConn gets a function instead of a value.
	if nonvoter {
		conn = &raftio.SlowConn{Conn: conn, IsSlow: func() bool { return l.node.isStandby(id) }}
	}

	tracked := l.track(conn)
	if tracked == nil { // the listener has stopped, and track has closed conn
		return nil, net.ErrClosed
	}
	return tracked, nil
}

// newRaftHello returns a hello, the first message of every connection to a raft listener. It identifies this
// agent. The caller sets its purpose: to open a channel, to ask for an identity, or to join.
func (n *Node) newRaftHello() *treev1.RaftHello {
	return &treev1.RaftHello{
		Group:       n.cfg.Group,
		Site:        n.cfg.Site,
		Incarnation: n.cfg.Incarnation,
		Run:         n.runID,
		RaftAddress: n.cfg.RaftAdvertise,
	}
}

// dialRaft connects to a raft listener and sends a hello. If site is not empty and TLS is used, the listener's
// certificate must belong to that site. The deadline of ctx stays on the returned connection.
func (n *Node) dialRaft(ctx context.Context, addr, site string,
	hello *treev1.RaftHello) (_ net.Conn, err error) {
	raw, err := n.cfg.Env.Dial(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			_ = raw.Close()
		}
	}()

	if deadline, ok := ctx.Deadline(); ok {
		if err := raw.SetDeadline(deadline); err != nil {
			return nil, err
		}
	}

	conn, err := n.secureDialed(ctx, raw, addr, site)
	if err != nil {
		return nil, err
	}
	return conn, writeFrame(conn, hello, helloByte)
}

// secureDialed performs the client's TLS handshake on raw, and returns the connection to use. Unless site is
// empty, the peer's certificate must belong to that site. If raft does not use TLS, it returns raw.
func (n *Node) secureDialed(ctx context.Context, raw net.Conn, addr, site string) (net.Conn, error) {
	if n.cfg.RaftClientTLS == nil {
		return raw, nil
	}

	conf := n.cfg.RaftClientTLS.Clone()
	if conf.ServerName == "" {
		conf.ServerName, _, _ = net.SplitHostPort(addr)
	}
	tlsConn := tls.Client(raw, conf)
	if err := tlsConn.HandshakeContext(ctx); err != nil {
		return nil, fmt.Errorf("TLS handshake with %s: %w", addr, err)
	}

	// AuthorizePeer expects the peer in the context, in the same form as in a gRPC call.
	p := &peer.Peer{Addr: raw.RemoteAddr(), AuthInfo: credentials.TLSInfo{State: tlsConn.ConnectionState()}}
	if site != "" {
		if err := n.cfg.AuthorizePeer(peer.NewContext(ctx, p), n.cfg.Group, site); err != nil {
			return nil, refused("%s: %v", addr, err)
		}
	}
	return n.watchConn(tlsConn), nil
}

// callRaftListener sends a hello to a raft listener and returns the reply. site is the site that is expected
// at addr, or "" for any. A refusal in the reply is returned as an error that wraps ErrRemoved or ErrRefused.
func (n *Node) callRaftListener(ctx context.Context, addr, site string, hello *treev1.RaftHello) (*treev1.RaftReply, error) {
	ctx, cancel := context.WithTimeout(ctx, n.cfg.Timeouts.Call)
	defer cancel()

	conn, err := n.dialRaft(ctx, addr, site, hello)
	if err != nil {
		return nil, err
	}
	// Close the connection when ctx ends, to interrupt the read below.
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()
	defer func() { _ = conn.Close() }()

	reply := &treev1.RaftReply{}
	if err := readFrame(conn, reply); err != nil {
		return nil, fmt.Errorf("answer of %s: %w", addr, err)
	}

	if reply.GetRemoved() {
		return nil, fmt.Errorf("%w: %s", ErrRemoved, reply.GetRefusal())
	}
	if reply.GetRefusal() != "" {
		return nil, refused("%s", reply.GetRefusal())
	}
	return reply, nil
}

// identifyAt returns the identity of the agent at a raft address. It returns an error if the agent belongs to
// another group, or if site is not empty and the agent is another site. It also records the addresses of other
// members that the agent reports.
func (n *Node) identifyAt(ctx context.Context, addr, site string) (*treev1.IdentifyResponse, error) {
	hello := n.newRaftHello()
	hello.Purpose = &treev1.RaftHello_Identify{Identify: &treev1.IdentifyRequest{}}
	reply, err := n.callRaftListener(ctx, addr, site, hello)
	if err != nil {
		return nil, err
	}

	answer := reply.GetIdentify()
	switch {
	case answer == nil:
		return nil, message.Errorf("no identity in the response of %s", addr)
	case answer.GetGroup() != n.cfg.Group:
		return nil, refused("at %s is site %s of group %s", addr, answer.GetSite(), answer.GetGroup())
	case site != "" && answer.GetSite() != site:
		return nil, refused("at %s is site %s, not %s: check raft.members", addr, answer.GetSite(), site)
	}

	n.raftAddresses.noteReported(site, answer.GetRaftAddresses())
	return answer, nil
}
