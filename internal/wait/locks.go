package wait

import (
	"context"
	"sync"
)

// Locks has a lock for each name. The zero value is ready to use, and safe for concurrent use.
type Locks struct {
	mu    sync.Mutex
	taken map[string]chan struct{}
}

// Lock locks a name, and done unlocks it. The error is that of ctx.
func (t *Locks) Lock(ctx context.Context, name string) (done func(), err error) {
	for {
		t.mu.Lock()
		taken, busy := t.taken[name]
		if !busy {
			mine := make(chan struct{})
			if t.taken == nil {
				t.taken = map[string]chan struct{}{}
			}
			t.taken[name] = mine
			t.mu.Unlock()
			return func() {
				t.mu.Lock()
				defer t.mu.Unlock()
				delete(t.taken, name)
				close(mine)
			}, nil
		}
		t.mu.Unlock()
		select {
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-taken:
		}
	}
}
