package queue

import (
	"github.com/fanout-io/fanout/pkg/transfer"
)

// permits is how many deliveries of one priority fetch at once, by their class of size: below 1 MiB, 8 MiB, 64 MiB,
// 512 MiB, 4 GiB, and more. It takes many small images to fill a link, and few large ones. The last two numbers are for
// the lanes below, whatever the size.
var permits = [...]int{32, 16, 8, 8, 8, 8, 16, 16}

// These are values of lane.size.
const (
	largestImageLane = len(permits) - 2
	lastInClassLane  = len(permits) - 1
	clientLane       = len(permits)
)

// permitLane returns the lane of the deliveries that fetch with a rank.
func permitLane(rank transfer.Rank) lane {
	switch {
	case rank.ClientWaits:
		return lane{priority: rank.Priority, permitClass: clientLane}
	case rank.Left >= transfer.LastInClass:
		return lane{priority: rank.Priority, permitClass: lastInClassLane}
	}
	above := rank.SizeClass() - transfer.Rank{Left: 1<<20 - 1}.SizeClass()
	return lane{priority: rank.Priority, permitClass: min(1+max(above, 0), largestImageLane)}
}

// Acquire reports whether the attempt for k may fetch content. It exchanges the worker for a permit, so that no worker
// waits for the link. If none is free, the attempt must end with a wait for Permit, and the next one has it.
func (q *Queue) Acquire(k Key, rank transfer.Rank) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	wanted := permitLane(rank)
	e, active := q.active[k]
	if !active || e.lane == noLane || e.lane.permitClass >= wanted.permitClass {
		return true
	}
	isFree := q.lanes.hasRoom(wanted) && q.lanes.hasRoomFor(wanted, k.Repository)
	e.wantedLane = wanted
	if isFree {
		q.lanes.leave(e)
		e.lane = wanted
		q.lanes.addActive(e, 1)
		q.signal()
	}
	q.active[k] = e
	return isFree
}
