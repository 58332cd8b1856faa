package queue

import (
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// When a bandwidth budget stops a link, very many keys may wait for the event Link. They can go on when the stop
// is lifted, or when a site above imports the content from a disk. But this site gets no notification when that
// happens further up the tree.
//
// So from time to time the queue tries one waiting key of the highest priority, the probe. If the probe soon
// waits for the link again, the link is still stopped. Otherwise the queue wakes all keys that wait for it.

const (
	// The pause between two probes doubles from minProbePause to maxProbePause. It does not grow for urgent keys.
	minProbePause = time.Second
	maxProbePause = 30 * time.Second
	// probeTimeout is how long a probe may run before the link counts as open.
	probeTimeout = maxProbePause
	// minReopenDelay is the shortest wait for the announced end of a stop. It allows for a parent whose clock is a little
	// behind.
	minReopenDelay = 200 * time.Millisecond
)

// linkProbes is the state of the probes. Queue.mu guards it.
type linkProbes struct {
	// alarm starts the next probe, or ends the running probe.
	alarm alarm
	// runningKey is the key that is being tried as the probe. It is the zero key if no probe is running.
	runningKey Key
	// pause is the current time between two probes.
	pause time.Duration
	// lastReset is when all keys that waited for the link were last woken.
	lastReset time.Time
}

func (p *linkProbes) reset() {
	p.alarm.stop()
	*p = linkProbes{lastReset: time.Now()}
}

// isRunning reports whether a key is being tried as the probe.
func (p *linkProbes) isRunning() bool { return p.runningKey != Key{} }

// planProbe is called after each attempt, with q.mu held. If the result shows that content can arrive again,
// it wakes all keys that wait for the link. If the key must wait for the link, it schedules the next probe.
func (q *Queue) planProbe(e entry, result Result) {
	isProbe := q.probes.runningKey == e.key
	// A key that waits for a permit has not tried the link yet.
	probePassed := isProbe && result.Wait&(Link|Permit) == 0
	hasNewImport := result.Imported.After(q.probes.lastReset)
	if probePassed || hasNewImport {
		q.wakeAll(Link, nil /* match */)
		return
	}
	if result.Wait&Link == 0 {
		return
	}

	if e.lane.priority == transferv1.Priority_PRIORITY_URGENT {
		q.probes.pause = 0
	}
	delay := q.probes.nextDelay(result.Reopens)

	// If the probe itself has found the link stopped, the alarm still has its timeout, which must be replaced.
	if isProbe || q.probes.needsAlarm(delay) {
		q.probes.runningKey = Key{}
		q.probes.alarm.set(&q.mu, delay, q.probeLink)
	}
}

// nextDelay returns the time until the next probe. That is the current pause, unless the stop ends sooner.
// reopens is the announced end of the stop, or zero if there is none.
func (p *linkProbes) nextDelay(reopens time.Time) time.Duration {
	delay := max(p.pause, minProbePause)
	if reopens.IsZero() {
		return delay
	}
	return min(delay, max(time.Until(reopens), minReopenDelay))
}

// needsAlarm reports whether the alarm must be set anew for a probe that is wanted after delay.
func (p *linkProbes) needsAlarm(delay time.Duration) bool {
	if !p.alarm.isSet() {
		return true
	}
	if p.isRunning() {
		return false // the alarm has the timeout of that probe
	}
	return delay < time.Until(p.alarm.due) // a planned probe is never put off
}

// probeLink starts a probe with a waiting key of the highest priority. The alarm calls it with q.mu held.
func (q *Queue) probeLink() {
	p := &q.probes
	if p.isRunning() {
		// The previous probe has run for probeTimeout without being stopped, so the link seems to work.
		q.wakeAll(Link, nil /* match */)
		return
	}

	var next *waiter
	for _, w := range q.waiters[Link] { // in random order
		if next == nil || w.lane.priority > next.lane.priority {
			next = w
		}
	}
	if next == nil {
		// No key waits for the link any more. wakeAll also resets the probes.
		q.wakeAll(Link, nil /* match */)
		return
	}

	p.runningKey = next.key
	p.pause = min(2*max(p.pause, minProbePause), maxProbePause)
	p.alarm.set(&q.mu, probeTimeout, q.probeLink)
	q.addLocked(next.key, Prompted)
}

// LinkProbe returns the key that is being tried as a probe, or the zero key.
func (q *Queue) LinkProbe() Key {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.probes.runningKey
}
