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
	semaphore chan struct{} // for moves that work, not for those that wait
	first     int           // the move that goes before the others; -1: none
	gone      chan struct{} // closed when the first has moved
	open      chan struct{} // closed when all are prepared
	failed    chan struct{} // closed when one can't move before the others have started
	stop      sync.Once

	mu      sync.Mutex
	missing int
}

func newBarrier(n, first int) *barrier {
	return &barrier{
		semaphore: make(chan struct{}, wait.ParallelSteps),
		first:     first,
		gone:      make(chan struct{}),
		open:      make(chan struct{}),
		failed:    make(chan struct{}),
		missing:   n,
	}
}

// run carries out the i-th move. It must call start once it has prepared all else; later calls return at once.
func (l *barrier) run(ctx context.Context, i int, move func(start func(context.Context) error) error) error {
	l.semaphore <- struct{}{}
	defer func() { <-l.semaphore }()
	started := false
	prepared := sync.OnceFunc(l.come)
	err := move(func(ctx context.Context) error {
		if started {
			return nil
		}
		prepared()
		<-l.semaphore
		err := l.wait(ctx, i)
		l.semaphore <- struct{}{}
		started = err == nil
		return err
	})
	// A registry that can't remove tags keeps this one, and the others go on.
	if err != nil && !errors.Is(err, registry.ErrUnsupported) && (!started || i == l.first) {
		l.stop.Do(func() { close(l.failed) })
	} else if i == l.first {
		close(l.gone)
	}
	prepared() // a tag that needed no change did not start
	return err
}

// come counts a move that is prepared.
func (l *barrier) come() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.missing--
	if l.missing == 0 {
		close(l.open)
	}
}

// wait waits until the i-th move may change its tag.
func (l *barrier) wait(ctx context.Context, i int) error {
	gates := []chan struct{}{l.open}
	if l.first >= 0 && l.first != i {
		gates = append(gates, l.gone)
	}
	for _, gate := range gates {
		select {
		case <-gate:
			select {
			case <-l.failed:
				return errNotStarted
			default:
			}
		case <-l.failed:
			return errNotStarted
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
