package tree

import (
	"context"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/wait"
)

// pause waits for d, and reports whether ctx is still alive.
func pause(ctx context.Context, d time.Duration) bool { return wait.For(ctx, d) == nil }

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
