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
	// workerFirst is how long the checks wait for the first look of a worker, so that a slow registry is not asked twice.
	workerFirst = time.Second
	// MaxChecks of one change take 51 seconds. After them, a push at headquarters is reported as unpublished,
	// and checked less and less often for checkLateFor.
	MaxChecks    = 11
	checkLateFor = time.Hour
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
	noted   time.Time // when the notification came
	Checks  int       // done so far
	Seen    bool      // the registry has answered since
	served  string    // the digest that it showed then
}

// isReflectedBy reports whether a registry that shows a digest, or nothing, shows the change.
func (n Announcement) isReflectedBy(digest string) bool {
	switch {
	case n.Deleted:
		return digest == "" || n.Digest != "" && digest != n.Digest
	case n.Digest == "":
		return digest != ""
	}
	return digest == n.Digest
}

// announced has the newest announcement of each key, until a worker has seen the change. Safe for concurrent
// use.
type announced struct {
	Due *queue.Queue // of checks

	mu sync.Mutex
	of map[queue.Key]Announcement
}

// newAnnounced returns an empty announced.
func newAnnounced() *announced {
	return &announced{Due: queue.NewQueue(), of: map[queue.Key]Announcement{}}
}

// Note adds an announcement. It returns false if a newer one is known or there are too many.
func (s *announced) Note(k queue.Key, n Announcement) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	last, known := s.of[k]
	if known && last.At.After(n.At) || !known && len(s.of) >= maxAnnounced {
		return false
	}
	n.noted = time.Now()
	s.of[k] = n
	return true
}

// Get returns the announcement of a key.
func (s *announced) Get(k queue.Key) (Announcement, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n, ok := s.of[k]
	return n, ok
}

func (s *announced) forget(k queue.Key) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.of, k)
}

// Expects reports whether a push of k was announced a moment ago, and the registry will soon show it instead
// of digest.
func (s *announced) Expects(k queue.Key, digest string) bool {
	n, ok := s.Get(k)
	return ok && !n.Deleted && n.Checks < earlyChecks && !n.isReflectedBy(digest)
}

// NoteServed notes what the registry showed to a worker at a time. If it showed the change, the worker acts on
// it, so the announcement is forgotten.
func (s *announced) NoteServed(k queue.Key, digest string, asked time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n, ok := s.of[k]
	switch {
	case !ok || asked.Before(n.noted):
	case n.isReflectedBy(digest):
		delete(s.of, k)
	default:
		n.Seen = true
		n.served = digest
		s.of[k] = n
	}
}

// noteCheck notes the result of a check. It reports whether a worker should process k now, and how long to
// wait before the next check; 0: there is none. missing says that a push is still expected after the last
// check.
func (s *announced) noteCheck(
	k queue.Key, was Announcement, digest string, err error, missing bool,
) (work bool, again time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n, ok := s.of[k]
	if !ok || !n.noted.Equal(was.noted) {
		return false, 0 // a worker has seen the change, or a newer announcement has its own checks
	}
	n.Checks++
	work = n.Checks == earlyChecks // what the registry shows now is taken as it is
	if err == nil {
		// The announcement stays until a worker has seen the change: another replica may answer the worker.
		work = work || n.isReflectedBy(digest) || n.Seen && n.served != digest
		n.Seen = true
		n.served = digest
	}
	_, fallback := registry.IsFallbackTag(k.Tag)
	if age := time.Since(n.noted); n.Checks >= MaxChecks && missing && age < checkLateFor {
		s.of[k] = n
		return work || err != nil && n.Checks == MaxChecks, max(age/4, registry.RetryAfter(err))
	}
	if n.Checks >= MaxChecks || fallback && err == nil && n.isReflectedBy(digest) {
		delete(s.of, k)
		return work || err != nil, 0 // a worker retries until the registry answers
	}
	s.of[k] = n
	return work, max(FirstCheck<<n.Checks, registry.RetryAfter(err))
}
