package queue

import (
	"github.com/fanout-io/fanout/internal/sorted"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// Queued keys wait in lanes. Each lane is first come, first served, and has its own workers, so no lane waits
// for another lane or starves. A worker is not a goroutine here, but a place for one active key. There are
// three kinds of lanes:
//
//   - Each priority has a lane for keys that need no content, as far as is known. Its workers never wait for the link.
//   - A key that must fetch content moves to a permit lane for its priority and its size. The places of such a lane
//     are called permits.
//   - The sweep, which compares the whole registry with the catalog, has two lanes that share their workers:
//     oldLane for the many known tags that are not published, and sweptLane for the rest.
//
// One repository may use only some of the workers of a lane. Its further keys are set aside in an overflow
// list, so that they do not block the keys behind them.

// lane identifies a lane.
type lane struct {
	// priority is not set for the lanes of the sweep.
	priority transferv1.Priority
	// permitClass tells the permit lanes of a priority apart, mostly by the size of their images. It counts
	// from 1. It is 0 if the keys are not known to need content, and -1 only in noLane.
	permitClass int
	// isOld marks the lane for keys with the cause SweptOld.
	isOld bool
}

var (
	// sweptLane and oldLane are the two lanes of the sweep.
	sweptLane = lane{}
	oldLane   = lane{isOld: true}
	// noLane is for a key that was taken with Queue.Take. Such a key uses no worker.
	noLane = lane{permitClass: -1}
)

// oldEvery keeps oldLane from starving: one in oldEvery keys of the sweep comes from oldLane, even if keys
// wait in sweptLane.
const oldEvery = 4

// laneFor returns the lane in which a key waits at first. A prompted key, which is one that did not come from
// the sweep, starts at the priority backlog, until Queue.rankNewKeys has looked up its real priority.
func laneFor(cause Cause) lane {
	switch cause {
	case Prompted:
		return lane{priority: transferv1.Priority_PRIORITY_BACKLOG}
	case SweptOld:
		return oldLane
	}
	return sweptLane
}

// entry is a key that is queued or active.
type entry struct {
	key   Key
	cause Cause
	lane  lane
	// ticket is a serial number that orders the keys in a lane: the lowest goes first. The key keeps it when
	// it changes its lane, and while it waits for a permit or for the registry.
	ticket uint64
	// wantedLane is the permit lane that an active key has last asked for. If it got no permit, it is queued there.
	wantedLane lane
	// seenEvents has the events that have happened since the key became active.
	seenEvents Event
}

// lanes holds the queued keys, and counts the active keys. Queue.mu guards it.
type lanes struct {
	workers    int // the number of workers for each priority
	lastTicket uint64
	sweptCount int // the number of keys that were taken from the lanes of the sweep

	// ready has the queued keys of each lane, ordered by ticket. An empty list is deleted, here and in overflow.
	ready map[lane]sorted.Set[entry]
	// overflow has the keys that were set aside because their repository already uses all the workers that it may.
	overflow map[quota]sorted.Set[entry]
	// activeCount has the number of active keys of each lane, in total and for each repository.
	activeCount map[quota]int
}

// quota identifies the workers of a lane that one repository uses. If repository is empty, it identifies all
// workers of the lane.
type quota struct {
	lane       lane
	repository string
}

func newLanes() lanes {
	return lanes{
		workers:     Workers,
		ready:       map[lane]sorted.Set[entry]{},
		overflow:    map[quota]sorted.Set[entry]{},
		activeCount: map[quota]int{},
	}
}

func (ls *lanes) nextTicket() uint64 {
	ls.lastTicket++
	return ls.lastTicket
}

// isSweep reports whether l is one of the two lanes of the sweep.
func (l lane) isSweep() bool { return l.priority == 0 }

// needsNoContent reports whether l is for keys that are not known to need content.
func (l lane) needsNoContent() bool { return l.permitClass == 0 }

// isPermitLane reports whether l is for keys that must fetch content.
func (l lane) isPermitLane() bool { return l.permitClass > 0 }

// pool returns the lane whose workers serve l. That is l itself, except that oldLane uses the workers of
// sweptLane.
func (l lane) pool() lane {
	l.isOld = false
	return l
}

// limit returns how many keys of a lane may be active.
func (ls *lanes) limit(l lane) int {
	switch {
	case l.isSweep():
		return sweepWorkers
	case l.needsNoContent():
		return ls.workers
	}
	return permits[l.permitClass-1]
}

// hasRoom reports whether a lane has a free worker.
func (ls *lanes) hasRoom(l lane) bool {
	return ls.activeCount[quota{lane: l.pool()}] < ls.limit(l)
}

// hasRoomFor reports whether a repository may have another worker of a lane. A repository gets at most
// PerRepository workers, and at most half of the permits of a permit lane.
func (ls *lanes) hasRoomFor(l lane, repository string) bool {
	limit := PerRepository
	if l.isPermitLane() {
		limit = min(limit, ls.limit(l)/2)
	}
	return ls.activeCount[quota{l.pool(), repository}] < limit
}

// add puts a key into its lane.
func (ls *lanes) add(e entry) { putEntry(ls.ready, e.lane, e) }

// remove takes a queued key out of its lane, or out of the overflow if it was set aside.
func (ls *lanes) remove(e entry) {
	if wasReady := dropEntry(ls.ready, e.lane, e); !wasReady {
		dropEntry(ls.overflow, quota{e.lane, e.key.Repository}, e)
		return
	}

	// This key may have come back from the overflow to use a free worker. Now that it leaves, bring back the
	// next key of its repository instead.
	ls.readmit(e.lane, e.key.Repository)
}

// take returns the next key for which a worker is free, and counts it as active. Higher priorities come first,
// and the lanes of the sweep come last.
func (ls *lanes) take() (entry, bool) {
	for p := transferv1.Priority_PRIORITY_URGENT; p > 0; p-- {
		// Class 0 is the lane without content, and the others are the permit lanes.
		for class := 0; class <= len(permits); class++ {
			if e, ok := ls.takeFrom(lane{priority: p, permitClass: class}); ok {
				return e, true
			}
		}
	}
	return ls.takeFromSweep()
}

// takeFromSweep is take for the two lanes of the sweep. It prefers sweptLane, except when it is the turn of
// oldLane.
func (ls *lanes) takeFromSweep() (entry, bool) {
	order := []lane{sweptLane, oldLane}
	if isOldTurn := (ls.sweptCount+1)%oldEvery == 0; isOldTurn {
		order = []lane{oldLane, sweptLane}
	}

	for _, l := range order {
		if e, ok := ls.takeFrom(l); ok {
			ls.sweptCount++
			return e, true
		}
	}
	return entry{}, false
}

// takeFrom is take for one lane. It moves the keys whose repository may not have another worker to the
// overflow.
func (ls *lanes) takeFrom(l lane) (entry, bool) {
	for ls.ready[l] != nil && ls.hasRoom(l) {
		e, _ := ls.ready[l].Min()
		dropEntry(ls.ready, l, e)
		if ls.hasRoomFor(l, e.key.Repository) {
			ls.addActive(e, 1)
			return e, true
		}
		putEntry(ls.overflow, quota{l, e.key.Repository}, e)
	}
	return entry{}, false
}

// freeWorker frees the worker of an active key, and readmits the next key of the same repository from the
// overflow. The two lanes of the sweep share their workers, so each of them readmits a key.
func (ls *lanes) freeWorker(e entry) {
	ls.addActive(e, -1)
	ls.readmit(e.lane.pool(), e.key.Repository)
	if e.lane.pool() == sweptLane {
		ls.readmit(oldLane, e.key.Repository)
	}
}

// addActive adds n to the number of active keys of the entry's lane, in total and for its repository.
func (ls *lanes) addActive(e entry, n int) {
	if e.lane == noLane {
		return
	}

	total := quota{lane: e.lane.pool()}
	ofRepository := quota{e.lane.pool(), e.key.Repository}
	for _, counter := range []quota{total, ofRepository} {
		ls.activeCount[counter] += n
		if ls.activeCount[counter] == 0 {
			delete(ls.activeCount, counter)
		}
	}
}

// readmit moves the first key of a repository's overflow back to its lane.
func (ls *lanes) readmit(l lane, repository string) {
	if overflow := ls.overflow[quota{l, repository}]; overflow != nil {
		e, _ := overflow.Min()
		dropEntry(ls.overflow, quota{l, repository}, e)
		ls.add(e)
	}
}

// putEntry adds an entry to the list lists[name], which it creates if necessary.
func putEntry[K comparable](lists map[K]sorted.Set[entry], name K, e entry) {
	if lists[name] == nil {
		lists[name] = sorted.New(func(a, b entry) bool { return a.ticket < b.ticket })
	}
	lists[name].Set(e)
}

// dropEntry removes an entry from the list lists[name], and reports whether it was there. It deletes a list
// that becomes empty.
func dropEntry[K comparable](lists map[K]sorted.Set[entry], name K, e entry) (found bool) {
	if list := lists[name]; list != nil {
		_, found = list.Delete(e)
		if list.Len() == 0 {
			delete(lists, name)
		}
	}
	return found
}
