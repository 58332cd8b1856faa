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

// unservedKeyPrefix is the prefix of the store's keys for unserved refs. Without them, a restart would report those as
// delivered until a sweep asks for them.
const unservedKeyPrefix = "unserved/"

// unserved notes that a tag shows its record, but that the registry was not seen to serve the image. Until the note
// goes, Done leaves the ref pending.
type unserved struct {
	digest   string
	revision uint64
	refusal  error // nil: no worker has asked yet
}

// SetUnserved notes that the registry does not serve the digest that a tag shows by a revision. Without a refusal, it
// queues the ref, so that a worker finds out why.
func (t *Table) SetUnserved(ref catalog.Ref, revision uint64, digest string, refusal error) error {
	if old := t.get(ref).unserved; old == nil || old.digest != digest || old.revision != revision {
		if err := t.deps.Store.PutValue(unservedKeyPrefix+ref.String(), fmt.Appendf(nil, "%d %s", revision, digest)); err != nil {
			return err
		}
	}
	t.noteUnserved(ref, &unserved{digest, revision, refusal})
	if refusal == nil {
		t.deps.Queue.Add(queue.KeyOf(ref))
	}
	return nil
}

func (t *Table) noteUnserved(ref catalog.Ref, note *unserved) {
	t.edit(ref, func(e *entry) {
		e.unserved = note
		e.skipped = true
		if e.pending == nil {
			e.pending = t.changedReport(ref, nil, func(p *treev1.PendingRef) {
				p.Revision = note.revision
				p.Digest = note.digest
			})
		}
	})
}

// ClearUnserved notes that the registry serves what a tag shows, or that this no longer matters.
func (t *Table) ClearUnserved(ref catalog.Ref) error {
	if t.Unserved(ref) == "" {
		return nil
	}
	t.edit(ref, func(e *entry) { e.unserved = nil })
	return t.deps.Store.PutValue(unservedKeyPrefix+ref.String(), nil)
}

// Unserved returns the digest that a tag shows if the registry was not seen to serve it, or "".
func (t *Table) Unserved(ref catalog.Ref) string {
	if u := t.get(ref).unserved; u != nil {
		return u.digest
	}
	return ""
}

// Refusal returns why the registry does not serve the current record of a ref, or nil.
func (t *Table) Refusal(ref catalog.Ref) error {
	if u := t.get(ref).unserved; u != nil {
		if _, wanted := t.deps.Desired.Record(ref); wanted.GetRevision() == u.revision {
			return u.refusal
		}
	}
	return nil
}

func (t *Table) loadUnserved() error {
	stored, err := t.deps.Store.Values(unservedKeyPrefix)
	delay := queue.RefusalPause
	for id, value := range stored {
		note := new(unserved)
		if _, err := fmt.Sscan(string(value), &note.revision, &note.digest); err == nil {
			t.noteUnserved(parseRef(id), note)
			t.deps.Queue.Later(queue.KeyOf(parseRef(id)), delay)
			delay += queue.RefusalPause
		}
	}
	return err
}

// Refuse is Fail for a pull that a rule of the registry refuses. With waits, the ref has not failed. Neither has one that
// waits for a wave, since that rollout may bring the image that replaces the refused one.
func (t *Table) Refuse(ref catalog.Ref, failure Failure, onlyWaits bool) {
	record, wanted := t.deps.Desired.Record(ref)
	waitsForWave := desired.HeldReason(record, wanted) != nil && causes.Held(record).GetCause() == cause.Wave
	state := Failed
	switch {
	case waitsForWave && t.HasAhead(record):
		state = Held
	case waitsForWave || onlyWaits:
		state = Waiting
	}
	st, err := t.Stored(ref)
	t.apply(ref, transition{from: isPending, to: state, skipped: true}, func(p *treev1.PendingRef) {
		if err == nil {
			p.Digest = st.Base
		}
		p.Reason = failure.Cause.GetSummary()
		p.Trouble = failure.Cause
		p.Refused = state == Failed
		p.BytesLeft = 0
		p.Attempts = 0
		p.NextAttempt = nil
		p.Ahead = false
		if state == Failed {
			p.Attempts = uint32(failure.Attempts)
			p.NextAttempt = timestamppb.New(failure.NextAttempt)
		}
	})
}
