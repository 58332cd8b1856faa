package route

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/wait"
)

const (
	// probeTimeout is how long a former leader may take to answer a probe, which checks whether it is still
	// up.
	probeTimeout = 3 * time.Second
	// probeInterval is the time between two probes of a former leader.
	probeInterval = 2 * time.Second
)

// errLeaderLost is the cause with which a call is canceled when the leader that received it is down.
var errLeaderLost = errors.New("the root is lost")

// leaderConn is the connection to the member that was the leader when a call began.
//
// A machine that loses power closes no connection, and gRPC notices the failure only after fanoutctl has given
// up. So leaderConn fails a call with codes.Unavailable once that member is no longer the leader and does not
// respond. A change of the leader alone does not end the call, because a former leader that is up still
// answers, for example to "fanoutctl member lead".
type leaderConn struct {
	conn   grpc.ClientConnInterface
	router *Router
	site   string // the name of the member that conn leads to
}

// Invoke implements grpc.ClientConnInterface.
func (c leaderConn) Invoke(ctx context.Context, method string, req, reply any, opts ...grpc.CallOption) error {
	ctx, stop := c.cancelOnLeaderLoss(ctx)
	defer stop()

	err := c.conn.Invoke(ctx, method, req, reply, opts...)
	return c.explainError(ctx, err)
}

// NewStream implements grpc.ClientConnInterface.
func (c leaderConn) NewStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	ctx, stop := c.cancelOnLeaderLoss(ctx)
	stream, err := c.conn.NewStream(ctx, desc, method, opts...)
	if err != nil {
		stop()
		return nil, c.explainError(ctx, err)
	}

	return &leaderStream{
		ClientStream: stream,
		leader:       c,
		ctx:          ctx,
		stop:         stop,
		hasOneAnswer: !desc.ServerStreams,
	}, nil
}

// cancelOnLeaderLoss returns a context that is canceled with errLeaderLost once the member is no longer the
// leader and fails a probe. The caller must call stop when the call has ended.
func (c leaderConn) cancelOnLeaderLoss(ctx context.Context) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		// awaitOtherLeader blocks while the member leads. Afterwards it returns true at once, so the loop keeps
		// probing the former leader until the call ends.
		for c.router.awaitOtherLeader(ctx, c.site) {
			if !c.isResponsive(ctx) {
				cancel(errLeaderLost)
				return
			}
			if !wait.Sleep(ctx, probeInterval) {
				return
			}
		}
	}()

	return ctx, func() { cancel(nil) }
}

// isResponsive probes the member, and reports whether the probe ends within probeTimeout. The error of the
// probe does not matter, because a broken connection also ends the call itself.
func (c leaderConn) isResponsive(ctx context.Context) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	timeout := time.AfterFunc(probeTimeout, cancel)
	_, _ = adminv1.NewAdminServiceClient(c.conn).Version(ctx, &adminv1.VersionRequest{})
	endedInTime := timeout.Stop() // Stop returns false if the timer has fired.
	return endedInTime
}

// explainError replaces the error of a call that cancelOnLeaderLoss has canceled with a message for the user.
// It returns any other error unchanged.
func (c leaderConn) explainError(ctx context.Context, err error) error {
	if status.Code(err) != codes.Canceled || !errors.Is(context.Cause(ctx), errLeaderLost) {
		return err
	}
	return status.Errorf(codes.Unavailable, "%s was the root of group %s, and does not respond; try again, "+
		"but if the command changes something, check first whether it has", c.site, c.router.Config.Group)
}

// leaderStream is a stream on a leaderConn. It stops monitoring the leader when the stream has ended.
type leaderStream struct {
	grpc.ClientStream
	leader leaderConn
	// ctx and stop are the results of cancelOnLeaderLoss.
	ctx  context.Context
	stop func()
	// hasOneAnswer is set if the call ends with its first answer.
	hasOneAnswer bool
}

// RecvMsg implements grpc.ClientStream.
func (s *leaderStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if err != nil || s.hasOneAnswer {
		s.stop()
	}
	return s.leader.explainError(s.ctx, err)
}
