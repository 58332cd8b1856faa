package queue

import (
	"context"
	"strconv"
	"testing"
	"testing/synctest"
	"time"
)

func take(t *testing.T, q *Queue) Key {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	k, ok := q.Next(ctx)
	if !ok {
		t.Fatal("nothing to do within an hour")
	}
	return k
}

func idle(t *testing.T, q *Queue) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	if k, ok := q.Next(ctx); ok {
		t.Fatalf("%v was handed out", k)
	}
}

func TestQueueHandsAKeyToOneWorkerAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := NewQueue()
		k := Key{Repository: "a", Tag: "1"}
		q.Add(k)
		q.Add(k)
		take(t, q)
		q.Add(k) // changed while it is processed
		idle(t, q)
		q.Finish(k, Result{})
		if got := take(t, q); got != k {
			t.Fatalf("got %v", got)
		}
		q.Finish(k, Result{})
		idle(t, q)
	})
}

func TestQueueTakeIsAloneWithAKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := NewQueue()
		k := Key{Repository: "a", Tag: "1"}
		q.Add(k)
		if err := q.Take(t.Context(), k); err != nil { // before a worker took it
			t.Fatal(err)
		}
		idle(t, q)
		q.Finish(k, Result{})
		take(t, q) // the key is still queued
		taken := make(chan error, 1)
		go func() { taken <- q.Take(t.Context(), k) }()
		synctest.Wait()
		select {
		case <-taken:
			t.Fatal("taken while a worker has it")
		default:
		}
		q.Finish(k, Result{})
		if err := <-taken; err != nil {
			t.Fatal(err)
		}
		q.Add(k)
		idle(t, q)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := q.Take(ctx, k); err == nil {
			t.Fatal("taken twice")
		}
		q.Finish(k, Result{})
		take(t, q)
		q.Finish(k, Result{})
		idle(t, q)
	})
}

func TestQueueBringsFailuresBackAndAnEventEndsTheWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := NewQueue()
		k := Key{Repository: "a", Tag: "1"}
		q.Add(k)
		take(t, q)
		q.Finish(k, Retry(time.Minute))
		idle(t, q)
		if n := q.Failures(k); n != 1 {
			t.Errorf("%d failures", n)
		}
		begin := time.Now()
		take(t, q)
		if waited := time.Since(begin); waited < 59*time.Second || waited > time.Minute {
			t.Errorf("waited %s", waited)
		}
		q.Finish(k, Retry(time.Hour))
		q.Add(k)
		take(t, q)
		q.Finish(k, Result{})
		if n := q.Failures(k); n != 0 {
			t.Errorf("%d failures after a success", n)
		}
		q.Stop()
	})
}

// TestQueueRenewEndsAWaitAndForgetsFailures: Renew ends every wait, even one that the registry asked for,
// since a user's retry is a new record.
func TestQueueRenewEndsAWaitAndForgetsFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := NewQueue()
		k := Key{Repository: "a", Tag: "1"}
		q.Add(k)
		for range 8 {
			take(t, q)
			q.Finish(k, Retry(time.Millisecond))
		}
		take(t, q)
		q.Finish(k, Result{Wait: Timeout, After: time.Hour, Failed: true})
		begin := time.Now()
		q.Renew(k)
		if take(t, q); time.Since(begin) > 0 {
			t.Errorf("handed out after %v", time.Since(begin))
		}
		if n := q.Failures(k); n != 0 {
			t.Errorf("%d failures are remembered", n)
		}
		q.Renew(k) // while it is processed
		q.Finish(k, Retry(time.Hour))
		if take(t, q); time.Since(begin) > 0 {
			t.Errorf("the second time after %v", time.Since(begin))
		}
	})
}

func TestQueueHurryEndsWaitsThatNobodyAskedFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := NewQueue()
		failing, asked, working := Key{Repository: "a", Tag: "failing"}, Key{Repository: "a", Tag: "asked"}, Key{Repository: "a", Tag: "working"}
		for _, k := range []Key{failing, asked, working} {
			q.Add(k)
			take(t, q)
		}
		q.Finish(failing, Retry(time.Hour))
		q.Finish(asked, Result{Wait: Timeout, After: time.Hour, Failed: true})
		q.Add(working)
		q.Finish(working, Retry(time.Hour)) // tried again at once, since it was added meanwhile
		take(t, q)
		idle(t, q)
		begin := time.Now()
		q.Hurry()
		if got := take(t, q); got != failing || time.Since(begin) > time.Second {
			t.Fatalf("got %v after %s", got, time.Since(begin))
		}
		if a, b := q.Failures(failing), q.Failures(working); a != 0 || b != 0 {
			t.Errorf("%d and %d failures: waits would be long from the start", a, b)
		}
		q.Finish(failing, Result{})
		q.Finish(working, Result{})
		if got := take(t, q); got != asked || time.Since(begin) < 50*time.Minute {
			t.Fatalf("got %v after %s, before the time that the registry asked for", got, time.Since(begin))
		}
		q.Stop()
	})
}

