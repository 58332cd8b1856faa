// Package peers manages the gRPC connections to other agents. It also defines the metadata that agents send
// with forwarded calls, counts the bytes on each kind of link, and explains why a connection has failed.
package peers

import (
	"context"
	"fmt"
	"net"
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

// maxPeers bounds the number of connections. A bound is needed because other agents provide the addresses.
const maxPeers = 256

// lane is the purpose of a connection. On a slow link, megabytes may wait in the buffers of a connection, and delay
// everything that follows. So content and tunnels have their own connections, and control messages never wait for them.
type lane int

const (
	// laneControl carries control messages.
	laneControl lane = iota
	// laneTunnel carries the tunnels through which a parent group calls its children.
	laneTunnel
	// laneFormer carries the calls to a former headquarters. It is the only lane that accepts a revoked server.
	laneFormer
	// laneContent carries content. Higher values are the additional connections for content on long links.
	laneContent
)

// contentIdleTimeout is how long a connection for content stays open without a call. Keeping it alive would
// cost bytes, and a firewall would drop a connection that stays silent.
const contentIdleTimeout = 30 * time.Second

// peerKey identifies a connection.
type peerKey struct {
	addr string
	lane lane
}

// Peers is a pool with one connection for each address and lane. gRPC restores a connection when it breaks. If
// the pool is full, it closes the least recently used connection, and prefers connections that are not
// established.
type Peers struct {
	identity *identity.Source // nil without TLS
	group    string           // the group of this site
	// statsHandler returns the handler that counts the messages exchanged with an address. The field may be nil.
	statsHandler func(addr string) stats.Handler
	Dialer       *proxydial.Dialer

	// closing tracks the goroutines that discard starts.
	closing sync.WaitGroup

	mu    sync.Mutex
	conns map[peerKey]*peerConn
	// useCount counts the requests for a connection. It serves as the clock for peerConn.lastUse.
	useCount uint64
	// retired holds the connections that were made with an earlier certificate, and may still carry calls.
	retired []*peerConn
	closed  bool
}

// peerConn is a connection in the pool.
type peerConn struct {
	*grpc.ClientConn
	lastUse uint64 // the value of Peers.useCount when the connection was last requested
}

// NewPeers returns an empty pool for a site of the given group. id is nil if the site does not use TLS.
// statsHandler may be nil. If wrap is not nil, each new network connection is replaced by its result.
func NewPeers(
	e *env.Env, id *identity.Source, group string, statsHandler func(addr string) stats.Handler,
	wrap func(addr string, c net.Conn) net.Conn,
) *Peers {
	dialer := newDialer(e)
	dialer.Wrap = wrap
	dialer.Now = e.Now

	return &Peers{
		identity:     id,
		group:        group,
		statsHandler: statsHandler,
		Dialer:       dialer,
		conns:        map[peerKey]*peerConn{},
	}
}

// connectTimeout bounds a TCP handshake. It is long enough for a link with a long queue of packets, and short
// enough that the kernel's pauses between attempts stay short.
const connectTimeout = 15 * time.Second

// newDialer returns a dialer that uses the environment's proxy, and turns TCP keep-alives off.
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

// Dial opens a network connection to an address, directly or through the proxy of the environment. The
// connection is not part of the pool.
func (p *Peers) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return p.Dialer.Connect(ctx, addr)
}

// dialWatched opens a connection whose progress is tracked, so that its streams can distinguish a slow link
// from a dead one.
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

// Former returns the connection to an address at which a former headquarters may run. Unlike all other connections,
// it accepts a server whose certificate was revoked. It is only for tree.Config.DialFormer.
func (p *Peers) Former(_ context.Context, addr string) (grpc.ClientConnInterface, error) {
	return p.connInLane(laneFormer, addr)
}

// connInLane returns the connection to an address in a lane, and creates it if the pool has none.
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

	conn, err := p.newConn(lane, addr)
	if err != nil {
		return nil, err
	}
	p.evictIfFull()
	p.conns[key] = &peerConn{conn, p.useCount}
	return conn, nil
}

