package promotion

import (
	"context"
	"sync"

	"google.golang.org/grpc/status"
)

// Turns lets the release files of one product be applied one after another. So if several pipelines apply the same file,
// the first one starts its rollout, and the others find it. The zero value is ready for use.
type Turns struct {
	mu sync.Mutex
	// busy has a channel for each product whose turn is taken. The channel is closed at the end of the turn.
	busy map[string]chan struct{}
}

// Take waits until no other caller has the turn of a product, and takes it. The caller must call done to end
// its turn.
func (t *Turns) Take(ctx context.Context, product string) (done func(), err error) {
	// The loop ends with t.mu locked.
	for {
		t.mu.Lock()
		previous := t.busy[product]
		if previous == nil {
			break
		}
		t.mu.Unlock()

		select {
		case <-previous:
		case <-ctx.Done():
			return nil, status.FromContextError(ctx.Err()).Err()
		}
	}
	defer t.mu.Unlock()

	if t.busy == nil {
		t.busy = map[string]chan struct{}{}
	}
	turn := make(chan struct{})
	t.busy[product] = turn
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.busy, product)
		close(turn)
	}, nil
}
