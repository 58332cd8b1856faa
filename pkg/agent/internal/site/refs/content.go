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
	t.edit(ref, func(e *entry) { e.aheadRevision = revision })
}

// ConfirmAhead is SetAhead for a fetch that began during the repair with a number, which may be 0. It does nothing if a
// loss was found since then.
func (t *Table) ConfirmAhead(record *catalogv1.Record, repairNumber uint64) {
	t.edit(catalog.RefOf(record), func(e *entry) {
		if e.repairNumber == repairNumber {
			e.aheadRevision = record.GetRevision()
		}
	})
}

// ForgetAhead notes that the registry may have lost any content.
func (t *Table) ForgetAhead() { t.editAll(func(_ catalog.Ref, e *entry) { e.aheadRevision = 0 }) }

// HasAhead reports whether all content of a record is here. Without releases or a pin, or after it has expired, there is
// nothing to bring ahead of the tag.
func (t *Table) HasAhead(record *catalogv1.Record) bool {
	return !desired.HoldsContent(record) || catalog.Optional(record) || t.get(catalog.RefOf(record)).aheadRevision == record.GetRevision()
}

// repairKeyPrefix is the prefix of the store's keys for refs that need a repair. Without them, damage might not be
// found again for days after a restart.
const repairKeyPrefix = "amend/"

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
func (t *Table) NoteLoss(ref catalog.Ref, condition *treev1.Trouble) error {
	_, wanted := t.deps.Desired.Record(ref)
	if wanted == nil {
		return nil
	}
	if err := t.storeRepair(ref); err != nil {
		return err
	}
	t.apply(ref, transition{from: isAny, to: Failed, skipped: true}, func(p *treev1.PendingRef) {
		p.Revision = wanted.GetRevision()
		p.Reason = condition.GetSummary()
		p.Trouble = condition
	})
	return nil
}

func (t *Table) storeRepair(ref catalog.Ref) error {
	t.repairMu.Lock()
	defer t.repairMu.Unlock()
	if err := t.deps.Store.PutValue(repairKeyPrefix+ref.String(), []byte(t.deps.Env.Now().UTC().Format(time.RFC3339))); err != nil {
		return err
	}
	t.openRepair(ref)
	return nil
}

func (t *Table) openRepair(ref catalog.Ref) {
	t.edit(ref, func(e *entry) {
		t.lastRepairNumber++
		e.repairNumber = t.lastRepairNumber
		e.aheadRevision = 0 // the loss may concern any image of the record
	})
}

func (t *Table) loadRepairs() error {
	stored, err := t.deps.Store.Values(repairKeyPrefix)
	for id := range stored {
		if ref := parseRef(id); ref.Tag != "" {
			t.openRepair(ref)
			t.deps.Queue.Add(queue.KeyOf(ref))
		}
	}
	return err
}

// RepairNumber returns the number of a ref's open repair, or 0. Each request gets a new number.
func (t *Table) RepairNumber(ref catalog.Ref) uint64 { return t.get(ref).repairNumber }

// CloseRepair closes the repair with a number. A loss that was found since stays open.
func (t *Table) CloseRepair(ref catalog.Ref, number uint64) error {
	t.repairMu.Lock()
	defer t.repairMu.Unlock()
	if number == 0 || t.RepairNumber(ref) != number {
		return nil
	}
	t.edit(ref, func(e *entry) { e.repairNumber = 0 })
	return t.deps.Store.PutValue(repairKeyPrefix+ref.String(), nil)
}

// LayersRetry is the time after which the sources of an image are asked again for its foreign layers, if one
// of them runs a version that does not carry them.
const LayersRetry = 10 * time.Minute

// missingLayers describes an image that is shown without its foreign layers.
type missingLayers struct {
	digest string
	err    *transfer.OlderVersionError
	since  time.Time
}

func (l *missingLayers) difference() Difference {
	return Difference{
		State:  Accepted,
		Digest: l.digest,
		Reason: "shown without its foreign layers: " + l.err.Error(),
		Cause: causes.New(cause.Older,
			sentence.New("without-foreign-layers", "it is shown without its foreign layers, since %s", sentence.Quote(l.err.Error())),
			causes.Upgrade(l.err.Site)),
	}
}

// SetMissingLayers notes why a ref shows a digest without foreign layers. why is nil if it has them all.
func (t *Table) SetMissingLayers(ref catalog.Ref, digest string, reason *transfer.OlderVersionError) {
	t.edit(ref, func(e *entry) {
		e.missingLayers = nil
		if reason != nil {
			e.missingLayers = &missingLayers{digest, reason, time.Now()}
		}
	})
}

// MissingLayers returns what SetMissingLayers has noted for a digest, and whether it is time to ask for the layers again.
func (t *Table) MissingLayers(ref catalog.Ref, digest string) (reason *transfer.OlderVersionError, isRetryDue bool) {
	if l := t.get(ref).missingLayers; l != nil && l.digest == digest {
		return l.err, time.Since(l.since) >= LayersRetry
	}
	return nil, false
}

// IsIncomplete reports whether a ref, whose tag shows a digest, must be delivered again: it needs a repair, or
// it is time to ask for its foreign layers again.
func (t *Table) IsIncomplete(ref catalog.Ref, observed string) bool {
	_, isRetryDue := t.MissingLayers(ref, observed)
	return isRetryDue || t.RepairNumber(ref) > 0
}
