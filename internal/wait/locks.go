package wait

import (
	"context"
	"sync"
)

// Locks is a set of locks, one for each name. The zero value is ready to use, and it is safe for concurrent
// use.
type Locks struct {
	mu sync.Mutex
	// held has a channel for each locked name. The channel is closed when the name is unlocked.
	held map[string]chan struct{}
}

// Lock waits until it has locked a name, and returns the function that unlocks it. If ctx ends first, it
// returns context.Cause(ctx).
func (l *Locks) Lock(ctx context.Context, name string) (unlock func(), err error) {
	for {
		l.mu.Lock()
		taken, busy := l.held[name]
		if !busy {
			mine := make(chan struct{})
			if l.held == nil {
				l.held = map[string]chan struct{}{}
			}
			l.held[name] = mine
			l.mu.Unlock()
			return func() {
				l.mu.Lock()
				defer l.mu.Unlock()
				delete(l.held, name)
				close(mine)
			}, nil
		}
		l.mu.Unlock()
		select {
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-taken:
		}
	}
}
