package route

import (
	"context"
	"errors"
	"io"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Three functions have the group's leader answer a call:
//
//   - AtLeader is for a call with one answer.
//   - StreamAtLeader is for a call with a stream of answers.
//   - WatchAtLeader is for a status, which this member answers itself while the group has no leader. A watch is a
//     call that keeps sending the status until the client ends it.
//
// They find the leader in the roster, which is this member's view of who has which role in the group. "Root", in
// the roster and in error texts, means the leader.

const (
	// WatchInterval is the shortest time between two answers of a watch.
	WatchInterval = 250 * time.Millisecond
	// RefreshInterval is the longest time between two answers of a watch that queries the sites directly.
	RefreshInterval = 5 * time.Second
	// leaderReadyTimeout bounds how long a call waits for a newly elected leader that is still applying the
	// committed log. It also bounds the wait for a connection to the leader, and for Sync.
	leaderReadyTimeout = 5 * time.Second
	// electionTimeout bounds how long a call waits for an election. All calls wait while this member still
	// treats a failed leader as the leader. Once no leader is known, only changes of the catalog wait, and
	// queries are answered from this member's own state.
	electionTimeout = 10 * time.Second
	// leaderTimeout bounds how long a call waits for a leader if Call.waitsForLeader is set.
	leaderTimeout = 20 * time.Second
)

// leaderNotFoundError means that the leader was not found. The call was therefore not sent, and had no effect.
type leaderNotFoundError struct{ error }

func (e leaderNotFoundError) Unwrap() error { return e.error }

// GRPCStatus returns the status that the gRPC client receives for the error.
func (e leaderNotFoundError) GRPCStatus() *status.Status {
	if st, ok := status.FromError(e.error); ok {
		return st
	}
	return status.FromContextError(e.error)
}

// IsNoLeader reports whether a call failed because the leader was not found.
func IsNoLeader(err error) bool { return errors.As(err, new(leaderNotFoundError)) }

// AtLeader has the group's leader answer a call. If this member is the leader, it runs handleLocally.
// Otherwise it forwards req with the method call, in the name of the user actor. kind determines whether the
// call waits for a leader, and whether it is retried.
func AtLeader[Req, Res any](
	ctx context.Context, r *Router, actor string, kind Call, req *Req, call Method[Req, Res],
	handleLocally func(context.Context) (*Res, error),
) (*Res, error) {
	if kind.waitsForLeader {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, leaderTimeout)
		defer cancel()
	}

	attempt := func() (res *Res, sentToLeader bool, err error) {
		leader, err := r.Leader(ctx, kind)
		if err != nil {
			return nil, false, err
		}
		if leader == nil { // This member is the leader.
			res, err = handleLocally(ctx)
			return res, false, err
		}
		res, err = call(leader, peers.OnBehalf(ctx, actor), req)
		return res, true, err
	}

	began := time.Now()
	for {
		res, sentToLeader, err := attempt()
		if !kind.awaitRetry(ctx, began, sentToLeader, err) {
			return res, err
		}
	}
}

// StreamAtLeader is AtLeader for calls with a stream of answers. A call is never retried after its first
// answer.
func StreamAtLeader[Req, Res any](
	r *Router, actor string, kind Call, req *Req, stream grpc.ServerStreamingServer[Res],
	call StreamMethod[Req, Res], handleLocally func() error,
) error {
	ctx := stream.Context()
	began := time.Now()
	for {
		leader, err := r.Leader(ctx, kind)
		if err != nil {
			return err
		}
		if leader == nil { // This member is the leader.
			return handleLocally()
		}

		answered := false
		upstream, err := call(leader, peers.OnBehalf(ctx, actor), req)
		err = Relay(upstream, err, func(m *Res) error {
			answered = true
			return stream.Send(m)
		})
		if answered || !kind.awaitRetry(ctx, began, true /* sentToLeader */, err) {
			return err
		}
	}
}

// errLeaderChanged ends a stream of answers because the group has gained, lost or changed its leader.
// WatchAtLeader then decides again which member answers.
var errLeaderChanged = errors.New("the root changed")

