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
func pause(ctx context.Context, d time.Duration) bool { return wait.For(ctx, d) == nil }

// pauseForParents is like pause, for the time between two attempts to attach. If endOnReconnect is set, it
// also ends as soon as a failed connection to a parent works again. gRPC has its own backoff for such a
// connection, and the two pauses would otherwise add up.
func (n *Node) pauseForParents(ctx context.Context, d time.Duration, endOnReconnect bool) bool {
	if !endOnReconnect {
		return pause(ctx, d)
	}
	waitCtx, stop := context.WithTimeout(ctx, d)
	defer stop()
	for _, addr := range n.cfg.Parents {
		conn, _ := n.cfg.Dial(waitCtx, addr) // the next attempt reports an error
		if c, ok := conn.(*grpc.ClientConn); ok && c != nil && c.GetState() == connectivity.TransientFailure {
			go func() {
				if c.WaitForStateChange(waitCtx, connectivity.TransientFailure) && c.GetState() == connectivity.Ready {
					stop()
				}
			}()
		}
	}
	<-waitCtx.Done()
	return ctx.Err() == nil
}

// backoff grows from a fiftieth of its limit to the limit, with jitter so that a thousand children don't
// return at the same time.
type backoff struct {
	env            *env.Env
	limit, current time.Duration
}

func (n *Node) backoff(limit time.Duration) backoff { return backoff{env: n.cfg.Env, limit: limit} }

func (b *backoff) reset() { b.current = 0 }

func (b *backoff) nextPause() time.Duration {
	b.current = min(max(2*b.current, b.limit/50), b.limit)
	return b.env.Between(b.current/2, b.current)
}
