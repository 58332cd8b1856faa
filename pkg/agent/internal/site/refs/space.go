package refs

import (
	"maps"
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A registry says that it is full only when it gets the bytes. If all refs tried, they would evict each other from the
// spool, and cross the link again at each attempt. So only the ref that needs the least space keeps trying. Its content
// stays in the spool, and those that need as much wait until the registry accepts it.

// shortageTimeout is how long a refusal counts if its ref is not tried again.
const shortageTimeout = 3 * queue.BackoffMax

// Shortage says that the registry had no space for the missing bytes of a ref. As an error, it is why another ref is not
// tried.
type Shortage struct {
	Ref       catalog.Ref
	Bytes     int64
	Err       error
	refusedAt time.Time
}

func (s Shortage) Error() string { return s.Err.Error() }
func (s Shortage) Unwrap() error { return s.Err }

// IsFresh reports whether the registry has refused the ref only just now, so that another attempt would tell nothing new.
func (s Shortage) IsFresh() bool { return time.Since(s.refusedAt) < time.Second }

// blocks reports whether a ref that lacks some bytes would be refused, too.
func (s Shortage) blocks(ref catalog.Ref, bytes int64) bool {
	return time.Since(s.refusedAt) < shortageTimeout && ref != s.Ref && bytes >= s.Bytes
}

// NoteShortage notes a refusal in a project, or with "" in the whole registry. It counts while its ref is refused.
func (t *Table) NoteShortage(project string, shortage Shortage) {
	t.apply(shortage.Ref, keepState, func(p *treev1.PendingRef) {
		p.Refused = true
		shortage.refusedAt = time.Now()
		previous := t.shortages[project]
		if previous.blocks(shortage.Ref, shortage.Bytes) {
			return
		}
		t.shortages[project] = shortage
		if previous.Err != nil && shortage.Bytes > previous.Bytes { // a ref that waits may now need the least
			t.deps.Queue.Wake(queue.Space)
		}
	})
}

// ShortageFor returns why some bytes of a ref can't fit into a project.
func (t *Table) ShortageFor(project string, ref catalog.Ref, bytes int64) (_ Shortage, found bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, scope := range []string{"", project} {
		if s := t.shortages[scope]; s.blocks(ref, bytes) {
			return s, true
		}
	}
	return Shortage{}, false
}

// NoteDiskHasRoom notes that the disk has room for a ref. If it had none before, the ref stops saying so, since its bytes may take hours.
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

// endShortage ends the waits behind a ref that is no longer refused.
func (t *Table) endShortage(ref catalog.Ref) {
	before := len(t.shortages)
	maps.DeleteFunc(t.shortages, func(_ string, s Shortage) bool { return s.Ref == ref })
	if len(t.shortages) < before {
		t.deps.Queue.Wake(queue.Space)
	}
}
