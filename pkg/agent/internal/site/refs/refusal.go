package refs

import (
	"fmt"

	"google.golang.org/protobuf/types/known/timestamppb"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// unservedKeyPrefix starts the store's keys for unserved refs. Without these stored notes, a restarted agent
// would report such refs as delivered until a sweep checks them.
const unservedKeyPrefix = "unserved/"

// unserved is the note that a tag matches its record, but that the registry was not seen to serve the image to
// clients. For example, a rule of the registry may refuse pulls until the image is scanned. While a ref has
// this note, Table.Done leaves it pending, so it does not count as delivered.
type unserved struct {
	digest   string
	revision uint64
	// refusal is the error with which the registry refused the pull. It is nil if no worker has asked the
	// registry yet.
	refusal error
}

// SetUnserved notes that the registry does not serve an image. The tag points to digest, as the record with
// the given revision requires. If refusal is nil, SetUnserved queues the ref, so that a worker finds out the
// reason.
func (t *Table) SetUnserved(ref catalog.Ref, revision uint64, digest string, refusal error) error {
	old := t.get(ref).unserved
	isStored := old != nil && old.digest == digest && old.revision == revision
	if !isStored {
		value := fmt.Appendf(nil, "%d %s", revision, digest)
		if err := t.deps.Store.PutValue(unservedKeyPrefix+ref.String(), value); err != nil {
			return err
		}
	}

	t.noteUnserved(ref, &unserved{digest: digest, revision: revision, refusal: refusal})
	if refusal == nil {
		t.deps.Queue.Add(queue.KeyOf(ref))
	}
	return nil
}

// noteUnserved sets the note in memory, and makes the ref pending. Newer tags do not wait for the ref.
func (t *Table) noteUnserved(ref catalog.Ref, note *unserved) {
	t.edit(ref, func(e *entry) {
		e.unserved = note
		e.skipped = true
		if e.pending == nil {
			e.pending = t.changedReport(ref, nil /* old */, func(p *treev1.PendingRef) {
				p.Revision = note.revision
				p.Digest = note.digest
			})
		}
	})
}

// ClearUnserved removes the note of SetUnserved, because the registry serves the image now, or because that no
// longer matters.
func (t *Table) ClearUnserved(ref catalog.Ref) error {
	if t.Unserved(ref) == "" {
		return nil
	}
	t.edit(ref, func(e *entry) { e.unserved = nil })
	return t.deps.Store.PutValue(unservedKeyPrefix+ref.String(), nil) // nil removes the key
}

// Unserved returns the digest that a tag points to, if the registry was not seen to serve that image.
// Otherwise it returns "".
func (t *Table) Unserved(ref catalog.Ref) string {
	if u := t.get(ref).unserved; u != nil {
		return u.digest
	}
	return ""
}

// Refusal returns the error with which the registry refuses pulls of a ref's current record, or nil if none is
// known.
func (t *Table) Refusal(ref catalog.Ref) error {
	if u := t.get(ref).unserved; u != nil {
		if _, wanted := t.deps.Desired.Record(ref); wanted.GetRevision() == u.revision {
			return u.refusal
		}
	}
	return nil
}

// loadUnserved restores the notes that an earlier process has stored, and ignores those that it can't parse. It
// queues the refs with growing delays, so that the workers do not ask the registry about all of them at once.
func (t *Table) loadUnserved() error {
	stored, err := t.deps.Store.Values(unservedKeyPrefix)

	delay := queue.RefusalPause
	for id, value := range stored {
		note := new(unserved)
		if _, parseErr := fmt.Sscan(string(value), &note.revision, &note.digest); parseErr != nil {
			continue
		}
		ref := parseRef(id)
		t.noteUnserved(ref, note)
		t.deps.Queue.Later(queue.KeyOf(ref), delay)
		delay += queue.RefusalPause
	}
	return err
}

// refusedState returns the state of a ref for which the registry refuses pulls. onlyWaits means that the
// refusal does not count as a failure.
func (t *Table) refusedState(ref catalog.Ref, onlyWaits bool) string {
	record, wanted := t.deps.Desired.Record(ref)
	lacksNewestRelease := desired.HeldReason(record, wanted) != nil
	waitsForWave := lacksNewestRelease && causes.Held(record).GetCause() == cause.HeldByWave

	// The wave's rollout may bring the image that replaces the refused one, so the ref has not failed.
	if waitsForWave {
		if t.HasAhead(record) { // this site has the rollout's content
			return Held
		}
		return Waiting
	}

	if onlyWaits {
		return Waiting
	}
	return Failed
}

// Refuse is like Fail, for an image that a rule of the registry keeps clients from pulling. The ref becomes
// Failed, unless it waits for a wave of a rollout, or onlyWaits is true. onlyWaits means that the caller does not
// count the refusal as a failure.
func (t *Table) Refuse(ref catalog.Ref, failure Failure, onlyWaits bool) {
	state := t.refusedState(ref, onlyWaits)

	// Report the digest that this site has delivered last. If that can't be read, the report keeps its digest.
	st, readErr := t.Stored(ref)

	// The ref is skipped, so newer tags of the repository do not wait for it.
	t.apply(ref, transition{from: isPending, to: state, skipped: true}, func(p *treev1.PendingRef) {
		if readErr == nil {
			p.Digest = st.Base
		}
		p.Reason = failure.Cause.GetSummary()
		p.Trouble = failure.Cause
		p.Refused = state == Failed
		p.BytesLeft = 0
		p.Ahead = false
		if state == Failed {
			p.Attempts = uint32(failure.Attempts)
			p.NextAttempt = timestamppb.New(failure.NextAttempt)
		} else {
			p.Attempts = 0
			p.NextAttempt = nil
		}
	})
}
