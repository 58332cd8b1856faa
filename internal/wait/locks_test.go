package wait

import (
	"context"
	"testing"
	"testing/synctest"
)

// One caller at a time has the turn of a name. A caller that gives up is skipped, and other names don't
// wait.
func TestTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var x Locks
		first, err := x.Lock(t.Context(), "a")
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		gaveUp, got := make(chan error, 1), make(chan func(), 1)
		go func() {
			_, err := x.Lock(ctx, "a")
			gaveUp <- err
		}()
		go func() {
			done, _ := x.Lock(t.Context(), "a")
			got <- done
		}()
		other, err := x.Lock(t.Context(), "b")
		if err != nil {
			t.Fatal(err)
		}
		other()
		synctest.Wait()
		if len(got) > 0 || len(gaveUp) > 0 {
			t.Fatal("a turn that is taken was given")
		}
		cancel()
		if err := <-gaveUp; err == nil {
			t.Error("a caller that gave up has the turn")
		}
		synctest.Wait()
		if len(got) > 0 {
			t.Fatal("a turn that is taken was given")
		}
		first()
		(<-got)()
		if len(x.held) != 0 {
			t.Errorf("%d turns are still taken", len(x.held))
		}
	})
}
