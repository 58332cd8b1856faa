package queue

import (
	"github.com/tidwall/btree"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// Keys wait in lines, first come, first served. Each line has workers of its own, so no line waits for another, and
// none starves. There is a line for each priority, whose workers never wait for the link. A key that needs the link
// changes to the line for its priority and its size: see place.go. The two lines of the sweep share their workers.

// line names a line.
type line struct {
	priority transferv1.Priority // not set for the sweep
	size     int                 // 0: the keys need no content, as far as is known. Else see sizeOf.
	old      bool                // for SweptOld
}

var (
	sweptLine = line{}
	oldLine   = line{old: true}
	// noLine is for a key whose holder is no worker.
	noLine = line{size: -1}
)

// oldEvery means that one in so many keys of the sweep is a SweptOld one, even if others wait.
const oldEvery = 4

// lineFor returns the line in which a key waits at first.
func lineFor(why Cause) line {
	switch why {
	case Prompted:
		return line{priority: transferv1.Priority_PRIORITY_BACKLOG}
	case SweptOld:
		return oldLine
	}
	return sweptLine
}

// entry is a key that is queued or active.
type entry struct {
	key    Key
	why    Cause
	line   line
	ticket uint64 // its place in any line. It keeps that until its work has ended or failed.
	wants  line   // the line in which an active key has found no place
}

// lines has the keys that wait, and counts those that are active.
type lines struct {
	workers int // for each priority
	tickets uint64
	swept   int                            // keys of the sweep so far
	ready   map[line]*btree.BTreeG[entry]  // by ticket
	held    map[share]*btree.BTreeG[entry] // keys of a repository that is as busy as it may be
	busy    map[share]int
}

// share is the part that a repository has of the workers of a line. Without a repository it is all of them.
type share struct {
	line       line
	repository string
}

func newLines() lines {
	return lines{workers: Workers, ready: map[line]*btree.BTreeG[entry]{}, held: map[share]*btree.BTreeG[entry]{},
		busy: map[share]int{}}
}

func (ls *lines) nextTicket() uint64 {
	ls.tickets++
	return ls.tickets
}

// pool returns the line whose workers serve l.
func (l line) pool() line {
	l.old = false
	return l
}

// limit returns how many keys of a line may be active.
func (ls *lines) limit(l line) int {
	switch {
	case l.priority == 0:
		return sweepWorkers
	case l.size == 0:
		return ls.workers
	}
	return places[l.size-1]
}

func (ls *lines) hasRoom(l line) bool { return ls.busy[share{line: l.pool()}] < ls.limit(l) }

// hasRoomFor reports whether a repository may have another worker of a line.
func (ls *lines) hasRoomFor(l line, repository string) bool {
	most := PerRepository
	if l.size > 0 {
		most = min(most, ls.limit(l)/2)
	}
	return ls.busy[share{l.pool(), repository}] < most
}

func (ls *lines) add(e entry) { put(ls.ready, e.line, e) }

// remove takes a waiting key out of its line.
func (ls *lines) remove(e entry) {
	if drop(ls.ready, e.line, e) {
		ls.unhold(e.line, e.key.Repository) // it may have been let go for a free worker
	} else {
		drop(ls.held, share{e.line, e.key.Repository}, e)
	}
}

// take returns the next key for which a worker is free, and counts it as active.
func (ls *lines) take() (e entry, ok bool) {
	for p := transferv1.Priority_PRIORITY_URGENT; p > 0; p-- {
		for size := range len(places) + 1 {
			if e, ok = ls.takeFrom(line{priority: p, size: size}); ok {
				return e, true
			}
		}
	}
	order := []line{sweptLine, oldLine}
	if ls.swept%oldEvery == oldEvery-1 {
		order = []line{oldLine, sweptLine}
	}
	for _, l := range order {
		if e, ok = ls.takeFrom(l); ok {
			ls.swept++
			break
		}
	}
	return e, ok
}

func (ls *lines) takeFrom(l line) (entry, bool) {
	for ls.ready[l] != nil && ls.hasRoom(l) {
		e, _ := ls.ready[l].Min()
		drop(ls.ready, l, e)
		if ls.hasRoomFor(l, e.key.Repository) {
			ls.count(e, 1)
			return e, true
		}
		put(ls.held, share{l, e.key.Repository}, e)
	}
	return entry{}, false
}

// leave frees the worker of an active key.
func (ls *lines) leave(e entry) {
	ls.count(e, -1)
	ls.unhold(e.line.pool(), e.key.Repository)
	if e.line.pool() == sweptLine {
		ls.unhold(oldLine, e.key.Repository)
	}
}

func (ls *lines) count(e entry, n int) {
	if e.line == noLine {
		return
	}
	for _, s := range []share{{line: e.line.pool()}, {e.line.pool(), e.key.Repository}} {
		if ls.busy[s] += n; ls.busy[s] == 0 {
			delete(ls.busy, s)
		}
	}
}

// unhold returns the first key that a repository has held back to its line.
func (ls *lines) unhold(l line, repository string) {
	if held := ls.held[share{l, repository}]; held != nil {
		e, _ := held.Min()
		drop(ls.held, share{l, repository}, e)
		ls.add(e)
	}
}

// put adds an entry to one of the lists in a map.
func put[K comparable](lists map[K]*btree.BTreeG[entry], name K, e entry) {
	if lists[name] == nil {
		lists[name] = btree.NewBTreeGOptions(func(a, b entry) bool { return a.ticket < b.ticket }, btree.Options{NoLocks: true})
	}
	lists[name].Set(e)
}

// drop removes an entry from one of the lists in a map, and reports whether it was there. No list stays empty.
func drop[K comparable](lists map[K]*btree.BTreeG[entry], name K, e entry) (found bool) {
	if list := lists[name]; list != nil {
		if _, found = list.Delete(e); list.Len() == 0 {
			delete(lists, name)
		}
	}
	return found
}
