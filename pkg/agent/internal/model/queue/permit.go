package queue

import (
	"github.com/fanout-io/fanout/pkg/transfer"
)

// A delivery needs a permit to fetch content. Permits limit the number of concurrent fetches, separately for each
// priority and for each permit class. The class of an image usually follows from the bytes that remain to be fetched,
// so that small images do not wait behind large ones. Each pair of a priority and a class has a lane, in which keys
// wait for its permits.

// permits is the number of deliveries of one priority that may fetch content at once, indexed by
// lane.permitClass-1.
//
// The first six numbers are for images below 1 MiB, 8 MiB, 64 MiB, 512 MiB and 4 GiB, and for larger images.
// It takes many small images to fill a link, but only a few large images. The last two numbers are for
// lastInClassLane and clientLane, which take images of any size.
var permits = [...]int{32, 16, 8, 8, 8, 8, 16, 16}

// These are values of lane.permitClass.
const (
	largestImageLane = len(permits) - 2 // for images of 4 GiB and more
	lastInClassLane  = len(permits) - 1 // for images that go after all others of their priority
	clientLane       = len(permits)     // for images that a client waits for
)

// maxSmallestImage is the size of the largest image in the first permit lane.
const maxSmallestImage = 1<<20 - 1

// permitLane returns the lane for a delivery that fetches content. rank has its priority and, in Left, the
// bytes that it still has to fetch. The special value transfer.LastInClass puts it after all others of its
// priority.
func permitLane(rank transfer.Rank) lane {
	switch {
	case rank.ClientWaits:
		return lane{priority: rank.Priority, permitClass: clientLane}
	case rank.Left >= transfer.LastInClass:
		return lane{priority: rank.Priority, permitClass: lastInClassLane}
	}

	// The smallest images get the permit class 1, and each larger size class gets the next one, up to
	// largestImageLane.
	classesAboveSmallest := rank.SizeClass() - transfer.Rank{Left: maxSmallestImage}.SizeClass()
	return lane{priority: rank.Priority, permitClass: min(1+max(classesAboveSmallest, 0), largestImageLane)}
}

// Acquire asks for a permit to fetch content in the running attempt for k, and reports whether the attempt may
// fetch. The key gives up its worker in exchange for the permit, so that no worker waits for the link.
//
// If mayFetch is false, the attempt must end with a wait for the event Permit. The next attempt then starts with
// the permit.
func (q *Queue) Acquire(k Key, rank transfer.Rank) (mayFetch bool) {
	q.mu.Lock()
	defer q.mu.Unlock()

	wanted := permitLane(rank)
	e, active := q.active[k]

	// The attempt may fetch without a new permit in three cases: the key is not active, a caller of Take has
	// the key, or the key already has a permit of the same or a higher class.
	if !active || e.lane == noLane || e.lane.permitClass >= wanted.permitClass {
		return true
	}

	hasFreePermit := q.lanes.hasRoom(wanted) && q.lanes.hasRoomFor(wanted, k.Repository)
	e.wantedLane = wanted
	if hasFreePermit {
		q.lanes.freeWorker(e)
		e.lane = wanted
		q.lanes.addActive(e, 1)
		q.signal()
	}
	q.active[k] = e
	return hasFreePermit
}
