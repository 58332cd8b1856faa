package tree

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// A child may be able to reach only some members of its parent group, such as the members behind a forwarded
// port, or the member that a load balancer chooses. If that member is not the leader, it authorizes the child
// and relays the child's calls to the leader. The leader trusts the relaying member, because any member could
// be the leader itself.

// These are the keys of the gRPC metadata of a relayed call.
const (
	relayKey     = "fanout-relay"          // the site that relays the call
	relayFromKey = "fanout-relay-from-bin" // the host from which the child connects
)

// relayingSite returns the site that has relayed a call, or "" if the call was not relayed.
func relayingSite(ctx context.Context) string {
	if sites := metadata.ValueFromIncomingContext(ctx, relayKey); len(sites) > 0 {
		return sites[0]
	}
	return ""
}

// callerHost returns the host from which the original caller connects, also for a relayed call. It returns ""
// if the host is not known.
func callerHost(ctx context.Context) string {
	if from := metadata.ValueFromIncomingContext(ctx, relayFromKey); len(from) > 0 && message.ValidText(from[0]) {
		return from[0]
	}

	p, ok := peer.FromContext(ctx)
	if !ok || p.Addr == nil {
		return ""
	}
	host, _, _ := net.SplitHostPort(p.Addr.String())
	return host
}

// authorizeChild returns an error unless the caller is the given site of a child group, or a member of this
// group that relays the call.
func (n *Node) authorizeChild(ctx context.Context, group, site string) error {
	if relay := relayingSite(ctx); relay != "" {
		return n.authorizeMember(ctx, n.cfg.Group, relay)
	}
	if err := n.cfg.AuthorizePeer(ctx, group, site); err != nil {
		return refused("%v", err)
	}
	return nil
}

// dialFunc is the type of Config.Dial.
type dialFunc = func(ctx context.Context, addr string) (grpc.ClientConnInterface, error)

// relayToLeader prepares to relay a child's call to the leader. It authorizes the child, and returns the
// context and the client with which to make the call. It returns ErrNotRoot if this member knows no leader to
// relay to, or if the call was already relayed once.
func (n *Node) relayToLeader(ctx context.Context, dial dialFunc, group, site string) (
	context.Context, treev1.TreeServiceClient, error,
) {
	if err := n.authorizeChild(ctx, group, site); err != nil {
		return nil, nil, err
	}

	// A call is relayed only once, so that it can't go round in circles.
	addr := n.otherLeaderAddr()
	if addr == "" || relayingSite(ctx) != "" {
		return nil, nil, ErrNotRoot
	}
	conn, err := dial(ctx, addr)
	if err != nil {
		return nil, nil, err
	}

	ctx = metadata.AppendToOutgoingContext(ctx, relayKey, n.cfg.Site, relayFromKey, callerHost(ctx))
	return ctx, treev1.NewTreeServiceClient(conn), nil
}

// otherLeaderAddr returns the fabric address of the leader, for a child that has reached this member. It
// returns "" if the address is not known, or if raft has elected this member. A standby, a member at another
// place that never votes, always returns "", because it must not lead children to the leader.
func (n *Node) otherLeaderAddr() string {
	if site, _ := n.leaderSite(); site == n.cfg.Site || n.cfg.Standby {
		return ""
	}
	return n.leaderAddr()
}

// relayAttach serves a child's Attach stream, on which the child receives the catalog, at a member that is not
// the leader. It redirects the child to the leader, or relays the stream if the child asks for that.
func (n *Node) relayAttach(child attachServerStream) error {
	return relayStream(n, child, func(ctx context.Context, first *treev1.AttachRequest) (attachClientStream, error) {
		hello := first.GetHello()
		leaderAddr := n.otherLeaderAddr()
		if !hello.GetRelay() || leaderAddr == "" {
			redirect := &treev1.Redirect{Group: n.cfg.Group, FabricAddress: leaderAddr}
			// The nil stream tells relayStream that the child has its answer, and that nothing is relayed.
			return nil, child.Send(&treev1.AttachResponse{Kind: &treev1.AttachResponse_Redirect{Redirect: redirect}})
		}

		ctx, client, err := n.relayToLeader(ctx, n.cfg.Dial, hello.GetGroup(), hello.GetSite())
		if err != nil {
			return nil, err
		}
		return client.Attach(ctx)
	})
}

