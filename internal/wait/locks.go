package wait

import (
	"context"
	"sync"
)

// Locks has a lock for each name. The zero value is ready to use, and safe for concurrent use.
type Locks struct {
	mu   sync.Mutex
	held map[string]chan struct{}
}

// Lock locks a name, and done unlocks it. The error is that of ctx.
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
