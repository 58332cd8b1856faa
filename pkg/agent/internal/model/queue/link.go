package queue

import (
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// Very many keys may wait for a stopped link. Nothing tells this site when a stop further up is lifted, or when its
// parent gets content from a disk. So from time to time one key of the highest priority is tried as a probe. Unless
// that soon waits for the link again, all are tried.

const (
	// The time between two probes doubles from firstProbe to lastProbe, unless they are urgent. A probe may take as long as
	// lastProbe.
	firstProbe, lastProbe = time.Second, 30 * time.Second
	// soonestProbe allows for a parent whose clock is a little behind.
	soonestProbe = 200 * time.Millisecond
)

// linkProbes is the state of the probes. Queue.mu guards it.
type linkProbes struct {
	alarm alarm // for the next probe, or for the end of the running one
	probe Key   // zero: none is running
	pause time.Duration
	since time.Time // when all keys were last tried
}

func (p *linkProbes) reset() {
	p.alarm.stop()
	*p = linkProbes{since: time.Now()}
}

// noteLink plans the next probe after an attempt.
func (q *Queue) noteLink(e entry, r Result) {
	p := &q.link
	if r.Imported.After(p.since) || p.probe == e.key && r.Wait&(Link|Permit) == 0 {
		q.wakeAll(Link, nil)
		return
	}
	if r.Wait&Link == 0 {
		return
	}
	if e.lane.priority == transferv1.Priority_PRIORITY_URGENT {
		p.pause = 0
	}
	pause := max(p.pause, firstProbe)
	if !r.Reopens.IsZero() {
		pause = min(pause, max(time.Until(r.Reopens), soonestProbe))
	}
	if p.probe == e.key || p.alarm.timer == nil || p.probe == (Key{}) && pause < time.Until(p.alarm.due) {
		p.probe = Key{}
		p.alarm.set(&q.mu, pause, q.probeLink)
	}
}

func (q *Queue) probeLink() {
	var next *waiter
	for _, w := range q.waiters[Link] { // in random order
		if next == nil || w.lane.priority > next.lane.priority {
			next = w
		}
	}
	p := &q.link
	if next == nil || p.probe != (Key{}) {
		q.wakeAll(Link, nil)
		return
	}
	p.probe = next.key
	p.pause = min(2*max(p.pause, firstProbe), lastProbe)
	p.alarm.set(&q.mu, lastProbe, q.probeLink)
	q.addLocked(next.key, Prompted)
}

// LinkProbe returns the key that is being tried as a probe, or the zero key.
func (q *Queue) LinkProbe() Key {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.link.probe
}
