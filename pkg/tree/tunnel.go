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

// maxTunnelData is the maximum size of the data in one message.
const maxTunnelData = 64 << 10

// Tunnel is a connection to the root of a child group. It exists while the child is attached.
type Tunnel struct {
	// Group and Site of the child's root.
	Group, Site string
	Conn        grpc.ClientConnInterface
}

// tunnel is the root's end of a tunnel.
type tunnel struct {
	site string
	cc   *grpc.ClientConn
}

// Tunnels returns the tunnels to the attached groups, ordered by group; none at members that are not the
// root.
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
			out = append(out, Tunnel{Group: group, Site: c.tunnel.site, Conn: c.tunnel.cc})
		}
	}
	slices.SortFunc(out, func(x, y Tunnel) int { return cmp.Compare(x.Group, y.Group) })
	return out
}

// Toward returns the tunnel that leads to a group: to the group itself, or to one above it.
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
	auth credentials.AuthInfo
}

// tunnelCredentials tell a server on a TunnelConn the parent's identity, as proved on the connection that
// carries the tunnel. That connection also protects the data.
type tunnelCredentials struct {
	credentials.TransportCredentials
}

// TunnelCredentials returns the credentials that a server on a TunnelConn must use.
func TunnelCredentials() credentials.TransportCredentials {
	return tunnelCredentials{insecure.NewCredentials()}
}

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

func (c tunnelCredentials) Clone() credentials.TransportCredentials {
	return tunnelCredentials{c.TransportCredentials.Clone()}
}

// Tunnel implements the tree service.
func (s *service) Tunnel(stream grpc.BidiStreamingServer[treev1.TunnelRequest, treev1.TunnelResponse]) error {
	l := s.n.leadership.Load()
	if l == nil {
		return s.n.relayTunnel(stream)
	}
	return s.n.serveStream(l, stream.Context(), s.n.cfg.Timeouts.Silence,
		func(h *liveStream) error { return l.serveTunnel(h, stream) })
}

func (l *leadership) serveTunnel(h *liveStream, stream grpc.BidiStreamingServer[treev1.TunnelRequest,
	treev1.TunnelResponse]) error {
	req, err := stream.Recv()
	if err != nil {
		return err
	}
	hello := req.GetHello()
	if hello.GetGroup() == "" || hello.GetSite() == "" || !message.ValidText(hello.GetGroup(), hello.GetSite()) {
		return message.Errorf("malformed hello of a tunnel")
	}
	if err := l.node.authorizeChild(h.ctx, hello.GetGroup(), hello.GetSite()); err != nil {
		return err
	}
	h.busy.Store(true) // a tunnel may be idle forever; the connection and Attach detect when the child is gone
	near, far := net.Pipe()
	defer far.Close()
	var used atomic.Bool
	dial := func(context.Context, string) (net.Conn, error) {
		if used.Swap(true) {
			return nil, errors.New("the tunnel has ended")
		}
		return liveness.Conn(near), nil
	}
	opts := slices.Concat(l.node.cfg.TunnelOptions, callerr.Options(dial, insecure.NewCredentials()),
		[]grpc.DialOption{grpc.WithIdleTimeout(0)})
	cc, err := grpc.NewClient("passthrough:///"+hello.GetGroup(), opts...)
	if err != nil {
		return fmt.Errorf("tunnel to %s: %w", hello.GetGroup(), err)
	}
	defer cc.Close()
	defer near.Close()
	t := &tunnel{site: hello.GetSite(), cc: cc}
	c := l.setTunnel(hello.GetGroup(), hello.GetStream(), t)
	if c == nil {
		return status.Errorf(codes.FailedPrecondition, "site %s of %s is not attached here", hello.GetSite(),
			hello.GetGroup())
	}
	defer l.dropTunnel(c, t)
	defer context.AfterFunc(c.stream.ctx, func() { far.Close() })()
	if err := stream.Send(&treev1.TunnelResponse{}); err != nil {
		return err
	}
	cc.Connect()
	return carry(h.ctx, far, func() { h.cancel(errAgain) }, func() ([]byte, error) {
		req, err := stream.Recv()
		return req.GetData(), err
	}, func(data []byte) error { return stream.Send(&treev1.TunnelResponse{Data: data}) })
}

