package queue

import (
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// A key whose content must cross a stopped link is parked: it has no worker and no place, and there may be very many.
// Nothing tells this site when a stop further up is lifted, or when its parent gets content from a disk. So from time to
// time a parked key of the highest priority is tried as a probe. Unless that is soon parked again for the same reason, all
// are tried.

const (
	// The time between two probes doubles from firstProbe to lastProbe, unless they are urgent. A probe may take as long as
	// lastProbe.
	firstProbe, lastProbe = time.Second, 30 * time.Second
	// soonestProbe allows for a parent whose clock is a little behind.
	soonestProbe = 200 * time.Millisecond
	// longestPark bounds the wait of a key that no probe has chosen.
	longestPark = 24 * time.Hour
)

// parking is the state of the probes. Queue.mu guards it.
type parking struct {
	timer *time.Timer // for the next probe, or for the end of the running one; nil: there is neither
	due   time.Time   // of the timer
	probe Key         // zero: none is running
	pause time.Duration
	since time.Time // when all keys were last tried
}

// Park returns k because a link is stopped until some time, which is zero if it is not known. imported is when a source
// last got content from a disk. This is neither a failure nor a success.
func (q *Queue) Park(k Key, until, imported time.Time) {
	q.mu.Lock()
	defer q.mu.Unlock()
	priority := max(q.release(k).line.priority, transferv1.Priority_PRIORITY_BACKLOG)
	_, added := q.again[k]
	delete(q.again, k)
	delete(q.failed, k)
	switch {
	case q.stopped:
		return
	case added:
		q.addLocked(k, Prompted)
		return
	}
	q.waitLocked(k, longestPark, false, Prompted)
	q.timers[k].parked = priority
	p := &q.parking
	if priority == transferv1.Priority_PRIORITY_URGENT {
		p.pause = 0
	}
	if imported.After(p.since) {
		q.unpark()
		return
	}
	pause := max(p.pause, firstProbe)
	if !until.IsZero() {
		pause = min(pause, max(time.Until(until), soonestProbe))
	}
	if p.probe == k || p.timer == nil || p.probe == (Key{}) && pause < time.Until(p.due) {
		q.planProbe(Key{}, pause)
	}
}

// planProbe notes the running probe, and looks at the parked keys again after some time.
func (q *Queue) planProbe(running Key, wait time.Duration) {
	p := &q.parking
	p.stop()
	var timer *time.Timer
	timer = time.AfterFunc(wait, func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		if p.timer == timer {
			q.nextProbe()
		}
	})
	p.timer, p.due, p.probe = timer, time.Now().Add(wait), running
}

func (p *parking) stop() {
	if p.timer != nil {
		p.timer.Stop()
	}
	p.timer, p.probe = nil, Key{}
}

func (q *Queue) nextProbe() {
	var next Key
	var best transferv1.Priority
	for k, w := range q.timers { // in random order
		if w.parked > best {
			next, best = k, w.parked
		}
	}
	p := &q.parking
	if best == 0 || p.probe != (Key{}) {
		q.unpark()
		return
	}
	p.pause = min(2*max(p.pause, firstProbe), lastProbe)
	q.planProbe(next, lastProbe)
	q.addLocked(next, Prompted)
}

// Unpark adds all parked keys, because their content may be able to come now.
func (q *Queue) Unpark() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.unpark()
}

func (q *Queue) unpark() {
	q.parking.stop()
	q.parking.pause, q.parking.since = 0, time.Now()
	for k, w := range q.timers {
		if w.parked > 0 {
			q.addLocked(k, Prompted)
		}
	}
}
