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
	for {
		turn, taken := t.tryTake(product)
		if taken {
			return func() { t.end(product, turn) }, nil
		}

		select {
		case <-turn:
		case <-ctx.Done():
			return nil, status.FromContextError(ctx.Err()).Err()
		}
	}
}

// tryTake takes the turn of a product if it is free. It returns the channel of the current turn, which is
// another caller's if taken is false.
func (t *Turns) tryTake(product string) (turn chan struct{}, taken bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if other := t.busy[product]; other != nil {
		return other, false
	}

	if t.busy == nil {
		t.busy = map[string]chan struct{}{}
	}
	turn = make(chan struct{})
	t.busy[product] = turn
	return turn, true
}

// end frees the turn of a product, and wakes the callers that wait for it.
func (t *Turns) end(product string, turn chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.busy, product)
	close(turn)
}