// setTunnel stores a tunnel in place of an earlier one. It returns nil if the group is not attached, or through
// another site or stream.
func (l *leadership) setTunnel(group, stream string, t *tunnel) *child {
	var earlier *tunnel
	defer func() { // after the unlock, since closing waits for seconds if the tunnel is stalled
		if earlier != nil {
			_ = earlier.cc.Close()
		}
	}()
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.children[group]
	if c == nil {
		return nil
	}
	if i := slices.IndexFunc(c.rivals, func(r *rival) bool { return r.streamID == stream }); i >= 0 {
		c = c.rivals[i].child
	}
	if c.site != t.site || stream != "" && c.streamID != stream {
		return nil
	}
	earlier = c.tunnel
	c.tunnel = t
	return c
}

func (l *leadership) dropTunnel(c *child, t *tunnel) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c.tunnel == t {
		c.tunnel = nil
	}
}

// carry copies bytes between a pipe and a stream until one of them or ctx ends. It closes the pipe and calls
// stop, which must end blocked calls on the stream.
func carry(ctx context.Context, pipe net.Conn, stop func(), recv func() ([]byte, error),
	send func([]byte) error) error {
	defer context.AfterFunc(ctx, func() { pipe.Close() })()
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	defer pipe.Close()
	up := make(chan error, 1)
	wg.Go(func() {
		buf := make([]byte, maxTunnelData/4) // a parent has one for each child, and most calls are small
		for {
			n, err := pipe.Read(buf)
			if err == nil {
				err = send(slices.Clone(buf[:n]))
			}
			if err != nil {
				up <- err
				return
			}
		}
	})
	down := make(chan error, 1)
	go func() { // ends with the stream's context, at the latest
		for {
			data, err := recv()
			if err == nil && len(data) > maxTunnelData {
				err = message.Errorf("%d bytes in one message of a tunnel", len(data))
			}
			if err == nil {
				_, err = pipe.Write(data)
			}
			if err != nil {
				down <- err
				return
			}
		}
	}()
	select {
	case err := <-up:
		return err
	case err := <-down:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// keepTunnel keeps a tunnel open while the group is attached, through which the parent can call this member.
// attached is the ID of that stream. It stops if the parent doesn't support tunnels.
func (a *attachClient) keepTunnel(h *liveStream, addr, attached string) {
	cfg := &a.l.node.cfg
	if cfg.ServeTunnel == nil {
		return
	}
	pauses := a.l.node.backoff(cfg.Timeouts.Backoff)
	for h.ctx.Err() == nil {
		stood, err := a.tunnel(h.ctx, addr, attached)
		if h.ctx.Err() != nil || status.Code(err) == codes.Unimplemented {
			return
		}
		if stood {
			pauses.reset()
		}
		a.l.node.log.Debug("the tunnel to the parent ended", "error", err)
		if !pause(h.ctx, pauses.step()) {
			return
		}
	}
}

func (a *attachClient) tunnel(ctx context.Context, addr, attached string) (stood bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	conn, err := a.l.node.cfg.DialTunnel(ctx, addr)
	if err != nil {
		return false, err
	}
	stream, err := treev1.NewTreeServiceClient(conn).Tunnel(ctx)
	if err != nil {
		return false, err
	}
	cfg := &a.l.node.cfg
	hello := &treev1.TunnelHello{Group: cfg.Group, Site: cfg.Site, Stream: attached}
	if err := stream.Send(&treev1.TunnelRequest{Kind: &treev1.TunnelRequest_Hello{Hello: hello}}); err != nil &&
		!errors.Is(err, io.EOF) {
		return false, err
	}
	if _, err := stream.Recv(); err != nil {
		return false, err
	}
	near, far := net.Pipe()
	c := &TunnelConn{Conn: near}
	if p, ok := peer.FromContext(stream.Context()); ok {
		c.auth = p.AuthInfo
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	defer near.Close()
	wg.Go(func() {
		defer far.Close()
		cfg.ServeTunnel(ctx, c)
	})
	return true, carry(ctx, far, cancel, func() ([]byte, error) {
		resp, err := stream.Recv()
		return resp.GetData(), err
	}, func(data []byte) error {
		return stream.Send(&treev1.TunnelRequest{Kind: &treev1.TunnelRequest_Data{Data: data}})
	})
}
