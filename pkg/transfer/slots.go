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

func (s *slot) hasLargeBlob() bool { return s.flight.size >= SmallBlob }

// acquire waits for a slot. Unless it returns an error, the caller must call release. It returns errYielded if
// a more important flight asks for this flight's space in the spool meanwhile.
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

	s.startWaiting(&counts)
}

// startWaiting starts waiting flights until none of them has a free slot. The best rank usually goes first, but
// s.share now and then prefers the flight that has waited longest. The caller holds s.mu.
func (s *slots) startWaiting(counts *slotCounts) {
	hasFreeSlot := func(entry *slot) bool {
		if entry.hasLargeBlob() {
			return counts.against(entry) < s.large
		}
		return counts.against(entry) < s.small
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

// slotCounts counts the running flights, separately for large and for small blobs, and for each Rank.class.
type slotCounts struct {
	large, small [maxClass + 1]countsBySizeClass
}

// countsBySizeClass has, for each Rank.SizeClass, the number of running flights of that or a smaller size class.
type countsBySizeClass [sizeClasses]int

// countsFor returns the counts of the flights that use the same slots as s.
func (c *slotCounts) countsFor(s *slot) *countsBySizeClass {
	if s.hasLargeBlob() {
		return &c.large[s.rank.class()]
	}
	return &c.small[s.rank.class()]
}

// against returns the number of running flights that count against s.
func (c *slotCounts) against(s *slot) int { return c.countsFor(s)[s.rank.SizeClass()] }

// add counts a running flight against its own size class and all larger size classes.
func (c *slotCounts) add(s *slot) {
	counts := c.countsFor(s)
	for sizeClass := s.rank.SizeClass(); sizeClass < sizeClasses; sizeClass++ {
		counts[sizeClass]++
	}
}

// without removes the first occurrence of item from list, in place, and returns the shortened list.
func without[T comparable](list []T, item T) []T {
	if i := slices.Index(list, item); i >= 0 {
		return slices.Delete(list, i, i+1)
	}
	return list
}
