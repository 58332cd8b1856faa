package queue

import (
	"context"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestWake(t *testing.T) {
	k := numbered(1)
	nothing, thaw := func(*Queue) {}, func(q *Queue) { q.Wake(Thaw) }
	sweep := func(q *Queue) { q.AddFor(k, Swept) }
	for name, c := range map[string]struct {
		during func(*Queue)
		result Result
		after  func(*Queue)
		back   bool
	}{
		"its event":                  {nothing, Result{Wait: Thaw}, thaw, true},
		"another event":              {thaw, Result{Wait: Set}, thaw, false},
		"during the attempt":         {thaw, Result{Wait: Thaw}, nothing, true},
		"it is done":                 {thaw, Result{}, thaw, false},
		"one of two events":          {nothing, Retry(time.Hour).Or(Result{Wait: Thaw}), thaw, true},
		"the shorter timeout":        {nothing, Retry(time.Hour).Or(Result{Wait: Set, After: time.Second}), nothing, true},
		"another key":                {nothing, Result{Wait: Set}, func(q *Queue) { q.WakeKey(Set, numbered(2)) }, false},
		"a sweep without a timeout":  {nothing, Result{Wait: Set}, sweep, true},
		"a sweep before the timeout": {nothing, Result{Wait: Thaw, After: time.Hour}, sweep, false},
		"after a reservation": {nothing, Result{Wait: Thaw}, func(q *Queue) {
			release, _ := q.Reserve(context.Background(), k.Ref())
			release()
			q.Wake(Thaw)
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				q := NewQueue()
				defer q.Stop()
				q.Add(k)
				take(t, q)
				c.during(q)
				q.Finish(k, c.result)
				c.after(q)
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				if _, back := q.Next(ctx); back != c.back {
					t.Fatalf("the key is back: %v", back)
				}
				if q.Finish(k, Result{}); c.back && !q.Idle() {
					t.Error("the key still waits")
				}
			})
		})
	}
}

// While a registry refuses all keys, one of them is tried after each pause. A key that it refuses forever does not
// keep the others waiting, and neither do those that take long.
func TestRegistry_SharedPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keys, pause = 24, 30 * time.Second
		q, back := NewQueue(), time.Now().Add(time.Hour)
		defer q.Stop()
		var refused, begun atomic.Int64
		for i := range keys {
			q.Add(Key{Repository: strconv.Itoa(i)})
		}
		go q.Serve(t.Context(), Workers, func(k Key) {
			if time.Now().Before(back) || k.Repository == "0" {
				refused.Add(1)
				q.Finish(k, Result{Wait: Registry, Reopens: time.Now().Add(pause), Failed: true})
				return
			}
			begun.Add(1)
			<-t.Context().Done()
		})
		time.Sleep(time.Until(back) - time.Second)
		if probes := refused.Load() - keys; probes != int64(time.Hour/pause)-1 {
			t.Errorf("%d probes in an hour", probes)
		}
		if time.Sleep(3 * pause); begun.Load() != keys-1 {
			t.Errorf("%d keys have begun", begun.Load())
		}
	})
}

// An urgent key has its own backoff. Its refusals must not extend the pause of the others.
func TestRegistry_PauseIsNotExtended(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const pause = 30 * time.Second
		q := NewQueue()
		defer q.Stop()
		var attempts atomic.Int64
		go q.Serve(t.Context(), Workers, func(k Key) {
			r := Result{Wait: Registry, Reopens: time.Now().Add(pause), Failed: true}
			if k.Repository == "urgent" {
				r.After = 7 * time.Second
			} else {
				attempts.Add(1)
			}
			q.Finish(k, r)
		})
		q.Add(Key{Repository: "plain"})
		q.Add(Key{Repository: "urgent"})
		if time.Sleep(3 * pause); attempts.Load() < 2 {
			t.Error("the other key was not tried again")
		}
	})
}
