package refs

import (
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// What is known of the content under a ref, beyond what its tag shows.

// SetAhead notes that all content of a revision with releases is here, whatever the tag shows. Revision 0 notes
// that some may be missing.
func (t *Table) SetAhead(ref catalog.Ref, revision uint64) {
	t.edit(ref, func(e *entry) { e.ahead = revision })
}

// ConfirmAhead is SetAhead for a fetch that began during the repair with a number, which may be 0. It does nothing if a
// loss was found since then.
func (t *Table) ConfirmAhead(record *catalogv1.Record, repair uint64) {
	t.edit(catalog.RefOf(record), func(e *entry) {
		if e.repair == repair {
			e.ahead = record.GetRevision()
		}
	})
}

// ForgetAhead notes that the registry may have lost any content.
func (t *Table) ForgetAhead() { t.editAll(func(_ catalog.Ref, e *entry) { e.ahead = 0 }) }

// HasAhead reports whether all content of a record is here. Without releases or a pin, or after it has expired, there is
// nothing to bring ahead of the tag.
func (t *Table) HasAhead(record *catalogv1.Record) bool {
	return !desired.HoldsContent(record) || catalog.Optional(record) || t.get(catalog.RefOf(record)).ahead == record.GetRevision()
}

// repairKeys is the prefix of the store's keys for refs that need a repair. Without them, damage might not be
// found again for days after a restart.
const repairKeys = "amend/"

// RequestRepair stores that the registry has lost content under a ref, and queues it. The ref is delivered again
// even if its tag is correct.
func (t *Table) RequestRepair(ref catalog.Ref) error {
	if err := t.storeRepair(ref); err != nil {
		return err
	}
	t.deps.Queue.Renew(queue.KeyOf(ref))
	return nil
}

// NoteLoss is RequestRepair without queueing the ref. It is Failed until its next attempt.
func (t *Table) NoteLoss(ref catalog.Ref, why *treev1.Trouble) error {
	_, wanted := t.deps.Desired.Record(ref)
	if wanted == nil {
		return nil
	}
	if err := t.storeRepair(ref); err != nil {
		return err
	}
	t.apply(ref, transition{from: isAny, to: Failed, skipped: true}, func(p *treev1.PendingRef) {
		p.Revision = wanted.GetRevision()
		p.Reason = why.GetSummary()
		p.Trouble = why
	})
	return nil
}

func (t *Table) storeRepair(ref catalog.Ref) error {
	t.repairMu.Lock()
	defer t.repairMu.Unlock()
	if err := t.deps.Store.PutValue(repairKeys+ref.String(), []byte(t.deps.Env.Now().UTC().Format(time.RFC3339))); err != nil {
		return err
	}
	t.openRepair(ref)
	return nil
}

func (t *Table) openRepair(ref catalog.Ref) {
	t.edit(ref, func(e *entry) {
		t.repairs++
		e.repair = t.repairs
		e.ahead = 0 // the loss may concern any image of the record
	})
}

func (t *Table) loadRepairs() error {
	open, err := t.deps.Store.Values(repairKeys)
	for id := range open {
		if ref := parseRef(id); ref.Tag != "" {
			t.openRepair(ref)
			t.deps.Queue.Add(queue.KeyOf(ref))
		}
	}
	return err
}

// Repair returns the number of a ref's open repair, or 0. Each request gets a new number.
func (t *Table) Repair(ref catalog.Ref) uint64 { return t.get(ref).repair }

// Repaired closes the repair with a number. A loss that was found since stays open.
func (t *Table) Repaired(ref catalog.Ref, number uint64) error {
	t.repairMu.Lock()
	defer t.repairMu.Unlock()
	if number == 0 || t.Repair(ref) != number {
		return nil
	}
	t.edit(ref, func(e *entry) { e.repair = 0 })
	return t.deps.Store.PutValue(repairKeys+ref.String(), nil)
}

// LayersRetry is the time after which the sources of an image are asked again for its foreign layers, if one
// of them runs a version that does not carry them.
const LayersRetry = 10 * time.Minute

// lackingLayers describes an image that is shown without its foreign layers.
type lackingLayers struct {
	digest string
	why    *transfer.OlderVersionError
	since  time.Time
}

func (l *lackingLayers) difference() Difference {
	return Difference{
		State:  Accepted,
		Shows:  l.digest,
		Reason: "shown without its foreign layers: " + l.why.Error(),
		Cause: causes.New(cause.Older,
			sentence.New("without-foreign-layers", "it is shown without its foreign layers, since %s", sentence.Quote(l.why.Error())),
			causes.Upgrade(l.why.Site)),
	}
}

// SetLacking notes why a ref shows a digest without foreign layers. why is nil if it has them all.
func (t *Table) SetLacking(ref catalog.Ref, digest string, why *transfer.OlderVersionError) {
	t.edit(ref, func(e *entry) {
		e.lacking = nil
		if why != nil {
			e.lacking = &lackingLayers{digest, why, time.Now()}
		}
	})
}

// Lacking returns what SetLacking has noted for a digest, and whether it is time to ask for the layers again.
func (t *Table) Lacking(ref catalog.Ref, digest string) (why *transfer.OlderVersionError, due bool) {
	if l := t.get(ref).lacking; l != nil && l.digest == digest {
		return l.why, time.Since(l.since) >= LayersRetry
	}
	return nil, false
}

// IsIncomplete reports whether a ref, whose tag shows a digest, must be delivered again: it needs a repair, or
// it is time to ask for its foreign layers again.
func (t *Table) IsIncomplete(ref catalog.Ref, shows string) bool {
	_, due := t.Lacking(ref, shows)
	return due || t.Repair(ref) > 0
}
