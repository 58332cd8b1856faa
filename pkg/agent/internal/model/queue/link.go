package queue

import (
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// When a budget stops a link, very many keys may wait for the event Link. This site gets no notification when
// a stop further up the tree is lifted, or when its parent imports content from a disk. So from time to time
// the queue tries one waiting key of the highest priority, the probe. If the probe soon waits for the link
// again, the link is still stopped. Otherwise the queue wakes all keys that wait for it.

const (
	// The pause between two probes doubles from minProbePause to maxProbePause. It does not grow for urgent keys.
	// maxProbePause is also how long a probe may run before all keys are woken.
	minProbePause = time.Second
	maxProbePause = 30 * time.Second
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

// planProbe is called after each attempt, with q.mu held. It wakes all keys that wait for the link in two
// cases:
//
//   - The attempt was the probe, and has ended without a wait for the link or a permit.
//   - A site above has imported content from a disk since the keys were last woken.
//
// Otherwise, if the key of the attempt waits for the link, planProbe schedules the next probe.
func (q *Queue) planProbe(e entry, result Result) {
	probes := &q.probes
	isProbe := probes.runningKey == e.key
	probePassed := isProbe && result.Wait&(Link|Permit) == 0
	hasNewImport := result.Imported.After(probes.lastReset)
	if hasNewImport || probePassed {
		q.wakeAll(Link, nil)
		return
	}
	if result.Wait&Link == 0 {
		return
	}

	if e.lane.priority == transferv1.Priority_PRIORITY_URGENT {
		probes.pause = 0
	}
	pause := max(probes.pause, minProbePause)
	if !result.Reopens.IsZero() {
		pause = min(pause, max(time.Until(result.Reopens), minReopenDelay))
	}

	// Set the alarm if the probe has just failed, if no alarm is set, or if the next probe would then start
	// sooner.
	advancesNextProbe := probes.runningKey == (Key{}) && pause < time.Until(probes.alarm.due)
	if isProbe || probes.alarm.timer == nil || advancesNextProbe {
		probes.runningKey = Key{}
		probes.alarm.set(&q.mu, pause, q.probeLink)
	}
}

// probeLink starts a probe with a waiting key of the highest priority. The alarm calls it with q.mu held.
func (q *Queue) probeLink() {
	var next *waiter
	for _, w := range q.waiters[Link] { // in random order
		if next == nil || w.lane.priority > next.lane.priority {
			next = w
		}
	}

	p := &q.probes

	// Start no probe in two cases. If no key waits, wakeAll only resets the probes. If the previous probe
	// still runs after maxProbePause, the link seems to work, so wake all keys.
	if next == nil || p.runningKey != (Key{}) {
		q.wakeAll(Link, nil)
		return
	}

	p.runningKey = next.key
	p.pause = min(2*max(p.pause, minProbePause), maxProbePause)
	p.alarm.set(&q.mu, maxProbePause, q.probeLink)
	q.addLocked(next.key, Prompted)
}

// LinkProbe returns the key that is being tried as a probe, or the zero key.
func (q *Queue) LinkProbe() Key {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.probes.runningKey
}