func TestDelayGrowsWithinBounds(t *testing.T) {
	for n := range 100 {
		if d := Delay(nil, n, BackoffMax, 0); d <= 0 || d > BackoffMax {
			t.Fatalf("%d failures: %s", n, d)
		}
	}
	if d := Delay(nil, 0, BackoffMax, time.Hour); d <= time.Hour || d > 66*time.Minute {
		t.Errorf("a registry that asks for an hour gets %s", d)
	}
}

func TestQueueKeepsWorkersForOtherRepositories(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := NewQueue()
		const tags = 3 * PerRepository
		for i := range tags {
			q.Add(Key{Repository: "hanging", Tag: strconv.Itoa(i)})
		}
		q.Add(Key{Repository: "other", Tag: "1"})
		var taken []Key
		for range PerRepository {
			taken = append(taken, take(t, q))
		}
		if k := take(t, q); k.Repository != "other" {
			t.Fatalf("%v was handed out besides %d of its repository", k, PerRepository)
		}
		idle(t, q)
		seen := map[Key]bool{}
		for len(taken) > 0 {
			k := taken[0]
			taken = taken[1:]
			if seen[k] {
				t.Fatalf("%v was handed out twice", k)
			}
			seen[k] = true
			q.Finish(k, Result{})
			if len(seen)+len(taken) < tags {
				taken = append(taken, take(t, q))
			}
		}
		idle(t, q)
	})
}

func TestQueueHandsOutWhatWasPromptedBeforeWhatWasSwept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := NewQueue()
		ref := func(i int) Key { return Key{Repository: "r" + strconv.Itoa(i), Tag: "1"} }
		for i := range 2 * sweepWorkers {
			q.AddFor(ref(i), Swept)
		}
		q.AddFor(ref(0), SweptWhole)
		q.Add(ref(9))
		if k := take(t, q); k != ref(9) || q.Cause(k) != Prompted {
			t.Fatalf("%v was handed out for cause %d before what was prompted", k, q.Cause(k))
		}
		for i := range sweepWorkers {
			if k := take(t, q); k != ref(i) || q.Cause(k) != map[bool]Cause{true: SweptWhole, false: Swept}[i == 0] {
				t.Fatalf("%v was handed out for cause %d in place %d", k, q.Cause(k), i)
			}
		}
		idle(t, q) // the sweep has its share of the workers
		q.Add(ref(2))
		q.Add(ref(100))
		if k := take(t, q); k != ref(100) {
			t.Fatalf("%v was handed out", k)
		}
		q.Finish(ref(2), Result{}) // it is prompted now
		if k := take(t, q); k != ref(2) || q.Cause(k) != Prompted {
			t.Fatalf("%v was handed out for cause %d", k, q.Cause(k))
		}
		seen := map[Key]bool{}
		for i := range sweepWorkers {
			if i == 2 {
				continue
			}
			q.Finish(ref(i), Result{})
		}
		for range sweepWorkers - 1 { // 8 and those from 10 on; 9 went by the other lane
			k := take(t, q)
			if seen[k] || k == ref(9) {
				t.Fatalf("%v was handed out twice", k)
			}
			seen[k] = true
		}
		idle(t, q)
	})
}

// TestQueueHandsOutOldTagsLast: many unpublished tags don't delay published ones, but get their turn.
func TestQueueHandsOutOldTagsLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := NewQueue()
		const each = 100
		for i := range each {
			q.AddFor(Key{Repository: "old" + strconv.Itoa(i), Tag: "1"}, SweptOld)
		}
		for i := range each {
			q.AddFor(Key{Repository: "r" + strconv.Itoa(i), Tag: "1"}, Swept)
		}
		q.AddFor(Key{Repository: "old99", Tag: "1"}, SweptWhole) // it is published now
		first := 0
		for range each {
			k := take(t, q)
			if q.Cause(k) != SweptOld {
				first++
			}
			q.Finish(k, Result{})
		}
		if first != each-each/oldEvery {
			t.Errorf("%d of the first %d keys were published ones", first, each)
		}
		for range each {
			q.Finish(take(t, q), Result{})
		}
		idle(t, q)
	})
}

func TestQueueSweepLeavesAFailureToItsWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := NewQueue()
		k := Key{Repository: "a", Tag: "1"}
		q.AddFor(k, Swept)
		take(t, q)
		begin := time.Now()
		q.Finish(k, Retry(time.Minute))
		q.AddFor(k, SweptWhole)
		idle(t, q)
		if take(t, q); time.Since(begin) < time.Minute || q.Cause(k) != SweptWhole {
			t.Fatalf("handed out after %s for cause %d", time.Since(begin), q.Cause(k))
		}
		q.Stop()
	})
}

// TestServe: as many keys as the limit allows are handled at once, and Serve returns after the last call.
func TestServe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := NewQueue()
		for _, repository := range []string{"a", "b", "c", "d", "e", "f", "g"} {
			q.Add(Key{Repository: repository})
		}
		ctx, cancel := context.WithTimeout(t.Context(), 90*time.Second)
		defer cancel()
		began, handled := time.Now(), make(chan Key, 7)
		q.Serve(ctx, 3, func(k Key) {
			time.Sleep(time.Minute)
			q.Finish(k, Result{})
			handled <- k
		})
		if took := time.Since(began); len(handled) != 6 || took != 2*time.Minute {
			t.Errorf("%d keys were handled in %s, want 6 in 2m", len(handled), took)
		}
	})
}
