package queue

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// serve runs workers whose attempts take a millisecond, and adds the first key. It returns the number of attempts so far.
func serve(t *testing.T, q *Queue, priority func(Key) transferv1.Priority, attempt func(Key) Result) (attempts func() int64) {
	var count atomic.Int64
	go q.ServeByPriority(t.Context(), Workers, priority, func(k Key) {
		count.Add(1)
		select {
		case <-time.After(time.Millisecond):
			q.Finish(k, attempt(k))
		case <-t.Context().Done():
		}
	})
	t.Cleanup(q.Stop)
	q.Add(numbered(1))

	return func() int64 {
		synctest.Wait()
		return count.Load()
	}
}

func TestPace_SlowsLoops(t *testing.T) {
	other := map[Key]Key{numbered(1): numbered(2), numbered(2): numbered(1)}
	for name, attempt := range map[string]func(*Queue, Key) Result{
		"a key adds itself": func(q *Queue, k Key) Result {
			q.Add(k)
			return Result{}
		},
		"a key adds itself, and fails": func(q *Queue, k Key) Result {
			q.Add(k)
			return Retry(time.Minute)
		},
		"a key causes the event that it awaits": func(q *Queue, _ Key) Result {
			q.Wake(Space)
			return Result{Wait: Space}
		},
		"two keys add each other": func(q *Queue, k Key) Result {
			q.Add(other[k])
			return Result{Wait: Set}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				q := NewQueue()
				attempts := serve(t, q, nil, func(k Key) Result { return attempt(q, k) })
				time.Sleep(20 * time.Second)
				before := attempts()
				time.Sleep(2 * maxStreakPause)

				// The loop must go on, since one of its wake-ups may have a real reason.
				if later := attempts() - before; before > 50 || later < 2 || later > 4 {
					t.Errorf("%d attempts at first, and then %d", before, later)
				}
			})
		})
	}
}

// Even a key that is in a loop does not wait if there is something new.
func TestPace_NewsEndsThePause(t *testing.T) {
	k := numbered(1)
	for name, news := range map[string]func(*Queue, *atomic.Bool){
		"progress":       func(q *Queue, _ *atomic.Bool) { q.NoteProgress() },
		"a new revision": func(q *Queue, _ *atomic.Bool) { q.Renew(k) },
		"a new source":   func(q *Queue, _ *atomic.Bool) { q.Hurry() },
		"it becomes urgent": func(q *Queue, isUrgent *atomic.Bool) {
			isUrgent.Store(true)
			q.Add(k)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				q := NewQueue()
				var isUrgent atomic.Bool
				priority := func(Key) transferv1.Priority {
					if isUrgent.Load() {
						return transferv1.Priority_PRIORITY_URGENT
					}
					return transferv1.Priority_PRIORITY_ROLLOUT
				}
				attempts := serve(t, q, priority, func(Key) Result {
					q.Add(k)
					return Result{}
				})
				time.Sleep(6 * time.Second)
				before := attempts()
				if q.Pause(k) != maxStreakPause || q.Idle() || len(q.Prompted()) != 1 {
					t.Fatalf("the key is not queued in its longest pause: %s", q.Pause(k))
				}

				news(q, &isUrgent)
				time.Sleep(4 * time.Millisecond)
				if n := attempts() - before; n != 5 {
					t.Errorf("%d attempts have begun in 4 ms", n)
				}
			})
		})
	}
}

func TestPace_OrdinaryWorkDoesNotWait(t *testing.T) {
	k := numbered(1)
	for name, c := range map[string]struct {
		result Result
		// step must lead to one attempt at its end.
		step func(*Queue)
	}{
		"rare wake-ups": {Result{Wait: Set}, func(q *Queue) {
			time.Sleep(streakTimeout)
			q.WakeKey(Set, k)
		}},
		"wake-ups with progress": {Result{Wait: Set}, func(q *Queue) {
			q.WakeKey(Set, k)
			q.NoteProgress()
		}},
		"its own timeouts": {Result{After: 2 * time.Millisecond}, func(*Queue) { time.Sleep(time.Millisecond) }},
		"a person's commands": {Result{}, func(q *Queue) {
			for range 2 * freeAttempts {
				release, _ := q.Reserve(t.Context(), k.Ref())
				release()
			}
			time.Sleep(streakTimeout)
			q.Add(k)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				q := NewQueue()
				attempts := serve(t, q, nil, func(Key) Result { return c.result })
				for want := int64(2); want < 5*freeAttempts; want++ {
					time.Sleep(2 * time.Millisecond)
					c.step(q)
					if got := attempts(); got != want {
						t.Fatalf("%d attempts have begun, not %d", got, want)
					}
				}
			})
		})
	}
}

func TestPace_ForgetsOldStreaks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := NewQueue()
		for i := range 100 {
			q.Add(numbered(i))
			q.Finish(take(t, q), Result{})
			time.Sleep(time.Second)
		}
		if n := len(q.streaks); n > 10 {
			t.Errorf("the queue remembers %d streaks", n)
		}
	})
}
