package tree

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/transport/callerr"
	"github.com/fanout-io/fanout/internal/transport/liveness"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// A parent can't dial its children, so a child opens a tunnel through which the parent can call it. The tunnel
// is a gRPC stream from the child's leader to the parent's leader. It carries the bytes of an HTTP/2
// connection on which the child is the server. At each end, a net.Pipe turns the stream into a net.Conn:
//
//	parent (serveTunnel)                       child (runTunnel)
//	gRPC client <-> pipe <-> Tunnel stream <-> pipe <-> gRPC server
//
// A child is "attached" while its Attach stream is open. That is its main stream to the parent, on which it
// gets records and sends reports. Each tunnel belongs to one Attach stream, and ends with it.

// maxTunnelData is the maximum size of the data in one message.
const maxTunnelData = 64 << 10

// Tunnel is a connection on which a parent can call the leader of a child group. It exists while the child is
// attached.
type Tunnel struct {
	// Group is the child group, and Site is the site of its leader.
	Group, Site string
	Conn        grpc.ClientConnInterface
}

// tunnel is the parent's end of a tunnel.
type tunnel struct {
	// site is the site of the child's leader.
	site string
	conn *grpc.ClientConn
}

// Tunnels returns the tunnels to the attached child groups, ordered by group. It returns nil if this member is
// not the leader.
func (n *Node) Tunnels() []Tunnel {
	l := n.leadership.Load()
	if l == nil {
		return nil
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	var out []Tunnel
	for group, c := range l.children {
		if c.tunnel != nil {
			out = append(out, Tunnel{Group: group, Site: c.tunnel.site, Conn: c.tunnel.conn})
		}
	}

	slices.SortFunc(out, func(x, y Tunnel) int { return cmp.Compare(x.Group, y.Group) })
	return out
}

// Toward returns the tunnel that leads to a group: the one to the group itself, or else to its closest
// ancestor that is attached here. It returns false if there is no such tunnel.
func (n *Node) Toward(group string) (Tunnel, bool) {
	var found Tunnel
	for _, t := range n.Tunnels() {
		if grouppath.Within(group, t.Group) && len(t.Group) > len(found.Group) {
			found = t
		}
	}
	return found, found.Conn != nil
}

// TunnelConn is the child's end of a tunnel.
type TunnelConn struct {
	net.Conn
	// auth is the parent's identity on the connection that carries the tunnel. It may be nil.
	auth credentials.AuthInfo
}

// tunnelCredentials give a server on a TunnelConn the identity that the parent has proved on the connection
// that carries the tunnel. They encrypt nothing, because that connection already protects the data.
type tunnelCredentials struct {
	credentials.TransportCredentials
}

// TunnelCredentials returns the credentials that a server on a TunnelConn must use.
func TunnelCredentials() credentials.TransportCredentials {
	return tunnelCredentials{insecure.NewCredentials()}
}

// ServerHandshake implements credentials.TransportCredentials. conn must be a TunnelConn.
func (c tunnelCredentials) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	t, ok := conn.(*TunnelConn)
	if !ok {
		return nil, nil, fmt.Errorf("%T is not a tunnel", conn)
	}
	if t.auth == nil {
		return c.TransportCredentials.ServerHandshake(conn)
	}
	return conn, t.auth, nil
}

// Clone implements credentials.TransportCredentials.
func (c tunnelCredentials) Clone() credentials.TransportCredentials {
	return tunnelCredentials{c.TransportCredentials.Clone()}
}

// Tunnel implements the tree service. A member that is not the leader relays the stream to the leader.
func (s *service) Tunnel(stream grpc.BidiStreamingServer[treev1.TunnelRequest, treev1.TunnelResponse]) error {
	l := s.node.leadership.Load()
	if l == nil {
		return s.node.relayTunnel(stream)
	}

	serve := func(live *liveStream) error { return l.serveTunnel(live, stream) }
	return s.node.serveStream(l, stream.Context(), s.node.cfg.Timeouts.Silence, serve)
}

