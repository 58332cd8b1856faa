package promotion

import (
	"context"
	"sync"

	"google.golang.org/grpc/status"
)

// Turns lets the release files of one product be applied one after another. So if several pipelines apply the same file,
// the first one starts its rollout, and the others find it. The zero value is ready for use.
type Turns struct {
	mu   sync.Mutex
	busy map[string]chan struct{} // by the name of the product; closed at the end of the turn
}

// Take waits for the turn of a product. The caller must call done at the end.
func (t *Turns) Take(ctx context.Context, product string) (done func(), err error) {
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
