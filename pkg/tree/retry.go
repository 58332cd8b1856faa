package tree

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/wait"
)

// pause waits for the duration d. It returns false if ctx ends first.
func pause(ctx context.Context, d time.Duration) (elapsed bool) { return wait.For(ctx, d) == nil }

// pauseForParents is like pause, for the time between two attempts to attach. If endOnReconnect is set, it
// also ends as soon as a failed connection to a configured parent works again. gRPC has its own backoff for
// such a connection, and the two pauses would otherwise add up. It returns false only if ctx has ended.
func (n *Node) pauseForParents(ctx context.Context, d time.Duration, endOnReconnect bool) (keepGoing bool) {
	if !endOnReconnect {
		return pause(ctx, d)
	}

	waitCtx, stop := context.WithTimeout(ctx, d)
	defer stop()
	for _, addr := range n.cfg.Parents {
		if conn := n.failedConnection(waitCtx, addr); conn != nil {
			go callOnReconnect(waitCtx, conn, stop)
		}
	}

	<-waitCtx.Done()
	return ctx.Err() == nil
}

// failedConnection returns the gRPC connection to addr if its last attempt to connect has failed, and otherwise
// nil.
func (n *Node) failedConnection(ctx context.Context, addr string) *grpc.ClientConn {
	dialed, _ := n.cfg.Dial(ctx, addr) // the next attempt to attach reports an error
	conn, _ := dialed.(*grpc.ClientConn)
	if conn == nil || conn.GetState() != connectivity.TransientFailure {
		return nil
	}
	return conn
}

// callOnReconnect waits until a failed connection changes its state or ctx ends. It calls reconnected if the
// connection then works.
func callOnReconnect(ctx context.Context, conn *grpc.ClientConn, reconnected func()) {
	changed := conn.WaitForStateChange(ctx, connectivity.TransientFailure)
	if changed && conn.GetState() == connectivity.Ready {
		reconnected()
	}
}

// firstPauseDivisor is the ratio of a backoff's limit to its first pause.
const firstPauseDivisor = 50

// backoff computes the pauses between attempts. They double up to a limit, and have a random part, so that a
// thousand children don't all return at the same time.
type backoff struct {
	env   *env.Env
	limit time.Duration
	// current is the last pause without its random part. It is zero before the first pause.
	current time.Duration
}

// backoff returns a backoff whose longest pause is limit.
func (n *Node) backoff(limit time.Duration) backoff { return backoff{env: n.cfg.Env, limit: limit} }

// reset starts again with the shortest pause.
func (b *backoff) reset() { b.current = 0 }

// nextPause doubles the pause, and returns a random duration between half of it and all of it.
func (b *backoff) nextPause() time.Duration {
	doubled := max(2*b.current, b.limit/firstPauseDivisor)
	b.current = min(doubled, b.limit)
	return b.env.Between(b.current/2, b.current)
}
