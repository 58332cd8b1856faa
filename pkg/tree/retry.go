package tree

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/wait"
)

// pause waits for d, and reports whether ctx is still alive.
func pause(ctx context.Context, d time.Duration) bool { return wait.For(ctx, d) == nil }

// pauseForParents is pause. With early, it also ends when a connection to a parent works again. gRPC has its own
// back-off for that, and the two would add up.
func (n *Node) pauseForParents(ctx context.Context, d time.Duration, early bool) bool {
	if !early {
		return pause(ctx, d)
	}
	waiting, stop := context.WithTimeout(ctx, d)
	defer stop()
	for _, addr := range n.cfg.Parents {
		conn, _ := n.cfg.Dial(waiting, addr) // the next attempt reports an error
		if c, ok := conn.(*grpc.ClientConn); ok && c != nil && c.GetState() == connectivity.TransientFailure {
			go func() {
				if c.WaitForStateChange(waiting, connectivity.TransientFailure) && c.GetState() == connectivity.Ready {
					stop()
				}
			}()
		}
	}
	<-waiting.Done()
	return ctx.Err() == nil
}

// backoff grows from a fiftieth of its limit to the limit, with jitter so that a thousand children don't
// return at the same time.
type backoff struct {
	env         *env.Env
	limit, next time.Duration
}

func (n *Node) backoff(limit time.Duration) backoff { return backoff{env: n.cfg.Env, limit: limit} }

func (b *backoff) reset() { b.next = 0 }

func (b *backoff) step() time.Duration {
	b.next = min(max(2*b.next, b.limit/50), b.limit)
	return b.env.Between(b.next/2, b.next)
}