// WatchAtLeader is StreamAtLeader for a call that returns a status. The member that answers calls sendStatus
// once or, if watch is set, again whenever something changes.
//
// While the group has no leader, this member answers from its own state, and passes to sendStatus the reason
// why there is no leader. Otherwise noLeaderReason is empty.
func WatchAtLeader[Req, Res any](
	r *Router, actor string, kind Call, req *Req, watch bool, stream grpc.ServerStreamingServer[Res],
	call StreamMethod[Req, Res], sendStatus func(noLeaderReason string) error,
) error {
	ctx := stream.Context()
	local := localStatus{router: r, watch: watch, refreshInterval: kind.refreshInterval, send: sendStatus}
	began := time.Now()

	askLeader := func() (shouldRetry bool, err error) {
		leader, err := r.Leader(ctx, kind)
		if err != nil {
			return false, err
		}
		if leader == nil { // This member is the leader.
			return false, local.answerAsLeader(ctx)
		}
		answered, err := relayStatus(r, leader, actor, req, stream, call)
		return !answered && kind.awaitRetry(ctx, began, true /* sentToLeader */, err), err
	}

	// Each round decides again which member answers.
	for {
		shouldRetry, err := askLeader()
		if shouldRetry {
			continue
		}
		if IsNoLeader(err) && r.WhyNoLeader() != "" {
			err = local.answerWithoutLeader(ctx)
		}
		if !errors.Is(err, errLeaderChanged) {
			return err
		}
	}
}

// localStatus answers a call of WatchAtLeader from this member's own state.
type localStatus struct {
	router          *Router
	watch           bool
	refreshInterval time.Duration
	send            func(noLeaderReason string) error
}

// answerAsLeader sends the status. It returns errLeaderChanged once this member no longer leads.
func (s localStatus) answerAsLeader(ctx context.Context) error {
	return s.router.Repeat(ctx, s.watch, s.refreshInterval, func() error {
		if s.router.WhyNoLeader() != "" || !s.router.Node.IsRoot() {
			return errLeaderChanged
		}
		return s.send("" /* noLeaderReason */)
	})
}

// answerWithoutLeader sends the status. It returns errLeaderChanged once the group has a leader again.
func (s localStatus) answerWithoutLeader(ctx context.Context) error {
	return s.router.Repeat(ctx, s.watch, s.refreshInterval, func() error {
		noLeaderReason := s.router.WhyNoLeader()
		if noLeaderReason == "" {
			return errLeaderChanged
		}

		err := s.send(noLeaderReason)
		if status.Code(err) == codes.NotFound {
			// The object may exist although this member does not know it.
			return status.Error(codes.Unavailable, status.Convert(err).Message())
		}
		return err
	})
}

// relayStatus forwards a call to the leader and relays its answers. answered reports whether at least one
// answer arrived.
//
// It returns errLeaderChanged if the leader changes before its first answer. A request for a status changes
// nothing, so it can be abandoned without checking whether the former leader is down.
func relayStatus[Req, Res any](
	r *Router, leader adminv1.AdminServiceClient, actor string, req *Req, stream grpc.ServerStreamingServer[Res],
	call StreamMethod[Req, Res],
) (answered bool, _ error) {
	ctx, cancel := context.WithCancelCause(stream.Context())
	defer cancel(nil)

	// Until the first answer arrives, a change of the leader cancels the call.
	leaderWatchCtx, stopLeaderWatch := context.WithCancel(ctx)
	defer stopLeaderWatch()
	go func() {
		if r.awaitOtherLeader(leaderWatchCtx, r.Node.Roster().Root) {
			cancel(errLeaderChanged)
		}
	}()

	upstream, err := call(leader, peers.OnBehalf(ctx, actor), req)
	err = Relay(upstream, err, func(m *Res) error {
		stopLeaderWatch()
		answered = true
		return stream.Send(m)
	})

	if err != nil && !answered && errors.Is(context.Cause(ctx), errLeaderChanged) {
		return false, errLeaderChanged
	}
	return answered, err
}

