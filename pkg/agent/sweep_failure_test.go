package agent

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/sweep"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
)

var errUnreadable = errors.New("the disk can't be read")

// unreadableValues is a store that fails to read values until it is repaired.
type unreadableValues struct {
	sweep.Store
	repaired atomic.Bool
}

func (s *unreadableValues) Value(key string) ([]byte, error) {
	if !s.repaired.Load() {
		return nil, errUnreadable
	}
	return s.Store.Value(key)
}

// TestSweepFailsBeforeItBegins: a first sweep that can't read the store is reported, and tried again.
func TestSweepFailsBeforeItBegins(t *testing.T) { inWorld(t, testSweepFailsBeforeItBegins) }

func testSweepFailsBeforeItBegins(t *testing.T) {
	hq := runTree(t, nil, "hq")["hq"]
	hq.waitServes("app/web:1", hq.push("app/web:1"))
	deps := hq.sweeper.Deps
	store := &unreadableValues{Store: deps.Store}
	deps.Store, deps.Checks, deps.Stale = store, local.NewChecks(), wait.NewNotifier()

	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	running.Go(func() { sweep.New(deps).Run(ctx) })
	for _, want := range []error{errUnreadable, nil} {
		eventually(t, fmt.Sprint("a sweep ends with ", want), func() error {
			if s := deps.Checks.State(); !errors.Is(s.SweepErr, want) || s.Swept() != (want == nil) {
				return fmt.Errorf("the state is %+v", s)
			}
			return nil
		})
		store.repaired.Store(true)
	}
}
