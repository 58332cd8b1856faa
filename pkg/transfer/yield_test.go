package transfer_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/pkg/transfer"
)

// A backlog that waits for its turn has reserved the whole spool, at the carrier or at a member that follows it. A fix gets space when
// it becomes urgent, and the backlog arrives later.
func TestYield(t *testing.T) {
	for _, member := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := newChain(t, kbit(100_000))
			sources := upstream("hq-a")
			if member {
				sources = []transfer.Source{{Site: "gd-a", Addr: "gd-a", ReadThrough: true}}
			}
			s := newSite(c.fabric, "hq/gd", "gd-b", sources, c.option, spool(t, 2<<20))
			setBudget := func(b transfer.Budget) { c.gd.fetcher.SetBudget(b); s.fetcher.SetBudget(b) }
			setBudget(transfer.Budget{Limited: true, UrgentExceeds: true})
			var wg sync.WaitGroup
			for range 2 {
				b := c.blob(1 << 20)
				wg.Go(func() {
					err := s.fetch(t.Context(), b)
					if transfer.SpoolTooSmall(err) {
						err = s.receive(t.Context(), b)
					}
					if err != nil {
						t.Errorf("the backlog: %v", err)
					}
				})
			}
			time.Sleep(time.Second)
			fix := c.blob(50_000)
			time.AfterFunc(time.Minute, func() { c.Store(fix.digest, urgent); s.fetcher.Reorder(); c.gd.fetcher.Reorder() })
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute+3*time.Second)
			defer cancel()
			if err := s.receive(ctx, fix); err != nil {
				t.Errorf("the fix: %v", err)
			}
			time.Sleep(time.Minute)
			setBudget(transfer.Budget{})
			wg.Wait()
		})
	}
}

// A request that becomes urgent on its way to a parent that keeps it waiting is sent again.
func TestBudget_UrgentUnderWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newChain(t, kbit(8000))
		c.hq.server.SetBudget(transfer.Budget{Limited: true, UrgentExceeds: true})
		c.fill(1, 1000, c.gd) // it opens the connection
		time.Sleep(time.Second)
		fix := c.fill(1, 1000, c.gd)[0]
		time.Sleep(90 * time.Millisecond)
		c.Store(fix.digest, urgent)
		c.gd.fetcher.Reorder()
		time.Sleep(2 * time.Second)
		if n := c.gd.received("hq-a"); n != 1000 {
			t.Errorf("%d bytes have arrived, want the 1000 urgent ones", n)
		}
	})
}
