package queue

import (
	"github.com/fanout-io/fanout/pkg/transfer"
)

// A delivery needs a permit to fetch content. Permits limit the number of concurrent fetches, separately for each
// priority and for each permit class. The class of an image usually follows from the bytes that remain to be fetched,
// so that small images do not wait behind large ones. Each pair of a priority and a class has a lane, in which keys
// wait for its permits.

// permits has, for each permit class, the number of deliveries of one priority that may fetch content at once.
// It takes many small images to fill a link, but only a few large images. The classes count from 1, so the index
// is lane.permitClass-1.
var permits = [...]int{
	32, // 1: images below 1 MiB
	16, // 2: images below 8 MiB
	8,  // 3: images below 64 MiB
	8,  // 4: images below 512 MiB
	8,  // 5: images below 4 GiB
	8,  // 6: larger images
	16, // 7: images of any size that go after all others of their priority
	16, // 8: images of any size that a client waits for
}

// These are the last three permit classes.
const (
	largestImageClass = len(permits) - 2
	goesLastClass     = len(permits) - 1
	clientWaitsClass  = len(permits)
)

// maxSmallestImage is the size of the largest image in permit class 1.
const maxSmallestImage = 1<<20 - 1

// permitLane returns the lane for a delivery that fetches content. rank has its priority and, in Left, the
// bytes that it still has to fetch. The special value transfer.LastInClass puts it after all others of its
// priority.
func permitLane(rank transfer.Rank) lane {
	switch {
	case rank.ClientWaits:
		return lane{priority: rank.Priority, permitClass: clientWaitsClass}
	case rank.Left >= transfer.LastInClass:
		return lane{priority: rank.Priority, permitClass: goesLastClass}
	}

	// Rank.SizeClass grows by one whenever the size grows eightfold, and so does the permit class.
	smallest := transfer.Rank{Left: maxSmallestImage}
	stepsAboveSmallest := max(rank.SizeClass()-smallest.SizeClass(), 0)
	class := min(1+stepsAboveSmallest, largestImageClass)
	return lane{priority: rank.Priority, permitClass: class}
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
	if !active || e.lane == noLane {
		return true // the attempt does not run in a lane, as after Take, so no limit applies to it
	}
	if e.lane.permitClass >= wanted.permitClass {
		return true // the key keeps the permit that it has, of the same or a higher class
	}

	e.wantedLane = wanted // Finish queues the key there if it gets no permit now
	hasFreePermit := q.lanes.hasRoom(wanted) && q.lanes.hasRoomFor(wanted, k.Repository)
	if hasFreePermit {
		q.lanes.freeWorker(e)
		e.lane = wanted
		q.lanes.addActive(e, 1)
		q.signal()
	}
	q.active[k] = e
	return hasFreePermit
}
