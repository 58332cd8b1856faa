package transfer

import "slices"

// oldestShare prevents starvation: 1/oldestShare of a link, or of the slots, goes to the entry that has waited
// longest.
const oldestShare = 32

// fairShare is the state with which pick keeps the entries of a low rank from starving. The zero value is
// ready to use.
type fairShare struct {
	overtaken int64 // the total size of the entries that have gone before the oldest entry
}

// pick chooses the next entry of a queue, such as a flight that waits to run or a request that waits for the
// link. The queue has its oldest entry first. Only entries for which mayGo returns true count, and pick
// returns nil if there are none.
//
// pick usually returns the entry that is first by order. But it returns the oldest entry when enough others
// have overtaken that entry: see oldestShare.
//
// If the caller lets the entry go, it must call share.record with the entry's size and isOldest.
func pick[T any](
	share *fairShare, queue []*T, mayGo func(*T) bool, order func(a, b *T) int, size func(*T) int64,
) (next *T, isOldest bool) {
	oldestAt := slices.IndexFunc(queue, mayGo)
	if oldestAt < 0 {
		return nil, false
	}
	oldest := queue[oldestAt]
	if share.isOldestDue(size(oldest)) {
		return oldest, true
	}

	next = oldest
	for _, entry := range queue[oldestAt+1:] {
		if mayGo(entry) && order(entry, next) < 0 {
			next = entry
		}
	}
	return next, next == oldest
}

// isOldestDue reports whether the oldest entry, which has the given size, must go now. It gets one part in
// oldestShare, so it is due when the entries that have overtaken it have had all the other parts.
func (s *fairShare) isOldestDue(size int64) bool { return s.overtaken >= (oldestShare-1)*size }

// record counts an entry that pick has returned and that has left the queue.
func (s *fairShare) record(size int64, isOldest bool) {
	if isOldest {
		s.overtaken = 0
	} else {
		s.overtaken += size
	}
}