// awaitOtherLeader waits until site is no longer the group's leader, whether or not another member has taken
// over. hasChanged is false if ctx ends first. If site is empty, it does not wait.
func (r *Router) awaitOtherLeader(ctx context.Context, site string) (hasChanged bool) {
	changed, stop := r.Node.WatchRoster()
	defer stop()

	for site != "" && r.Node.Roster().Root == site {
		select {
		case <-ctx.Done():
			return false
		case <-changed:
		}
	}
	return ctx.Err() == nil
}

// Relay passes each answer of upstream to send, until the stream ends or fails. err is the error of opening
// upstream. If err is not nil, Relay only returns it.
func Relay[T any](upstream grpc.ServerStreamingClient[T], err error, send func(*T) error) error {
	if err != nil {
		return err
	}

	for {
		m, err := upstream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := send(m); err != nil {
			return err
		}
	}
}

// RelayUp forwards the requests of the incoming stream to the outgoing stream, and then sends the single
// answer back. err is the error of opening the outgoing stream.
func RelayUp[Req, Res any](
	incoming grpc.ClientStreamingServer[Req, Res], outgoing grpc.ClientStreamingClient[Req, Res], err error,
) error {
	if err == nil {
		err = forwardRequests(incoming, outgoing)
	}

	// io.EOF from Recv marks the end of the requests. io.EOF from Send means that the other side has ended the
	// call, and CloseAndRecv then returns the actual error.
	if !errors.Is(err, io.EOF) {
		return err
	}

	res, err := outgoing.CloseAndRecv()
	if err != nil {
		return err
	}
	return incoming.SendAndClose(res)
}

// forwardRequests copies requests from incoming to outgoing, and returns the first error of Recv or Send.
func forwardRequests[Req, Res any](
	incoming grpc.ClientStreamingServer[Req, Res], outgoing grpc.ClientStreamingClient[Req, Res],
) error {
	for {
		m, err := incoming.Recv()
		if err != nil {
			return err
		}
		if err := outgoing.Send(m); err != nil {
			return err
		}
	}
}

// Leader returns a client of the group's leader, or nil if this member is the leader. If this member is the
// leader and kind.syncsFirst is set, Leader first waits for a current catalog. Every error that Leader returns
// satisfies IsNoLeader.
func (r *Router) Leader(ctx context.Context, kind Call) (adminv1.AdminServiceClient, error) {
	began := time.Now()
	for {
		site, conn, err := r.dialLeader(ctx)
		if err != nil {
			return nil, leaderNotFoundError{err}
		}

		if isLeader := conn == nil; isLeader {
			if !kind.syncsFirst {
				return nil, nil
			}
			if err := r.Sync(ctx); err != nil {
				return nil, leaderNotFoundError{err}
			}
			if r.Node.IsRoot() {
				return nil, nil
			}
			continue // This member has lost the leadership during the sync.
		}

		isForwarded := peers.Forwarded(ctx)
		if isForwarded && kind.forwardsOnce {
			// Another member took this one for the leader, and the call must not be forwarded again.
			return nil, leaderNotFoundError{status.Errorf(codes.Unavailable, "the root of group %s has just changed",
				r.Config.Group)}
		}
		// A forwarded call does not wait, since the member that forwarded it looks for the next leader itself.
		if isForwarded || awaitConnected(ctx, conn) {
			return adminv1.NewAdminServiceClient(leaderConn{conn: conn, router: r, site: site}), nil
		}

		// The leader may have failed just now, so wait for the election of the next one.
		if time.Since(began) >= electionTimeout || !wait.Sleep(ctx, WatchInterval) {
			// Report that there is no leader, although the roster still names one. A standby holds no
			// election, so its roster keeps a lost leader for a while.
			return nil, leaderNotFoundError{r.noLeaderError()}
		}
	}
}