// relayTunnel relays a child's Tunnel stream, through which the parent sends requests to the child, at a
// member that is not the leader.
func (n *Node) relayTunnel(child grpc.BidiStreamingServer[treev1.TunnelRequest, treev1.TunnelResponse]) error {
	return relayStream(n, child, func(ctx context.Context, first *treev1.TunnelRequest) (
		grpc.BidiStreamingClient[treev1.TunnelRequest, treev1.TunnelResponse], error,
	) {
		hello := first.GetHello()
		ctx, client, err := n.relayToLeader(ctx, n.cfg.DialTunnel, hello.GetGroup(), hello.GetSite())
		if err != nil {
			return nil, err
		}
		return client.Tunnel(ctx)
	})
}

// openFunc opens the stream to the leader, given the first message of a child. It returns a nil stream if it
// fails, or if it has answered the child itself.
type openFunc[Req, Res any] func(ctx context.Context, first *Req) (grpc.BidiStreamingClient[Req, Res], error)

// relayStream copies messages between a child and the leader. It returns when one of them ends its stream,
// when the leader changes, or when this node stops.
func relayStream[Req, Res any](n *Node, child grpc.BidiStreamingServer[Req, Res], open openFunc[Req, Res]) error {
	ctx, cancel := context.WithCancelCause(child.Context())
	defer cancel(nil)
	helloTimer := time.AfterFunc(n.cfg.Timeouts.Silence, func() {
		cancel(fmt.Errorf("%w: no hello", errSilent))
	})
	defer helloTimer.Stop()

	changed, stop := n.rosterChanged.Watch()
	defer stop()
	leaderSite, _ := n.leaderSite()

	// Copy in the background, so that the loop below can end the relay at any time. Nothing waits for these
	// goroutines, because a blocked Send or Recv of the child's stream ends only after the handler has returned.
	result := make(chan error, 1)
	go func() {
		first, err := child.Recv()
		helloTimer.Stop()
		if err != nil {
			result <- err
			return
		}
		result <- openAndCopy(ctx, cancel, child, first, open)
	}()

	for {
		select {
		case err := <-result:
			if errors.Is(err, io.EOF) { // the stream has ended normally
				return nil
			}
			return toStatus(err)
		case <-changed:
			// A leader that hangs does not end its streams, so end this one when there is another leader or
			// none.
			if currentLeader, _ := n.leaderSite(); currentLeader != leaderSite {
				return toStatus(ErrNotRoot)
			}
		case <-ctx.Done():
			return toStatus(context.Cause(ctx))
		case <-n.stopped:
			return toStatus(ErrStopped)
		}
	}
}

// openAndCopy opens the stream to the leader, and copies messages in both directions until a stream ends.
func openAndCopy[Req, Res any](
	ctx context.Context, cancel context.CancelCauseFunc,
	child grpc.BidiStreamingServer[Req, Res], first *Req, open openFunc[Req, Res],
) error {
	leader, err := open(ctx, first)
	if leader == nil {
		return err // nil if open has answered the child itself
	}
	go copyRequests(leader, child, first, cancel)
	return copyResponses(child, leader)
}

// copyRequests sends first and then all further messages of the child to the leader. It calls cancel when the
// child's stream ends.
func copyRequests[Req, Res any](
	leader grpc.BidiStreamingClient[Req, Res], child grpc.BidiStreamingServer[Req, Res],
	first *Req, cancel context.CancelCauseFunc,
) {
	req := first
	for {
		if err := leader.Send(req); err != nil {
			return // leader.Recv returns the reason to copyResponses
		}

		var err error
		req, err = child.Recv()
		if err != nil {
			cancel(err)
			return
		}
	}
}

// copyResponses sends the messages of the leader to the child, and returns the error that ends either stream.
func copyResponses[Req, Res any](
	child grpc.BidiStreamingServer[Req, Res], leader grpc.BidiStreamingClient[Req, Res],
) error {
	for {
		res, err := leader.Recv()
		if err != nil {
			return err
		}
		if err := child.Send(res); err != nil {
			return err
		}
	}
}
