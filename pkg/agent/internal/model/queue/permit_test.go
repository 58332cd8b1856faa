package queue

import (
	"strconv"
	"strings"
	"testing"
	"testing/synctest"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/pkg/transfer"
)

const (
	backlog = transferv1.Priority_PRIORITY_BACKLOG
	push    = transferv1.Priority_PRIORITY_PUSH
	large   = 10 << 30
)

func numbered(i int) Key { return Key{Repository: "app", Tag: strconv.Itoa(i)} }

// A key of a higher priority passes a long backlog of its repository, all of whose workers are busy.
func TestQueue_PrioritiesHaveTheirOwnWorkers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q, raised := NewQueue(), numbered(-1)
		priority := func(k Key) transferv1.Priority {
			if strings.HasPrefix(k.Tag, "fix") || k == raised {
				return push
			}
			return backlog
		}
		take := func(t *testing.T, q *Queue) Key {
			k, _ := q.next(t.Context(), priority)
			return k
		}
		for i := range 20_000 {
			q.Add(numbered(i))
		}
		for range PerRepository {
			take(t, q)
		}
		idle(t, q)
		raised = numbered(19_999)
		for _, k := range []Key{{Repository: "app", Tag: "fix"}, raised} {
			if q.Add(k); take(t, q) != k {
				t.Errorf("%v is not next", k)
			}
		}
		q.Finish(numbered(0), Result{})
		if k := take(t, q); k != numbered(PerRepository) {
			t.Errorf("the backlog continues with %v", k)
		}
	})
}

// While no content moves, deliveries fill their permits and then wait outside. Other work still gets workers and permits.
func TestQueue_Permits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := NewQueue()
		begin := func(k Key, p transferv1.Priority, bytes int64) bool {
			t.Helper()
			if q.Add(k); take(t, q) != k {
				t.Fatalf("%v is not next", k)
			}
			if q.Acquire(k, transfer.Rank{Priority: p, Left: bytes}) {
				return true
			}
			q.Finish(k, Result{Wait: Permit})
			return false
		}
		fetching := 0
		for i := range 100 {
			if begin(numbered(i), backlog, large) {
				fetching++
			}
		}
		if idle(t, q); fetching != 4 {
			t.Fatalf("%d large images of one repository are fetched at once", fetching)
		}
		if !begin(numbered(100), backlog, 20<<10) || !begin(numbered(101), push, large) ||
			!begin(Key{Repository: "other"}, backlog, large) {
			t.Error("a small image, a push or another repository waits for the backlog")
		}
		next := numbered(fetching)
		if begin(next, backlog, large) || q.Failures(next) > 0 { // a new record does not cost it its turn
			t.Errorf("%v has a permit, or has failed", next)
		}
		q.Finish(numbered(0), Result{})
		if k := take(t, q); k != next || !q.Acquire(k, transfer.Rank{Priority: backlog, Left: large}) {
			t.Errorf("%v has the free permit", k)
		}
		idle(t, q)
		if !q.Acquire(numbered(-1), transfer.Rank{Priority: backlog, Left: large}) {
			t.Error("a caller that is no worker gets the wrong answer")
		}
	})
}
