package refs

import (
	"maps"
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A registry reports that it is full only when it receives the bytes of an image. If all pending refs kept
// trying, they would evict each other from the spool, and cross the link again at each attempt. So only the
// ref that needs the least space keeps trying, and its content stays in the spool. The refs that need at least
// as much space wait until the registry has accepted it.

// shortageTimeout is how long a ShortageError blocks other refs if its own ref is not tried again.
const shortageTimeout = 3 * queue.BackoffMax

// ShortageError records a shortage: the registry had no space for a ref. It is also an error, which explains
// why another ref is not tried.
type ShortageError struct {
	// Ref is the ref that the registry has refused.
	Ref catalog.Ref
	// Bytes is how much space the missing content of the ref needs.
	Bytes int64
	// Err is the error of the refusal.
	Err error
	// refusedAt is set by NoteShortage.
	refusedAt time.Time
}

func (s ShortageError) Error() string { return s.Err.Error() }
func (s ShortageError) Unwrap() error { return s.Err }

// IsFresh reports whether the registry has only just refused the ref, so that another attempt would have the
// same result.
func (s ShortageError) IsFresh() bool { return time.Since(s.refusedAt) < time.Second }

// blocks reports whether the registry would also refuse another ref that needs the given number of bytes.
func (s ShortageError) blocks(ref catalog.Ref, bytes int64) bool {
	if time.Since(s.refusedAt) >= shortageTimeout {
		return false // this includes the zero value
	}
	return ref != s.Ref && bytes >= s.Bytes
}

// NoteShortage notes that a project of the registry had no space for a ref. An empty project stands for the
// whole registry. For each project, the table keeps the shortage of the ref that needs the least space. The
// shortage ends when that ref is no longer refused. NoteShortage does nothing if the ref is not pending.
func (t *Table) NoteShortage(project string, shortage ShortageError) {
	t.apply(shortage.Ref, keepState, func(p *treev1.PendingRef) {
		p.Refused = true
		t.keepSmallestShortage(project, shortage) // apply holds t.mu
	})
}

// keepSmallestShortage makes shortage that of a project, unless another ref that needs no more space was
// recently refused there. The caller must hold t.mu.
func (t *Table) keepSmallestShortage(project string, shortage ShortageError) {
	shortage.refusedAt = time.Now()

	previous := t.shortages[project]
	if previous.blocks(shortage.Ref, shortage.Bytes) {
		return
	}
	t.shortages[project] = shortage

	// The new shortage is larger if it is of the same ref, or if the previous one has timed out. One of the
	// waiting refs may then need the least space, so wake them.
	hadShortage := previous.Err != nil
	if hadShortage && shortage.Bytes > previous.Bytes {
		t.deps.Queue.Wake(queue.Space)
	}
}

// ShortageFor returns the shortage, in the whole registry or in the given project, that blocks a ref which
// needs the given number of bytes. found is false if the ref may be tried.
func (t *Table) ShortageFor(project string, ref catalog.Ref, bytes int64) (_ ShortageError, found bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, key := range []string{"", project} {
		if s := t.shortages[key]; s.blocks(ref, bytes) {
			return s, true
		}
	}
	return ShortageError{}, false
}

// NoteDiskHasRoom notes that the disk has room for a ref. If the last attempt failed for lack of room, that
// failure is removed from the report at once, since the new attempt may take hours.
func (t *Table) NoteDiskHasRoom(ref catalog.Ref) {
	if t.get(ref).lacksDiskRoom {
		t.apply(ref, keepState, func(p *treev1.PendingRef) {
			p.Refused = false
			p.Reason = ""
			p.Trouble = nil
			p.Attempts = 0
		})
	}
}

// endShortage removes the shortages of a ref that is no longer refused, and wakes the refs that wait for
// space. The caller must hold t.mu.
func (t *Table) endShortage(ref catalog.Ref) {
	before := len(t.shortages)
	maps.DeleteFunc(t.shortages, func(_ string, s ShortageError) bool { return s.Ref == ref })
	if len(t.shortages) < before {
		t.deps.Queue.Wake(queue.Space)
	}
}