// newConn creates a connection, without adding it to the pool.
func (p *Peers) newConn(lane lane, addr string) (*grpc.ClientConn, error) {
	creds, err := p.credentialsFor(lane, addr)
	if err != nil {
		return nil, err
	}

	opts := append(transfer.DialOptions(), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(tree.MaxMessage)))
	opts = append(opts, callerr.Options(p.dialWatched, creds)...)
	if lane >= laneContent {
		opts = append(opts, grpc.WithIdleTimeout(contentIdleTimeout))
	}
	if p.statsHandler != nil {
		opts = append(opts, grpc.WithStatsHandler(p.statsHandler(addr)))
	}

	// With "passthrough", gRPC does not resolve the name itself, and hands the address to the dialer as it is.
	conn, err := grpc.NewClient("passthrough:///"+addr, opts...)
	if err != nil {
		return nil, fmt.Errorf("dialling %s: %w", addr, err)
	}
	return conn, nil
}

// credentialsFor returns the credentials for a connection. Without TLS, only loopback addresses are allowed.
func (p *Peers) credentialsFor(lane lane, addr string) (credentials.TransportCredentials, error) {
	if p.identity != nil && lane == laneFormer {
		return credentials.NewTLS(p.identity.ClientTLSAllowingRevoked(p.checkRelated)), nil
	}
	if p.identity != nil {
		tlsConfig := p.identity.ClientTLS(p.checkRelated)
		return p.identity.Watched(credentials.NewTLS(tlsConfig), p.checkRelated), nil
	}
	if ok, err := identity.IsLoopback(addr); err != nil || !ok {
		return nil, fmt.Errorf("%q is not a loopback address, and without tls the agent connects to no other", addr)
	}
	return insecure.NewCredentials(), nil
}

// evictIfFull closes one connection if the pool is full. The caller must hold p.mu.
func (p *Peers) evictIfFull() {
	if len(p.conns) < maxPeers {
		return
	}

	var victim *peerConn
	var victimKey peerKey
	for key, conn := range p.conns {
		if victim == nil || conn.isEvictedBefore(victim) {
			victim = conn
			victimKey = key
		}
	}

	p.discard(victim)
	delete(p.conns, victimKey)
}

// isEvictedBefore reports whether c is a better choice for eviction than other. A connection that is not
// established goes first. If both or neither are established, the less recently used one goes first.
func (c *peerConn) isEvictedBefore(other *peerConn) bool {
	isReady := c.GetState() == connectivity.Ready
	isOtherReady := other.GetState() == connectivity.Ready
	if isReady != isOtherReady {
		return isOtherReady
	}
	return c.lastUse < other.lastUse
}

// discard closes a connection in the background, because closing takes seconds if the link is stalled. The
// caller must hold p.mu.
func (p *Peers) discard(c *peerConn) { p.closing.Go(func() { _ = c.Close() }) }

// checkRelated returns an *UnrelatedError unless id is an agent of this group or of a group above it.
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

// TransferOn is like Transfer, but uses the n-th additional connection for content. If n is 0, it equals
// Transfer.
func (p *Peers) TransferOn(_ context.Context, addr string, n int) (transferv1.TransferServiceClient, error) {
	c, err := p.connInLane(laneContent+lane(n), addr)
	if err != nil {
		return nil, err
	}
	return transferv1.NewTransferServiceClient(c), nil
}

// Renewed must be called after the certificate of this site was renewed. It makes later calls use new
// connections, which present the new certificate. Calls in progress continue on their old connections. The
// other side closes those when the old certificate expires.
func (p *Peers) Renewed() {
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, c := range p.conns {
		p.retired = append(p.retired, c)
	}
	clear(p.conns)

	// A connection that is not established can be closed at once.
	var established []*peerConn
	for _, c := range p.retired {
		if c.GetState() == connectivity.Ready {
			established = append(established, c)
		} else {
			p.discard(c)
		}
	}
	p.retired = established

	// Keep at most maxPeers retired connections, by closing those that were retired first.
	for len(p.retired) > maxPeers {
		p.discard(p.retired[0])
		p.retired = p.retired[1:]
	}
}

// Close closes all connections, and waits until they are closed. Later requests for a connection fail.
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
