package queue

import (
	"maps"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// Any part may wake a key, and so may the key's own attempt. A mistake can thus make a key wake itself, or two keys
// wake each other, without end. The queue makes such a loop harmless.
//
// A streak is a row of attempts for one key, each of which was woken right after the one before. After freeAttempts,
// each attempt of a streak is followed by a pause, which doubles. A key that is woken during its pause counts as queued,
// but it enters its lane only when the pause ends. So no wake-up is lost.
//
// Busy keys are no loop as long as the site gets somewhere. So any progress ends all streaks: see NoteProgress.

const (
	// freeAttempts is the length of a streak that needs no pause. Ordinary work takes only a few attempts in a row.
	freeAttempts = 10
	// The pause of a streak doubles from minStreakPause to maxStreakPause.
	minStreakPause = 10 * time.Millisecond
	maxStreakPause = 5 * time.Second
	// streakTimeout is the time after a pause, or after an attempt without one, in which the next attempt must end to
	// continue the streak.
	streakTimeout = time.Second
)

// streak is the state of one key's streak. Queue.mu guards it.
type streak struct {
	attempts int
	// pause is the length of the last pause. alarm is set while that pause lasts.
	pause time.Duration
	alarm alarm
	// expires is when the streak ends without another attempt.
	expires time.Time
}

// NoteProgress ends all streaks and their pauses. Call it when the site has got something new, such as a change of the catalog
// or an image. Never call it for something that an attempt can repeat.
func (q *Queue) NoteProgress() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.endStreaks()
}

// Pause returns the length of the pause that slows a key down now, or 0 if there is none.
func (q *Queue) Pause(k Key) time.Duration {
	q.mu.Lock()
	defer q.mu.Unlock()

	if !q.isPaused(k) {
		return 0
	}
	return q.streaks[k].pause
}

func (q *Queue) isPaused(k Key) bool { return q.streaks[k] != nil && q.streaks[k].alarm.isSet() }

// isPaced reports whether pauses apply to the keys of a lane. Urgent work never waits, the sweep has its own pace, and a key that
// has got its permit only continues its attempt.
func (l lane) isPaced() bool {
	return l.needsNoContent() && !l.isSweep() && l.priority != transferv1.Priority_PRIORITY_URGENT
}

// extendStreak counts an attempt that has just ended, and begins a pause if the streak is long. The caller holds q.mu.
func (q *Queue) extendStreak(e entry, result Result) {
	// A wait for a permit only interrupts the attempt.
	isWholeAttempt := e.lane != noLane && result.Wait&Permit == 0
	if !isWholeAttempt || e.cause != Prompted {
		return
	}

	now := time.Now()
	q.pruneStreaks(now)
	s := q.streaks[e.key]
	if s == nil || now.After(s.expires) {
		s = &streak{}
		q.streaks[e.key] = s
	}

	s.attempts++
	if s.attempts >= freeAttempts {
		s.pause = min(max(2*s.pause, minStreakPause), maxStreakPause)
		s.alarm.set(&q.mu, s.pause, func() { q.resume(e.key) })
	}
	s.expires = now.Add(s.pause + streakTimeout)
}

// pruneStreaks frees the memory of the streaks that have expired, from time to time. The caller holds q.mu.
func (q *Queue) pruneStreaks(now time.Time) {
	if now.Sub(q.lastPruned) < maxStreakPause {
		return
	}
	q.lastPruned = now
	maps.DeleteFunc(q.streaks, func(_ Key, s *streak) bool { return now.After(s.expires) && !s.alarm.isSet() })
}

// endStreaks ends the streaks of all keys. The caller holds q.mu.
func (q *Queue) endStreaks() {
	for k := range q.streaks {
		q.endStreak(k)
	}
}

// endStreak ends the streak of a key, and its pause. The caller holds q.mu.
func (q *Queue) endStreak(k Key) {
	if q.isPaused(k) {
		q.streaks[k].alarm.stop()
		q.resume(k)
	}
	delete(q.streaks, k)
}

// resume lets a key enter its lane if it was woken during the pause that has just ended. The caller holds q.mu.
func (q *Queue) resume(k Key) {
	if e, queued := q.queued[k]; queued {
		q.enqueue(e, e.lane)
	}
}
