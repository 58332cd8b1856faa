package agent

import (
	"context"
	"math"

	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/transfer"
	"github.com/fanout-io/fanout/pkg/tree"
)

// A group connects to its parent, and not the other way around. To call a group below it, an agent uses a
// tunnel, which is a gRPC connection inside the connection that the lower group has opened.

// tunnelOptions returns the dial options for connections through a tunnel. They turn off the keepalive,
// because the connection that carries the tunnel has its own.
func (a *Agent) tunnelOptions() []grpc.DialOption {
	counter := a.Counts.Links.Through(a.Config.Group, func() string { return peers.LinkChild })
	return append(transfer.DialOptions(),
		grpc.WithStatsHandler(counter),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: math.MaxInt64}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(tree.MaxMessage)),
	)
}

// serveTunnel serves the calls that the group above makes through a tunnel, until the tunnel closes or ctx
// ends.
func (a *Agent) serveTunnel(ctx context.Context, conn *tree.TunnelConn) {
	opts := append(transfer.ServerOptions(), a.newGuard(guard.Tunnel).Options()...)
	counter := a.Counts.Links.Through(a.Config.Group, func() string { return peers.LinkParent })
	opts = append(opts,
		grpc.StatsHandler(counter),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: math.MaxInt64}),
		grpc.MaxRecvMsgSize(tree.MaxMessage),
		grpc.Creds(tree.TunnelCredentials()),
	)

	server := grpc.NewServer(opts...)
	transferv1.RegisterTransferServiceServer(server, a.transfer)
	adminv1.RegisterAdminServiceServer(server, a.tunnelAdmin)

	stop := context.AfterFunc(ctx, server.Stop)
	defer stop()
	if err := server.Serve(peers.OneConn(conn)); err != nil && ctx.Err() == nil {
		a.Logger.Debug("serving the tunnel ended", "error", err)
	}
}