// serveTunnel runs the parent's end of a tunnel. It authorizes the child, creates a gRPC client that calls the
// child through the stream, and copies bytes until the tunnel ends. live has the context of stream, and ends
// the stream if the child is silent for too long.
func (l *leadership) serveTunnel(
	live *liveStream, stream grpc.BidiStreamingServer[treev1.TunnelRequest, treev1.TunnelResponse],
) error {
	req, err := stream.Recv()
	if err != nil {
		return err
	}
	hello := req.GetHello()
	if hello.GetGroup() == "" || hello.GetSite() == "" || !message.ValidText(hello.GetGroup(), hello.GetSite()) {
		return message.Errorf("malformed hello of a tunnel")
	}
	if err := l.node.authorizeChild(live.ctx, hello.GetGroup(), hello.GetSite()); err != nil {
		return err
	}

	// A tunnel may be idle forever, so mark the stream as busy, which turns off its timeout for silence. The
	// connection and the Attach stream still detect when the child is gone.
	live.busy.Store(true)

	clientEnd, streamEnd := net.Pipe()
	defer streamEnd.Close()
	conn, err := l.node.newTunnelClient(hello.GetGroup(), clientEnd)
	if err != nil {
		return fmt.Errorf("tunnel to %s: %w", hello.GetGroup(), err)
	}
	defer conn.Close()
	defer clientEnd.Close()

	// The tunnel belongs to the child's Attach stream, and ends with it.
	t := &tunnel{site: hello.GetSite(), conn: conn}
	c := l.setTunnel(hello.GetGroup(), hello.GetStream(), t)
	if c == nil {
		return status.Errorf(codes.FailedPrecondition, "site %s of %s is not attached here", hello.GetSite(),
			hello.GetGroup())
	}
	defer l.dropTunnel(c, t)
	stopAfterFunc := context.AfterFunc(c.stream.ctx, func() { streamEnd.Close() })
	defer stopAfterFunc()

	// An empty message confirms that the tunnel is open.
	if err := stream.Send(&treev1.TunnelResponse{}); err != nil {
		return err
	}
	conn.Connect()

	// errAttachAgain is no failure. It only ends the stream, and the child opens a new tunnel.
	stop := func() { live.cancel(errAttachAgain) }
	recv := func() ([]byte, error) {
		req, err := stream.Recv()
		return req.GetData(), err
	}
	send := func(data []byte) error { return stream.Send(&treev1.TunnelResponse{Data: data}) }
	return copyBothWays(live.ctx, streamEnd, stop, recv, send)
}

// newTunnelClient returns a gRPC client that calls a child group through pipe. The client gets the pipe only
// once, so it can't reconnect after the tunnel has ended.
func (n *Node) newTunnelClient(group string, pipe net.Conn) (*grpc.ClientConn, error) {
	var dialed atomic.Bool
	dial := func(context.Context, string) (net.Conn, error) {
		if dialed.Swap(true) {
			return nil, errors.New("the tunnel has ended")
		}
		return liveness.Conn(pipe), nil
	}

	// The idle timeout 0 keeps gRPC from closing the pipe while it is unused.
	opts := slices.Concat(n.cfg.TunnelOptions, callerr.Options(dial, insecure.NewCredentials()),
		[]grpc.DialOption{grpc.WithIdleTimeout(0)})
	return grpc.NewClient("passthrough:///"+group, opts...)
}

// setTunnel makes t the tunnel of an attached child, closes the child's earlier tunnel, and returns the child.
// It returns nil if no child is attached with this group, site and stream.
func (l *leadership) setTunnel(group, streamID string, t *tunnel) *child {
	l.mu.Lock()
	c := l.attachedChildLocked(group, t.site, streamID)
	if c == nil {
		l.mu.Unlock()
		return nil
	}
	earlier := c.tunnel
	c.tunnel = t
	l.mu.Unlock()

	// Close the earlier tunnel without the lock, since closing a stalled tunnel takes seconds.
	if earlier != nil {
		_ = earlier.conn.Close()
	}
	return c
}

// attachedChildLocked returns the child of a group that is attached through a site and an Attach stream, or nil
// if there is none. An older agent leaves streamID empty, which matches any stream. The caller must hold l.mu.
func (l *leadership) attachedChildLocked(group, site, streamID string) *child {
	c := l.children[group]
	if c == nil {
		return nil
	}

	// The stream may be that of a "rival": the older of two agents that both claim to lead the child group. Its
	// Attach stream stays open, to find out whether both agents are alive.
	if i := slices.IndexFunc(c.rivals, func(r *rival) bool { return r.streamID == streamID }); i >= 0 {
		c = c.rivals[i].child
	}

	isOtherStream := streamID != "" && c.streamID != streamID
	if c.site != site || isOtherStream {
		return nil
	}
	return c
}

// dropTunnel removes t from the child, unless a newer tunnel has replaced it.
func (l *leadership) dropTunnel(c *child, t *tunnel) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c.tunnel == t {
		c.tunnel = nil
	}
}

