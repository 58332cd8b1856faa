package integration

import (
	"context"
	"path/filepath"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// admin returns a client for the AdminService on the agent's socket.
func (s *site) admin() adminv1.AdminServiceClient {
	s.t.Helper()
	conn, err := grpc.NewClient("unix:"+filepath.Join(filepath.Dir(s.dir), "s"), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithConnectParams(grpc.ConnectParams{MinConnectTimeout: waitLimit, Backoff: backoff.Config{ // for agents that restart
			BaseDelay: 50 * time.Millisecond, Multiplier: 1.6, MaxDelay: time.Second}}))
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { _ = conn.Close() })
	return adminv1.NewAdminServiceClient(conn)
}

// rollout returns one rollout; nil: it can't be read now.
func rollout(ctx context.Context, c adminv1.AdminServiceClient, id string) (*catalogv1.Rollout, []*adminv1.RolloutSite) {
	stream, err := c.Rollouts(ctx, &adminv1.RolloutsRequest{Id: id})
	if err != nil {
		return nil, nil
	}
	m, err := stream.Recv()
	if err != nil || len(m.GetRollouts()) != 1 {
		return nil, nil
	}
	return m.GetRollouts()[0], m.GetSites()
}
