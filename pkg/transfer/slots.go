package transfer

import (
	"context"
	"slices"
	"sync"
)

// slots bounds the number of flights that run at once, and with it the streams and the reserved space in the
// spool.
//
// Each class of priority has its own slots for large and for small blobs. A running flight never loses its slot, so
// a small image could wait for long behind a large image. To prevent that, a flight ignores the running flights of
// much larger images (see Rank.SizeClass). For example, the layers of a 10 GB image may use all slots, and a layer of
// a 100 MB image still starts at once.
type slots struct {
	large, small int // the number of slots for large and for small blobs

	mu               sync.Mutex
	running, waiting []*slot
	share            fairShare
}

// slot is the entry of a flight that runs or waits to run.
type slot struct {
	flight *flight
	rank   Rank          // the flight's rank at the last update
	ready  chan struct{} // closed when the flight may run
}

// acquire waits for a slot. Unless it returns an error, the caller must call release. It returns errYielded if
// another flight asks for this flight's space meanwhile.
func (s *slots) acquire(fl *flight) (release func(), err error) {
	fl.queued.Store(true)
	defer fl.queued.Store(false)

	own := &slot{flight: fl, ready: make(chan struct{})}
	s.update(func() { s.waiting = append(s.waiting, own) })
	release = func() {
		s.update(func() {
			s.waiting = without(s.waiting, own)
			s.running = without(s.running, own)
		})
	}

	select {
	case <-own.ready:
		return release, nil
	case <-fl.yieldRequest:
		release()
		return nil, errYielded
	case <-fl.ctx.Done():
		release()
		return nil, context.Cause(fl.ctx)
	}
}

// reorder starts the flights that may run after a change of ranks.
func (s *slots) reorder() { s.update(func() {}) }

// update calls fn with s.mu held, and then starts the flights that may run.
func (s *slots) update(fn func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	fn()

	var counts slotCounts
	for _, entry := range s.running {
		entry.rank = entry.flight.rank()
		counts.add(entry)
	}
	for _, entry := range s.waiting {
		entry.rank = entry.flight.rank()
	}

	// Element 0 of countsFor is the number of running flights that count against the entry.
	hasFreeSlot := func(entry *slot) bool {
		if entry.flight.size >= SmallBlob {
			return counts.countsFor(entry)[0] < s.large
		}
		return counts.countsFor(entry)[0] < s.small
	}
	byRank := func(a, b *slot) int { return a.rank.compare(b.rank) }
	// For the fair share, each flight counts as 1, whatever the size of its blob.
	unitSize := func(*slot) int64 { return 1 }

	for {
		next, isOldest := pick(&s.share, s.waiting, hasFreeSlot, byRank, unitSize)
		if next == nil {
			return
		}
		s.share.record(1, isOldest)
		s.waiting = without(s.waiting, next)
		s.running = append(s.running, next)
		counts.add(next)
		close(next.ready)
	}
}

// sizeClasses is the number of possible results of Rank.SizeClass: a size has at most 64 bits, and 64/3 is 21.
const sizeClasses = 22

// slotCounts has the number of running flights that count against a flight. Its three indexes describe that flight: 0
// for a small blob or 1 for a large blob, its Rank.class, and its Rank.SizeClass.
type slotCounts [2][maxClass + 1][sizeClasses]int

// countsFor returns the count that applies to a slot, followed by the counts for all larger size classes.
func (c *slotCounts) countsFor(s *slot) []int {
	blobKind := min(s.flight.size/SmallBlob, 1)
	return c[blobKind][s.rank.class()][s.rank.SizeClass():]
}

// add counts a running flight against its own size class and all larger size classes.
func (c *slotCounts) add(s *slot) {
	counts := c.countsFor(s)
	for i := range counts {
		counts[i]++
	}
}

// without removes the first occurrence of item from list, in place, and returns the shortened list.
func without[T comparable](list []T, item T) []T {
	if i := slices.Index(list, item); i >= 0 {
		return slices.Delete(list, i, i+1)
	}
	return list
}