// copyBothWays copies bytes between a pipe and a stream, until either of them fails or ctx ends. recv and send
// read from and write to the stream. Before it returns, it closes the pipe and calls stop, which must end any
// blocked calls on the stream.
func copyBothWays(ctx context.Context, pipe net.Conn, stop func(), recv func() ([]byte, error),
	send func([]byte) error) error {
	stopAfterFunc := context.AfterFunc(ctx, func() { pipe.Close() })
	defer stopAfterFunc()
	// The deferred calls run from the last to the first. Closing the pipe and stop unblock the goroutine for
	// which wg waits.
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	defer pipe.Close()

	sendErr := make(chan error, 1)
	wg.Go(func() { sendErr <- copyFromPipe(pipe, send) })

	// Nothing waits for this goroutine. It ends with the stream's context at the latest.
	recvErr := make(chan error, 1)
	go func() { recvErr <- copyToPipe(pipe, recv) }()

	select {
	case err := <-sendErr:
		return err
	case err := <-recvErr:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// copyFromPipe sends the bytes that it reads from pipe, until an error occurs.
func copyFromPipe(pipe net.Conn, send func([]byte) error) error {
	// The buffer is small, because a parent has one for each child, and most calls are small.
	buf := make([]byte, maxTunnelData/4)
	for {
		n, err := pipe.Read(buf)
		if err != nil {
			return err
		}
		if err := send(slices.Clone(buf[:n])); err != nil {
			return err
		}
	}
}

// copyToPipe writes the bytes that it receives to pipe, until an error occurs.
func copyToPipe(pipe net.Conn, recv func() ([]byte, error)) error {
	for {
		data, err := recv()
		if err != nil {
			return err
		}
		if len(data) > maxTunnelData {
			return message.Errorf("%d bytes in one message of a tunnel", len(data))
		}
		if _, err := pipe.Write(data); err != nil {
			return err
		}
	}
}

// keepTunnel keeps a tunnel to the parent at addr open, so that the parent can call this member. streamID is
// the ID of attachStream. keepTunnel returns when that stream ends, or if this agent or the parent does not
// support tunnels.
func (a *attachClient) keepTunnel(attachStream *liveStream, addr, streamID string) {
	cfg := &a.leader.node.cfg
	if cfg.ServeTunnel == nil {
		return
	}

	pauses := a.leader.node.backoff(cfg.Timeouts.Backoff)
	for attachStream.ctx.Err() == nil {
		established, err := a.runTunnel(attachStream.ctx, addr, streamID)
		if attachStream.ctx.Err() != nil || status.Code(err) == codes.Unimplemented {
			return
		}

		if established {
			pauses.reset()
		}
		a.leader.node.log.Debug("the tunnel to the parent ended", "error", err)
		if !pause(attachStream.ctx, pauses.nextPause()) {
			return
		}
	}
}

// runTunnel opens one tunnel to the parent at addr, and serves the parent's calls until the tunnel ends.
// established reports whether the parent had accepted the tunnel.
func (a *attachClient) runTunnel(ctx context.Context, addr, streamID string) (established bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	conn, err := a.leader.node.cfg.DialTunnel(ctx, addr)
	if err != nil {
		return false, err
	}
	stream, err := treev1.NewTreeServiceClient(conn).Tunnel(ctx)
	if err != nil {
		return false, err
	}

	// Send the hello, and wait for the parent's confirmation. If Send returns io.EOF, Recv returns the real
	// error.
	cfg := &a.leader.node.cfg
	hello := &treev1.TunnelHello{Group: cfg.Group, Site: cfg.Site, Stream: streamID}
	err = stream.Send(&treev1.TunnelRequest{Kind: &treev1.TunnelRequest_Hello{Hello: hello}})
	if err != nil && !errors.Is(err, io.EOF) {
		return false, err
	}
	if _, err := stream.Recv(); err != nil {
		return false, err
	}

	serverEnd, streamEnd := net.Pipe()
	tunnelConn := &TunnelConn{Conn: serverEnd}
	if p, ok := peer.FromContext(stream.Context()); ok {
		tunnelConn.auth = p.AuthInfo
	}

	// cancel is deferred a second time, so that ServeTunnel is told to stop before wg waits for it.
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	defer serverEnd.Close()
	wg.Go(func() {
		defer streamEnd.Close()
		cfg.ServeTunnel(ctx, tunnelConn)
	})

	recv := func() ([]byte, error) {
		resp, err := stream.Recv()
		return resp.GetData(), err
	}
	send := func(data []byte) error {
		return stream.Send(&treev1.TunnelRequest{Kind: &treev1.TunnelRequest_Data{Data: data}})
	}
	return true, copyBothWays(ctx, streamEnd, cancel, recv, send)
}
