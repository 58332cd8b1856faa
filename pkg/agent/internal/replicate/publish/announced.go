package publish

import (
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
)

// A registry may send a notification before it shows the change: the distribution registry reports a push and
// then writes the tag, and a cache in front of a registry shows the old tag for a while. So the agent asks
// again until the registry shows the announced change. What it doesn't show within a minute is left to the
// sweep.
const (
	// FirstCheck is the wait before the first check of an announced change. It doubles with each check.
	FirstCheck = 25 * time.Millisecond
	// workerHeadStart is how long the checks wait for the first look of a worker, so that a slow registry is not asked twice.
	workerHeadStart = time.Second
	// MaxChecks of one change take 51 seconds. After them, a push at headquarters is reported as unpublished,
	// and checked less and less often for lateCheckPeriod.
	MaxChecks       = 11
	lateCheckPeriod = time.Hour
	// earlyChecks take 1.6 seconds. Until then the registry is expected to show the change at any moment.
	earlyChecks = 6
	// Checkers is how many checks run at once. They are not workers, so a check never delays work on its ref.
	Checkers = 2 * queue.PerRepository
	// maxAnnounced bounds the remembered announcements. Further changes are checked once, and then by the
	// sweep.
	maxAnnounced = 10_000
)

// Announcement is a change that the registry has reported and that no worker has seen yet.
type Announcement struct {
	Deleted bool
	Digest  string    // what was pushed or deleted; empty: not reported
	At      time.Time // when it happened, by the registry's clock
	notedAt time.Time // when the notification came
	Checks  int       // done so far
	Seen    bool      // the registry has answered since
	served  string    // the digest that it showed then
}

// isReflectedBy reports whether a registry that shows a digest, or nothing, shows the change.
func (a Announcement) isReflectedBy(digest string) bool {
	switch {
	case a.Deleted:
		return digest == "" || a.Digest != "" && digest != a.Digest
	case a.Digest == "":
		return digest != ""
	}
	return digest == a.Digest
}

// announcements has the newest announcement of each key, until a worker has seen the change. Safe for concurrent
// use.
type announcements struct {
	Due *queue.Queue // of checks

	mu    sync.Mutex
	byKey map[queue.Key]Announcement
}

// newAnnouncements returns an empty announced.
func newAnnouncements() *announcements {
	return &announcements{Due: queue.NewQueue(), byKey: map[queue.Key]Announcement{}}
}

// Note adds an announcement. It returns false if a newer one is known or there are too many.
func (s *announcements) Note(key queue.Key, change Announcement) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	last, known := s.byKey[key]
	if known && last.At.After(change.At) || !known && len(s.byKey) >= maxAnnounced {
		return false
	}
	change.notedAt = time.Now()
	s.byKey[key] = change
	return true
}

// Get returns the announcement of a key.
func (s *announcements) Get(key queue.Key) (Announcement, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change, ok := s.byKey[key]
	return change, ok
}

func (s *announcements) forget(key queue.Key) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.byKey, key)
}

// Expects reports whether a push of k was announced a moment ago, and the registry will soon show it instead
// of digest.
func (s *announcements) Expects(key queue.Key, digest string) bool {
	change, ok := s.Get(key)
	return ok && !change.Deleted && change.Checks < earlyChecks && !change.isReflectedBy(digest)
}

// NoteServed notes what the registry showed to a worker at a time. If it showed the change, the worker acts on
// it, so the announcement is forgotten.
func (s *announcements) NoteServed(key queue.Key, digest string, askedAt time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change, ok := s.byKey[key]
	switch {
	case !ok || askedAt.Before(change.notedAt):
	case change.isReflectedBy(digest):
		delete(s.byKey, key)
	default:
		change.Seen = true
		change.served = digest
		s.byKey[key] = change
	}
}

// noteCheck notes the result of a check. It reports whether a worker should process k now, and how long to
// wait before the next check; 0: there is none. missing says that a push is still expected after the last
// check.
func (s *announcements) noteCheck(
	key queue.Key, checked Announcement, digest string, err error, isMissing bool,
) (needsWorker bool, nextCheck time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change, ok := s.byKey[key]
	if !ok || !change.notedAt.Equal(checked.notedAt) {
		return false, 0 // a worker has seen the change, or a newer announcement has its own checks
	}
	change.Checks++
	needsWorker = change.Checks == earlyChecks // what the registry shows now is taken as it is
	if err == nil {
		// The announcement stays until a worker has seen the change: another replica may answer the worker.
		needsWorker = needsWorker || change.isReflectedBy(digest) || change.Seen && change.served != digest
		change.Seen = true
		change.served = digest
	}
	_, isFallback := registry.IsFallbackTag(key.Tag)
	if age := time.Since(change.notedAt); change.Checks >= MaxChecks && isMissing && age < lateCheckPeriod {
		s.byKey[key] = change
		return needsWorker || err != nil && change.Checks == MaxChecks, max(age/4, registry.RetryAfter(err))
	}
	if change.Checks >= MaxChecks || isFallback && err == nil && change.isReflectedBy(digest) {
		delete(s.byKey, key)
		return needsWorker || err != nil, 0 // a worker retries until the registry answers
	}
	s.byKey[key] = change
	return needsWorker, max(FirstCheck<<change.Checks, registry.RetryAfter(err))
}
