package deliver

import (
	"context"
	"errors"
	"sync"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
)

// errNotStarted means that a move was prepared, but did not change its tag because another move of its set had
// failed.
var errNotStarted = errors.New("another tag that moves together with it could not move")

// barrier lets several moves (changes of one tag each) take effect at the same time, after all of them are
// prepared. A move is prepared when only the change of its tag remains. So a site serves a mix of old and new
// tags only for as long as the registry needs to put the tags. And if one move can't be prepared, no tag
// changes.
//
// One move can be chosen to go first, because it is likely to fail. The others then wait until it has changed
// its tag.
type barrier struct {
	// semaphore limits how many moves work at the same time. A move that waits at the barrier has no slot.
	semaphore chan struct{}
	// first is the index of the move that goes before the others, or -1 if there is none.
	first int

	allPrepared chan struct{} // closed when all moves are prepared
	firstMoved  chan struct{} // closed when the first move has changed its tag
	failed      chan struct{} // closed when a move fails before the others may change their tags
	failOnce    sync.Once

	mu         sync.Mutex
	unprepared int // the number of moves that are not prepared yet
}

// newBarrier returns a barrier for n moves. first is the index of the move that goes before the others, or -1.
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

// run calls move, the function of the move with index i, and returns its error. move must call start just
// before it changes its tag. start blocks until the tag may change, or returns an error if it must not. After
// start has succeeded, further calls of it return at once.
func (b *barrier) run(ctx context.Context, i int, move func(start func(context.Context) error) error) error {
	b.semaphore <- struct{}{}
	defer func() { <-b.semaphore }()

	p := &participant{barrier: b, index: i}
	err := move(p.start)
	p.end(err)
	return err
}

// participant is the state of one move at a barrier.
type participant struct {
	*barrier
	index    int
	prepared sync.Once // calls markPrepared
	started  bool      // whether the move has passed the barrier
}

// start marks the move as prepared, and waits until it may change its tag.
func (p *participant) start(ctx context.Context) error {
	if p.started {
		return nil
	}
	p.prepared.Do(p.markPrepared)

	// Give up the slot while waiting, so that the remaining moves can prepare.
	<-p.semaphore
	err := p.wait(ctx, p.index)
	p.semaphore <- struct{}{}

	p.started = err == nil
	return err
}

// end tells the waiting moves that this one has ended with err.
func (p *participant) end(err error) {
	// ErrUnsupported does not count as a failure. It means that the registry can't remove tags, so this tag
	// stays and the other moves continue.
	hasFailed := err != nil && !errors.Is(err, registry.ErrUnsupported)
	goesFirst := p.index == p.first
	// The others wait until this move is prepared. If it goes first, they also wait until it has ended.
	othersStillWait := !p.started || goesFirst
	switch {
	case hasFailed && othersStillWait:
		p.failOnce.Do(func() { close(p.failed) })
	case goesFirst:
		close(p.firstMoved)
	}

	// Count the move as prepared even if it never called start because its tag needed no change. Otherwise the
	// other moves would wait for it.
	p.prepared.Do(p.markPrepared)
}

// markPrepared counts one more move as prepared, and opens the barrier after the last one.
func (b *barrier) markPrepared() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.unprepared--
	if b.unprepared == 0 {
		close(b.allPrepared)
	}
}

// wait blocks until the move with index i may change its tag. It returns errNotStarted if another move has
// failed.
func (b *barrier) wait(ctx context.Context, i int) error {
	if err := b.waitFor(ctx, b.allPrepared); err != nil {
		return err
	}
	if anotherGoesFirst := b.first >= 0 && b.first != i; anotherGoesFirst {
		return b.waitFor(ctx, b.firstMoved)
	}
	return nil
}

// waitFor blocks until gate is closed. It returns errNotStarted if a move has failed.
func (b *barrier) waitFor(ctx context.Context, gate <-chan struct{}) error {
	select {
	case <-gate:
	case <-b.failed:
	case <-ctx.Done():
		return ctx.Err()
	}

	// The failure must win even if both channels are closed.
	select {
	case <-b.failed:
		return errNotStarted
	default:
		return nil
	}
}
