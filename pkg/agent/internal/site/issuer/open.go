package issuer

import (
	"context"
	"net"
	"sync"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	joinv1 "github.com/fanout-io/fanout/proto/fanout/join/v1"

	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/internal/transport/alpn"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/join"
)

// These are the limits for clients without a certificate. Anybody who reaches the fabric address can be such a
// client.
const (
	maxOpenConns = 64
	// maxOpenStreams is the number of concurrent requests on one connection.
	maxOpenStreams = 2
	// openConnAge is how long a connection may last. A request takes less time.
	openConnAge = time.Minute

	// These sizes are in bytes.
	maxOpenRequestSize = 128 << 10
	maxOpenHeaderSize  = 8 << 10
	openBufferSize     = 4 << 10

	// openRate and openBurst limit the requests of each host. A site sends a request only every few days.
	openRate  = rate.Limit(1)
	openBurst = 30
	// maxHosts is the number of hosts for which a rate limiter is kept.
	maxHosts = 4096
)

// Open is the server that is open to clients without a certificate, such as a site that wants to join. It
// shares the fabric address: the embedded Port yields the connections that offer join.Protocol in the TLS
// handshake.
type Open struct {
	*alpn.Port
	server *grpc.Server
	// semaphore has one element for each open connection.
	semaphore chan struct{}

	// mu makes the lookup and the creation of a limiter one step, so that a host has only one limiter.
	mu sync.Mutex
	// limiters has the rate limiter of each host.
	limiters lru.Cache[string, *rate.Limiter]
}

// NewOpen returns a server that offers only the join service.
func NewOpen(id *identity.Source, service joinv1.JoinServiceServer, handshakeTimeout time.Duration) *Open {
	o := &Open{
		Port:      alpn.NewPort(join.Protocol, id.OpenServerTLS(join.Protocol)),
		semaphore: make(chan struct{}, maxOpenConns),
	}
	o.limiters = lru.New[string, *rate.Limiter](maxHosts)

	o.server = grpc.NewServer(
		grpc.MaxRecvMsgSize(maxOpenRequestSize),
		grpc.MaxConcurrentStreams(maxOpenStreams),
		grpc.MaxHeaderListSize(maxOpenHeaderSize),
		grpc.ReadBufferSize(openBufferSize),
		grpc.WriteBufferSize(openBufferSize),
		grpc.ConnectionTimeout(handshakeTimeout),
		grpc.KeepaliveParams(keepalive.ServerParameters{
			MaxConnectionIdle:     handshakeTimeout,
			MaxConnectionAge:      openConnAge,
			MaxConnectionAgeGrace: time.Second,
		}),
		grpc.UnaryInterceptor(o.limit))
	joinv1.RegisterJoinServiceServer(o.server, service)
	return o
}

// limit is a gRPC interceptor that limits the rate of each host's requests, and the duration of each request.
func (o *Open) limit(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	host := ""
	if p, ok := peer.FromContext(ctx); ok {
		host, _, _ = net.SplitHostPort(p.Addr.String())
	}

	o.mu.Lock()
	limiter, known := o.limiters.Get(host)
	if !known {
		limiter = rate.NewLimiter(openRate, openBurst)
		o.limiters.Add(host, limiter)
	}
	o.mu.Unlock()
	if !limiter.Allow() {
		return nil, status.Error(codes.ResourceExhausted, "too many requests from this address; try again in a minute")
	}

	ctx, cancel := context.WithTimeout(ctx, openConnAge)
	defer cancel()
	return handler(ctx, req)
}

// Run serves until ctx ends.
func (o *Open) Run(ctx context.Context) error {
	stop := context.AfterFunc(ctx, o.server.Stop)
	defer stop()
	defer o.Close()
	return o.server.Serve(o)
}

// Accept implements net.Listener. It closes new connections while maxOpenConns are open.
func (o *Open) Accept() (net.Conn, error) {
	for {
		conn, err := o.Port.Accept()
		if err != nil {
			return nil, err
		}

		select {
		case o.semaphore <- struct{}{}:
			return &limitedConn{Conn: conn, release: sync.OnceFunc(func() { <-o.semaphore })}, nil
		default:
			if c, ok := conn.(*alpn.Conn); ok {
				// Close the connection below TLS, which does not wait for the client.
				conn = c.NetConn()
			}
			_ = conn.Close()
		}
	}
}

// limitedConn is a connection that releases its place in Open.semaphore when it is closed.
type limitedConn struct {
	net.Conn
	release func()
}

// Close implements net.Conn.
func (c *limitedConn) Close() error {
	c.release()
	return c.Conn.Close()
}
