package deliver

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
)

// race runs n moves. Each prepares for a time of its own, then changes its tag, unless it is to fail. It returns how
// many tags changed, the span from the first to the last, and the errors.
func race(t *testing.T, n, first int, prepare, change func(i int) error) (changed int32, span time.Duration, errs []error) {
	t.Helper()
	together := newBarrier(n, first)
	errs = make([]error, n)
	var count atomic.Int32
	var begin, end atomic.Int64
	done := make(chan struct{})
	for i := range n {
		go func() {
			defer func() { done <- struct{}{} }()
			errs[i] = together.run(t.Context(), i, func(start func(context.Context) error) error {
				time.Sleep(time.Duration(i+1) * time.Second)
				if err := prepare(i); err != nil {
					return err
				}
				for range 2 { // a delivery may plan twice
					if err := start(t.Context()); err != nil {
						return err
					}
				}
				begin.CompareAndSwap(0, time.Now().UnixNano())
				time.Sleep(100 * time.Millisecond)
				if err := change(i); err != nil {
					return err
				}
				count.Add(1)
				end.Store(time.Now().UnixNano())
				return nil
			})
		}()
	}
	for range n {
		<-done
	}
	return count.Load(), time.Duration(end.Load() - begin.Load()), errs
}

var errRefused = errors.New("refused")

func failAt(at int, err error) func(int) error {
	return func(i int) error {
		if i == at {
			return err
		}
		return nil
	}
}

func TestBarrier(t *testing.T) {
	t.Parallel()
	well := failAt(-1, nil)
	for name, test := range map[string]struct {
		n, first        int
		prepare, change func(int) error
		changed         int32
		within          time.Duration
	}{
		"32 tags change in two rounds":              {32, -1, well, well, 32, 250 * time.Millisecond},
		"one can't be prepared: no tag changes":     {32, -1, failAt(31, errRefused), well, 0, 0},
		"the one that failed last goes first":       {32, 7, well, failAt(7, errRefused), 0, 0},
		"it moves now, and the others follow":       {32, 7, well, well, 32, 350 * time.Millisecond},
		"one is refused: the others are put back":   {8, -1, well, failAt(3, errRefused), 7, 150 * time.Millisecond},
		"a tag that can't be removed stops nothing": {8, 3, well, failAt(3, registry.ErrUnsupported), 7, 250 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				changed, span, errs := race(t, test.n, test.first, test.prepare, test.change)
				if changed != test.changed || test.within > 0 && span > test.within {
					t.Errorf("%d tags changed within %v, want %d within %v: %v", changed, span, test.changed, test.within, errs)
				}
			})
		})
	}
}
