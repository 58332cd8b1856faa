package refs

import (
	"cmp"
	"errors"
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Wait is what a step returns if it can't continue before an event. It is an error only so that it passes through the
// callers of the step, like fs.SkipDir. The worker gives it to Await and to the queue.
type Wait struct {
	For    queue.Event   // a single one
	After  time.Duration // the ref is tried again then, whatever happens; 0: at a sweep
	Reason *sentence.Sentence
	Cause  *treev1.Trouble

	Revision uint64 // of the record, if the ref may not be pending for it yet
	Digest   string // the digest of a tag that becomes Held
}

func (w *Wait) Error() string { return w.Reason.GetText() }

// Is lets packages below this one tell a wait from a failure.
func (w *Wait) Is(target error) bool { return target == causes.ErrWaits }

// WaitsFor reports whether an error is a wait for one of some events.
func WaitsFor(err error, events queue.Event) bool {
	w, ok := errors.AsType[*Wait](err)
	return ok && w.For&events != 0
}

// TagEvents are those for which only the tag waits. Other content of the ref can be fetched meanwhile.
const TagEvents = queue.OlderTags | queue.Set | queue.Thaw | queue.RolloutEnd

// Await reports that a ref waits. A wait without a reason is too short for that.
func (t *Table) Await(ref catalog.Ref, wait *Wait) {
	if wait.Reason == nil {
		return
	}
	tr := waits[wait.For]
	t.apply(ref, tr, func(p *treev1.PendingRef) {
		if wait.For == queue.Permit { // the attempt continues later, so its reason stays
			if p.Reason == "" {
				p.Reason, p.ReasonSentence = sentence.Fields(wait.Reason)
			}
			return
		}
		p.Revision = cmp.Or(wait.Revision, p.Revision)
		p.Trouble = wait.Cause
		p.NextAttempt = nil
		p.Reason, p.ReasonSentence = sentence.Fields(wait.Reason)
		if !tr.skipped { // else other refs have ended the attempt, and its own failure may not be over
			p.Attempts = 0
		}
		if wait.For&TagEvents != 0 {
			p.BytesLeft = 0
		}
		if tr.to == Held {
			p.Digest = wait.Digest
			p.Refused = false
			p.Pushed = wait.For == queue.RolloutEnd
		}
	})
}

// IsBlocked reports whether a ref waits until the registry accepts another one. Its own attempts may rise only hourly.
func (t *Table) IsBlocked(ref catalog.Ref) bool {
	return t.deps.Queue.WaitsFor(queue.KeyOf(ref), queue.Registry|queue.Space)
}
