package publish

import (
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
)

// A registry may send the notification of a change before it serves the change. The distribution registry
// reports a push and only then writes the tag, and a cache in front of a registry serves the old tag for a
// while. So the agent remembers each notification as an announcement, and checks the registry again and again
// until it serves the change (see announced_checks.go). A change that is not served within a minute is left to
// the sweep.
const (
	// FirstCheck is the wait before the first check of an announced change. It doubles with each check.
	FirstCheck = 25 * time.Millisecond
	// workerHeadStart is how long the checks wait for a worker to read the tag first, so that a slow registry
	// does not get the same request twice.
	workerHeadStart = time.Second

	// MaxChecks is the number of regular checks of one change, which take 51 seconds in total.
	MaxChecks = 11
	// lateCheckPeriod is how long after its notification a push at headquarters is checked, if it is still
	// missing after MaxChecks. Such a push is reported as unpublished, and is checked less and less often.
	lateCheckPeriod = time.Hour
	// lateCheckDivisor sets the wait between these late checks: it is the age of the announcement divided by this number.
	lateCheckDivisor = 4
	// earlyChecks is the number of checks during which the registry is expected to serve the change at any
	// moment. They take 1.6 seconds in total.
	earlyChecks = 6

	// Checkers is the number of checks that run at the same time. Checks do not use the workers of the
	// reconciler, so a check never delays the work on its ref.
	Checkers = 2 * queue.PerRepository
	// maxAnnounced is the number of announcements that are remembered. Further changes are read once by a
	// worker, and are then left to the sweep.
	maxAnnounced = 10_000
)

// Announcement is a change that the registry has reported in a notification, and that no worker has seen in
// the registry yet.
type Announcement struct {
	// Deleted is true for a deletion, and false for a push.
	Deleted bool
	// Digest is the digest that was pushed or deleted. It is empty if the notification had none.
	Digest string
	// At is when the change happened, by the registry's clock.
	At time.Time
	// notedAt is when the notification arrived.
	notedAt time.Time

	// Checks is the number of checks so far.
	Checks int
	// Seen is true if the registry has answered a check or a worker since the notification.
	Seen bool
	// served is the digest in the last of these answers.
	served string
	// hasAppeared is true once a check has seen the change. Any other answer after that comes from a later change.
	hasAppeared bool
}

// isReflectedBy reports whether the change is visible in a registry that serves the given digest for the tag.
// digest is empty if the tag is missing. The change is visible in these cases:
//
//   - A deletion: the tag is missing, or points to another image than the deleted one.
//   - A push whose digest is not known: the tag exists.
//   - Any other push: the tag points to the pushed image.
func (a Announcement) isReflectedBy(digest string) bool {
	switch {
	case a.Deleted:
		isReplaced := a.Digest != "" && digest != a.Digest
		return digest == "" || isReplaced
	case a.Digest == "":
		return digest != ""
	}
	return digest == a.Digest
}

// noteAnswer notes the digest that the registry has served. It reports whether a worker has something to do:
// the change has appeared, or the answer differs from the last one.
func (a *Announcement) noteAnswer(digest string) (needsWorker bool) {
	hasChanged := a.Seen && a.served != digest
	a.Seen = true
	a.served = digest

	if a.isReflectedBy(digest) {
		a.hasAppeared = true
		return true
	}
	return hasChanged
}

// announcements holds the newest announcement for each key, until a worker has seen the change or the checks
// have ended. It is safe for concurrent use.
//
// A key names a tag, or a manifest by its digest. Two kinds of goroutines read it in the registry. A worker of
// the reconciler acts on what it reads, and calls NoteServed. A check only watches for the change, calls
// noteCheck, and has the key queued for a worker when there is something to do.
type announcements struct {
	// Due is the queue of the checks. A key waits there until its next check is due.
	Due *queue.Queue

	mu    sync.Mutex
	byKey map[queue.Key]Announcement
}

// newAnnouncements returns an empty set of announcements.
func newAnnouncements() *announcements {
	return &announcements{Due: queue.NewQueue(), byKey: map[queue.Key]Announcement{}}
}

// Note adds the announcement for a key. It adds nothing and returns false if the key has a newer announcement,
// or if there are too many.
func (s *announcements) Note(key queue.Key, change Announcement) (added bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	last, known := s.byKey[key]
	if known && last.At.After(change.At) {
		return false
	}
	if !known && len(s.byKey) >= maxAnnounced {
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

// Expects reports whether a push to a key was announced a moment ago, so that the registry will probably soon
// serve it instead of the given digest.
func (s *announcements) Expects(key queue.Key, digest string) bool {
	change, ok := s.Get(key)
	isFreshPush := ok && !change.Deleted && change.Checks < earlyChecks
	return isFreshPush && !change.isReflectedBy(digest)
}

// NoteServed notes the digest that the registry has served to a worker which asked at askedAt. If that digest
// reflects the change, the worker handles it, so the announcement is removed.
func (s *announcements) NoteServed(key queue.Key, digest string, askedAt time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()

	change, ok := s.byKey[key]
	switch {
	case !ok || askedAt.Before(change.notedAt):
		// An answer from before the notification proves nothing about the change.
	case change.isReflectedBy(digest):
		delete(s.byKey, key)
	default:
		change.Seen = true
		change.served = digest
		s.byKey[key] = change
	}
}

// noteCheck notes the result of a check. checked is the announcement for which the check began. digest and err
// are the registry's answer. isMissing is true for a push that the registry does not serve, and that must still
// be published.
//
// needsWorker is true if a worker should process the key now. nextCheck is the wait before the next check, or
// 0 if the checks have ended.
func (s *announcements) noteCheck(
	key queue.Key, checked Announcement, digest string, err error, isMissing bool,
) (needsWorker bool, nextCheck time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()

	change, ok := s.byKey[key]
	if !ok || !change.notedAt.Equal(checked.notedAt) {
		return false, 0 // A worker has seen the change, or a newer announcement has its own checks.
	}

	change.Checks++
	if err == nil {
		needsWorker = change.noteAnswer(digest)
	}
	if change.Checks == earlyChecks {
		needsWorker = true // When the early checks are over, a worker acts on whatever the registry serves.
	}

	// Even a change that has appeared stays announced until a worker has seen it, since the worker's request may
	// reach another replica of the registry. But no worker reads a fallback tag (the list of an image's
	// referrers), so its checks end here.
	_, isFallback := registry.IsFallbackTag(key.Tag)
	isFallbackServed := isFallback && err == nil && change.isReflectedBy(digest)
	age := time.Since(change.notedAt)

	switch {
	case change.Checks < MaxChecks && !isFallbackServed:
		// The regular checks continue, and the wait doubles.
		s.byKey[key] = change
		return needsWorker, max(FirstCheck<<change.Checks, registry.RetryAfter(err))

	case change.Checks >= MaxChecks && isMissing && age < lateCheckPeriod:
		// A missing push gets late checks, with growing waits.
		s.byKey[key] = change
		hasLastRegularCheckFailed := err != nil && change.Checks == MaxChecks
		return needsWorker || hasLastRegularCheckFailed, max(age/lateCheckDivisor, registry.RetryAfter(err))

	default:
		// The checks end. After an error, a worker retries until the registry answers.
		delete(s.byKey, key)
		return needsWorker || err != nil, 0
	}
}
