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

// Wait is returned by a step of a delivery that can't continue until an event happens. It is not a failure.
// Like fs.SkipDir, it implements error only so that it passes through the callers of the step. The worker
// passes it to Table.Await and to the queue.
type Wait struct {
	// For is the event that ends the wait. It must be a single event.
	For queue.Event
	// After is the time after which the ref is tried again even without the event. If it is 0, the next sweep
	// does that.
	After time.Duration
	// Reason and Cause explain the wait in the ref's report.
	Reason *sentence.Sentence
	Cause  *treev1.Trouble

	// Revision is the revision of the record. It is needed only if the ref may not be pending for that record
	// yet.
	Revision uint64
	// Digest is the digest that the tag points to. It is needed only if the wait makes the ref Held.
	Digest string
}

func (w *Wait) Error() string { return w.Reason.GetText() }

// Is makes a Wait match causes.ErrWaits, so that packages which can't import this one can distinguish a wait
// from a failure.
func (w *Wait) Is(target error) bool { return target == causes.ErrWaits }

// WaitsFor reports whether err is a *Wait for any of the given events.
func WaitsFor(err error, events queue.Event) bool {
	w, ok := errors.AsType[*Wait](err)
	return ok && w.For&events != 0
}

// TagEvents are the events for which only the tag waits. Other content of the ref can be fetched meanwhile.
const TagEvents = queue.OlderTags | queue.Set | queue.Thaw | queue.RolloutEnd

// Await updates the state and the report of a ref that begins to wait. It ignores a wait without a reason,
// since such a wait is too short to be reported.
func (t *Table) Await(ref catalog.Ref, wait *Wait) {
	if wait.Reason == nil {
		return
	}

	// The map waits has the change of state for each event that a ref can wait for.
	stateChange := waits[wait.For]
	t.apply(ref, stateChange, func(p *treev1.PendingRef) { wait.describeIn(p, stateChange) })
}

// describeIn writes the wait into the report of a ref whose state changes as given.
func (w *Wait) describeIn(p *treev1.PendingRef, stateChange transition) {
	// A permit is the queue's permission to fetch content. After a wait for it, the same attempt continues. So
	// an existing reason stays.
	if w.For == queue.Permit {
		if p.Reason == "" {
			p.Reason, p.ReasonSentence = sentence.Fields(w.Reason)
		}
		return
	}

	p.Revision = cmp.Or(w.Revision, p.Revision)
	p.Trouble = w.Cause
	p.NextAttempt = nil
	p.Reason, p.ReasonSentence = sentence.Fields(w.Reason)

	// Reset the count of failed attempts, unless other refs have stopped this ref. In that case the ref's own
	// failure may not be over.
	if isStoppedByOthers := stateChange.skipped; !isStoppedByOthers {
		p.Attempts = 0
	}
	if onlyTagWaits := w.For&TagEvents != 0; onlyTagWaits {
		p.BytesLeft = 0
	}

	// Held means that the tag is left as it is on purpose, so the report shows what it points to.
	if stateChange.to == Held {
		p.Digest = w.Digest
		p.Refused = false
		// Pushed means that somebody has changed the tag at this site while a rollout changes it.
		p.Pushed = w.For == queue.RolloutEnd
	}
}

// IsBlocked reports whether a ref waits until the registry accepts another ref. A blocked ref may be tried
// only once an hour, so its count of attempts rises slowly.
func (t *Table) IsBlocked(ref catalog.Ref) bool {
	return t.deps.Queue.WaitsFor(queue.KeyOf(ref), queue.Registry|queue.Space)
}
