package deliver

import (
	"context"
	"errors"
	"sync"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
)

// errNotStarted means that a move was prepared, and another one of its set failed before.
var errNotStarted = errors.New("another tag that moves together with it could not move")

// barrier lets the moves of a set change their tags at the same time, after each has prepared its own. So a site shows
// a part of the set only for as long as the registry takes for the tags, and one that can't be prepared changes nothing.
type barrier struct {
	semaphore   chan struct{} // for moves that work, not for those that wait
	first       int           // the move that goes before the others; -1: none
	firstMoved  chan struct{} // closed when the first has moved
	allPrepared chan struct{} // closed when all are prepared
	failed      chan struct{} // closed when one can't move before the others have started
	failOnce    sync.Once

	mu         sync.Mutex
	unprepared int
}

func newBarrier(n, first int) *barrier {
	return &barrier{
		semaphore:   make(chan struct{}, wait.ParallelSteps),
		first:       first,
		firstMoved:  make(chan struct{}),
		allPrepared: make(chan struct{}),
		failed:      make(chan struct{}),
		unprepared:  n,
	}
}

// run carries out the i-th move. It must call start once it has prepared all else; later calls return at once.
func (b *barrier) run(ctx context.Context, i int, move func(start func(context.Context) error) error) error {
	b.semaphore <- struct{}{}
	defer func() { <-b.semaphore }()
	started := false
	prepared := sync.OnceFunc(b.markPrepared)
	err := move(func(ctx context.Context) error {
		if started {
			return nil
		}
		prepared()
		<-b.semaphore
		err := b.wait(ctx, i)
		b.semaphore <- struct{}{}
		started = err == nil
		return err
	})
	// A registry that can't remove tags keeps this one, and the others go on.
	if err != nil && !errors.Is(err, registry.ErrUnsupported) && (!started || i == b.first) {
		b.failOnce.Do(func() { close(b.failed) })
	} else if i == b.first {
		close(b.firstMoved)
	}
	prepared() // a tag that needed no change did not start
	return err
}

// markPrepared counts a move that is prepared.
func (b *barrier) markPrepared() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.unprepared--
	if b.unprepared == 0 {
		close(b.allPrepared)
	}
}

// wait waits until the i-th move may change its tag.
func (b *barrier) wait(ctx context.Context, i int) error {
	gates := []chan struct{}{b.allPrepared}
	if b.first >= 0 && b.first != i {
		gates = append(gates, b.firstMoved)
	}
	for _, gate := range gates {
		select {
		case <-gate:
			select {
			case <-b.failed:
				return errNotStarted
			default:
			}
		case <-b.failed:
			return errNotStarted
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