// awaitConnected reports whether a connection is ready. If the connection is still being established, it waits
// for up to leaderReadyTimeout.
func awaitConnected(ctx context.Context, conn grpc.ClientConnInterface) (isReady bool) {
	clientConn, ok := conn.(*grpc.ClientConn)
	if !ok {
		return true
	}

	ctx, cancel := context.WithTimeout(ctx, leaderReadyTimeout)
	defer cancel()

	for {
		switch state := clientConn.GetState(); state {
		case connectivity.Ready:
			return true
		case connectivity.TransientFailure, connectivity.Shutdown:
			return false
		default:
			clientConn.Connect()
			if !clientConn.WaitForStateChange(ctx, state) {
				return false
			}
		}
	}
}

// dialLeader returns the name of the current leader and a connection to it. The connection is nil if this
// member is the leader.
func (r *Router) dialLeader(ctx context.Context) (site string, conn grpc.ClientConnInterface, err error) {
	roster, err := r.electedRoster(ctx)
	switch {
	case err != nil:
		return "", nil, err
	case roster.IsRoot:
		return roster.Root, nil, nil
	case r.Node.Removed():
		return "", nil, status.Error(codes.FailedPrecondition, r.Node.RemovedReason())
	case roster.RootAddr == "": // no leader is known
		return "", nil, r.noLeaderError()
	}

	conn, err = r.dial(ctx, roster.RootAddr)
	return roster.Root, conn, err
}

func (r *Router) noLeaderError() error {
	return status.Errorf(codes.Unavailable,
		"group %s has no root now; it is being elected, or a majority of its members is down", r.Config.Group)
}

// electedRoster returns the group's roster, which names the leader. If this member was elected but does not
// act as the leader yet, electedRoster waits until it does. Otherwise the member would forward calls to
// itself.
func (r *Router) electedRoster(ctx context.Context) (tree.Roster, error) {
	changed, stop := r.Node.WatchRoster()
	defer stop()
	timeout := time.NewTimer(leaderReadyTimeout)
	defer timeout.Stop()

	for {
		roster := r.Node.Roster()
		isElectedButNotReady := roster.Root == r.Config.Site && !roster.IsRoot
		if !isElectedButNotReady {
			return roster, nil
		}

		select {
		case <-ctx.Done():
			return roster, ctx.Err()
		case <-timeout.C:
			return roster, status.Errorf(codes.Unavailable, "%s was elected root of group %s, but is not ready yet",
				r.Config.Site, r.Config.Group)
		case <-changed:
		}
	}
}

// Sync waits until this member's catalog contains every change that was acknowledged before the call.
func (r *Router) Sync(ctx context.Context) error {
	syncCtx, cancel := context.WithTimeout(ctx, leaderReadyTimeout)
	defer cancel()

	err := r.Node.Sync(syncCtx)
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return ctx.Err()
	case r.Node.Removed():
		return status.Error(codes.FailedPrecondition, r.Node.RemovedReason())
	case errors.Is(err, tree.ErrNoRoot):
		return r.noLeaderError()
	}
	return status.Errorf(codes.Unavailable, "the current catalog of group %s is not known here: %s",
		r.Config.Group, wording.Error(err))
}

// Repeat calls send once. If watch is set, it calls send again after each change of the sites' health, the
// catalog or the roster, until send fails or ctx ends. A watch also calls send every refreshInterval, unless
// that is 0.
func (r *Router) Repeat(ctx context.Context, watch bool, refreshInterval time.Duration, send func() error) error {
	var tick <-chan time.Time
	if watch && refreshInterval > 0 {
		ticker := time.NewTicker(refreshInterval)
		defer ticker.Stop()
		tick = ticker.C
	}

	healthChanged, stopHealth := r.Node.WatchHealth()
	defer stopHealth()
	catalogChanged, stopCatalog := r.Node.Watch()
	defer stopCatalog()
	rosterChanged, stopRoster := r.Node.WatchRoster()
	defer stopRoster()

	for {
		if err := send(); err != nil || !watch {
			return err
		}

		if !wait.Sleep(ctx, WatchInterval) {
			return ctx.Err()
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-healthChanged:
		case <-catalogChanged:
		case <-rosterChanged:
		case <-tick:
		}
	}
}
