package route

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

// TestPoll: a site that hangs holds up no poll of many sites, and one that is only slow is missed only once.
func TestPoll(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const timeout, usual, slow = 10 * time.Second, 100 * time.Millisecond, 2 * time.Second
		var p Poller
		poll := func(n, wantDone int, want time.Duration) {
			t.Helper()
			sites := make([]string, n)
			for i := range sites {
				sites[i] = fmt.Sprint("s", i)
			}
			began, done := time.Now(), 0
			for i, a := range Poll(t.Context(), &p, sites, timeout, func(ctx context.Context, i int) (int, error) {
				switch i {
				case 0:
					<-ctx.Done()
				case 1:
					time.Sleep(slow)
				default:
					time.Sleep(usual)
				}
				return i, ctx.Err()
			}) {
				if a.Done && a.Value == i {
					done++
				}
			}
			if took := time.Since(began); done != wantDone || took != want {
				t.Errorf("%d of %d sites after %s, want %d after %s", done, n, took, wantDone, want)
			}
			time.Sleep(timeout)
		}
		poll(330, 328, usual+minGrace)
		poll(330, 329, slow)
		poll(9, 9, timeout)
	})
}
