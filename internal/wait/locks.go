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
		released, isHeld := l.held[name]
		if !isHeld {
			unlock := l.acquire(name)
			l.mu.Unlock()
			return unlock, nil
		}
		l.mu.Unlock()

		// All waiters wake up when the name is unlocked, and compete for it again.
		select {
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-released:
		}
	}
}

// acquire locks a name that is free, and returns the function that unlocks it. l.mu must be held.
func (l *Locks) acquire(name string) (unlock func()) {
	released := make(chan struct{})
	if l.held == nil {
		l.held = map[string]chan struct{}{}
	}
	l.held[name] = released

	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.held, name)
		close(released)
	}
}
