// Package peers has the connections to other agents, what is sent with each call, and explains why a connection fails.
package peers

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/stats"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/transport/callerr"
	"github.com/fanout-io/fanout/internal/transport/liveness"
	"github.com/fanout-io/fanout/internal/transport/proxydial"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/transfer"
	"github.com/fanout-io/fanout/pkg/tree"
)

// maxPeers bounds the connections, since other agents provide the addresses.
const maxPeers = 256

// lane is the purpose of a connection. On a slow link, megabytes may wait in the buffers of a connection, and delay
// everything that follows. So content and tunnels have their own connections, and control messages never wait for them.
type lane int

const (
	laneControl lane = iota
	laneTunnel
	laneContent // and all higher ones, on long links
)

// contentIdleTimeout is how long a connection for content stays open without a call. To keep it alive costs bytes, and a
// firewall would forget a silent one.
const contentIdleTimeout = 30 * time.Second

type peerKey struct {
	addr string
	lane lane
}

// Peers has one connection for each address and lane, which gRPC restores when it breaks. If there are too many, the
// one that was used the longest ago is closed, and first of all those that are not established.
type Peers struct {
	identity *identity.Source
	group    string
	// statsHandler returns the handler that counts the messages with an address; it may be nil.
	statsHandler func(addr string) stats.Handler
	Dialer       *proxydial.Dialer

	closing sync.WaitGroup // see discard

	mu       sync.Mutex
	conns    map[peerKey]*peerConn
	useCount uint64      // how often a connection was asked for
	retired  []*peerConn // with an earlier certificate
	closed   bool
}

type peerConn struct {
	*grpc.ClientConn
	lastUse uint64 // by Peers.uses
}

// NewPeers returns connections for a site of a group. id is nil without TLS. wrap replaces each new connection,
// unless it is nil.
func NewPeers(
	e *env.Env, id *identity.Source, group string, statsHandler func(addr string) stats.Handler,
	wrap func(addr string, c net.Conn) net.Conn,
) *Peers {
	dialer := newDialer(e)
	dialer.Wrap = wrap
	dialer.Now = e.Now
	return &Peers{identity: id, group: group, statsHandler: statsHandler, Dialer: dialer, conns: map[peerKey]*peerConn{}}
}

// connectTimeout bounds a TCP handshake. It allows a long queue, and keeps the kernel's pauses between attempts short.
const connectTimeout = 15 * time.Second

func newDialer(e *env.Env) *proxydial.Dialer {
	return proxydial.New(e.OrReal().Proxy, func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := e.DialWithin(connectTimeout)(ctx, network, addr)
		if tcp, ok := conn.(*net.TCPConn); ok {
			_ = tcp.SetKeepAlive(false) // gRPC notices dead peers itself, and probes cost bytes on metered links
		}
		return conn, err
	})
}

// Conn returns the connection to an address for control messages.
func (p *Peers) Conn(_ context.Context, addr string) (grpc.ClientConnInterface, error) {
	return p.connInLane(laneControl, addr)
}

// Dial opens a connection to an address: directly, or else through the proxy of the environment.
func (p *Peers) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return p.Dialer.Connect(ctx, addr)
}

// dialWatched opens a connection whose streams can tell a slow link from a dead one.
func (p *Peers) dialWatched(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := p.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return liveness.Conn(conn), nil
}

// Tunnel returns the connection to an address for tunnels.
func (p *Peers) Tunnel(_ context.Context, addr string) (grpc.ClientConnInterface, error) {
	return p.connInLane(laneTunnel, addr)
}

// connInLane returns the connection to an address in a lane. Without TLS, only loopback addresses are allowed.
func (p *Peers) connInLane(lane lane, addr string) (grpc.ClientConnInterface, error) {
	key := peerKey{addr, lane}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, context.Canceled
	}
	p.useCount++
	if conn := p.conns[key]; conn != nil {
		conn.lastUse = p.useCount
		return conn.ClientConn, nil
	}
	var creds credentials.TransportCredentials
	if p.identity != nil {
		creds = p.identity.Watched(credentials.NewTLS(p.identity.ClientTLS(p.checkRelated)), p.checkRelated)
	} else {
		if ok, err := identity.IsLoopback(addr); err != nil || !ok {
			return nil, fmt.Errorf("%q is not a loopback address, and without tls the agent connects to no other", addr)
		}
		creds = insecure.NewCredentials()
	}
	opts := append(transfer.DialOptions(), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(tree.MaxMessage)))
	opts = append(opts, callerr.Options(p.dialWatched, creds)...)
	if lane >= laneContent {
		opts = append(opts, grpc.WithIdleTimeout(contentIdleTimeout))
	}
	if p.statsHandler != nil {
		opts = append(opts, grpc.WithStatsHandler(p.statsHandler(addr)))
	}
	conn, err := grpc.NewClient("passthrough:///"+addr, opts...)
	if err != nil {
		return nil, fmt.Errorf("dialling %s: %w", addr, err)
	}
	p.evict()
	p.conns[key] = &peerConn{conn, p.useCount}
	return conn, nil
}

// evict closes a connection if there are too many. p.mu is held.
func (p *Peers) evict() {
	if len(p.conns) < maxPeers {
		return
	}
	var victim peerKey
	for key, c := range p.conns {
		v := p.conns[victim]
		inUse := c.GetState() == connectivity.Ready
		switch vInUse := v != nil && v.GetState() == connectivity.Ready; {
		case v == nil, vInUse && !inUse, vInUse == inUse && c.lastUse < v.lastUse:
			victim = key
		}
	}
	p.discard(p.conns[victim])
	delete(p.conns, victim)
}

// discard closes a connection in the background, since that takes seconds if its link is stalled. p.mu is held.
func (p *Peers) discard(c *peerConn) { p.closing.Go(func() { _ = c.Close() }) }

// checkRelated accepts agents of this group and of the groups above it.
func (p *Peers) checkRelated(id identity.ID) error {
	if id.Site == "" || !grouppath.Within(p.group, id.Group) {
		return &UnrelatedError{Peer: id, Group: p.group}
	}
	return nil
}

// Transfer returns a client for the content of the agent at an address.
func (p *Peers) Transfer(ctx context.Context, addr string) (transferv1.TransferServiceClient, error) {
	return p.TransferOn(ctx, addr, 0)
}

// TransferOn is Transfer on the n-th additional connection.
func (p *Peers) TransferOn(_ context.Context, addr string, n int) (transferv1.TransferServiceClient, error) {
	c, err := p.connInLane(laneContent+lane(n), addr)
	if err != nil {
		return nil, err
	}
	return transferv1.NewTransferServiceClient(c), nil
}

// Renewed makes further calls use new connections, with the new certificate of this site. Calls in progress end on
// their old ones, which the other side closes when the old certificate ends.
func (p *Peers) Renewed() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.conns {
		p.retired = append(p.retired, c)
	}
	clear(p.conns)
	p.retired = slices.DeleteFunc(p.retired, func(c *peerConn) bool {
		isUnused := c.GetState() != connectivity.Ready
		if isUnused {
			p.discard(c)
		}
		return isUnused
	})
	for len(p.retired) > maxPeers {
		p.discard(p.retired[0])
		p.retired = p.retired[1:]
	}
}

// Close closes all connections.
func (p *Peers) Close() {
	defer p.closing.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	for _, c := range p.conns {
		p.discard(c)
	}
	for _, c := range p.retired {
		p.discard(c)
	}
	p.conns = nil
	p.retired = nil
}
