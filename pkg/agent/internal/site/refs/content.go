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

// This file tracks the content of a ref, apart from the digest that its tag points to:
//
//   - Content that was delivered "ahead" of the tag. A site fetches the images of a staged release or of a pin, and
//     holds them, whatever the tag points to.
//   - Repairs of content that the registry has lost. A repair is open from when the loss is found until the ref has
//     been delivered again. It has a number, which changes with each new loss.
//   - Foreign layers that could not be fetched. The manifest gives URLs outside the registry for such a layer.

// SetAhead notes that this site has all content of the given revision of a ref, whatever the tag points to.
// Revision 0 notes that some content may be missing.
func (t *Table) SetAhead(ref catalog.Ref, revision uint64) {
	t.edit(ref, func(e *entry) { e.aheadRevision = revision })
}

// ConfirmAhead notes that this site has fetched all content of a record. repairNumber is the result of
// RepairNumber from before the fetch, and may be 0. If the number has changed since, content was lost during
// the fetch, and ConfirmAhead does nothing.
func (t *Table) ConfirmAhead(record *catalogv1.Record, repairNumber uint64) {
	t.edit(catalog.RefOf(record), func(e *entry) {
		isNews := e.aheadRevision != record.GetRevision()
		if e.repairNumber == repairNumber && isNews {
			e.aheadRevision = record.GetRevision()
			t.deps.Queue.NoteProgress()
		}
	})
}

// ForgetAhead forgets for all refs that their content is complete. Call it if the registry may have lost any
// content.
func (t *Table) ForgetAhead() {
	t.editAll(func(_ catalog.Ref, e *entry) { e.aheadRevision = 0 })
}

// HasAhead reports whether this site has all content of a record that it must fetch ahead of the tag. It
// returns true if there is no such content: the record has no staged or promoted images and is not a pin, or
// it has expired.
func (t *Table) HasAhead(record *catalogv1.Record) bool {
	hasExpired := catalog.Optional(record)
	if hasExpired || !desired.HoldsContent(record) {
		return true
	}
	return t.get(catalog.RefOf(record)).aheadRevision == record.GetRevision()
}

// repairKeyPrefix starts the store's keys for the refs that need a repair. Repairs are stored because after a
// restart it could take days to find the damage again.
const repairKeyPrefix = "amend/"

// RequestRepair stores that the registry has lost content of a ref, and queues the ref. The ref is then
// delivered again, even if its tag is correct.
func (t *Table) RequestRepair(ref catalog.Ref) error {
	if err := t.storeRepair(ref); err != nil {
		return err
	}
	t.deps.Queue.Renew(queue.KeyOf(ref))
	return nil
}

// NoteLoss is like RequestRepair, but does not queue the ref. The ref is reported as Failed with the given
// condition until its next attempt. NoteLoss does nothing if the ref has no record.
func (t *Table) NoteLoss(ref catalog.Ref, condition *treev1.Trouble) error {
	_, wanted := t.deps.Desired.Record(ref)
	if wanted == nil {
		return nil
	}

	if err := t.storeRepair(ref); err != nil {
		return err
	}

	// The ref fails whatever its state was. It is skipped, so newer tags of the repository do not wait for it.
	t.apply(ref, transition{from: isAny, to: Failed, skipped: true}, func(p *treev1.PendingRef) {
		p.Revision = wanted.GetRevision()
		p.Reason = condition.GetSummary()
		p.Trouble = condition
	})
	return nil
}

// storeRepair opens a repair for a ref, in the store and in memory.
func (t *Table) storeRepair(ref catalog.Ref) error {
	t.repairMu.Lock()
	defer t.repairMu.Unlock()

	now := t.deps.Env.Now().UTC().Format(time.RFC3339)
	if err := t.deps.Store.PutValue(repairKeyPrefix+ref.String(), []byte(now)); err != nil {
		return err
	}
	t.openRepair(ref)
	return nil
}

// openRepair gives a ref a new repair number. It changes only the state in memory.
func (t *Table) openRepair(ref catalog.Ref) {
	t.edit(ref, func(e *entry) {
		t.lastRepairNumber++
		e.repairNumber = t.lastRepairNumber
		e.aheadRevision = 0 // the loss may concern any image of the record
	})
}

// loadRepairs opens the repairs that an earlier process has stored, and queues their refs.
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

// RepairNumber returns the number of a ref's open repair, or 0 if there is none. Each request for a repair
// gets a new number, so a worker can detect a loss that was found while it worked.
func (t *Table) RepairNumber(ref catalog.Ref) uint64 { return t.get(ref).repairNumber }

// CloseRepair closes the repair with the given number. If another loss was found since, the ref has a new
// number, and its repair stays open.
func (t *Table) CloseRepair(ref catalog.Ref, number uint64) error {
	t.repairMu.Lock()
	defer t.repairMu.Unlock()

	if number == 0 || t.RepairNumber(ref) != number {
		return nil
	}

	t.edit(ref, func(e *entry) { e.repairNumber = 0 })
	// A nil value removes the key.
	return t.deps.Store.PutValue(repairKeyPrefix+ref.String(), nil)
}

// LayersRetry is how long a site waits before it asks the sources of an image for its foreign layers again. It
// applies if a source runs an older version, which does not transfer such layers.
const LayersRetry = 10 * time.Minute

// missingLayers describes an image that was delivered without its foreign layers.
type missingLayers struct {
	digest string
	err    *transfer.OlderVersionError
	since  time.Time
}

// difference returns the Difference with which the image is reported.
func (l *missingLayers) difference() Difference {
	summary := sentence.New("without-foreign-layers", "it is shown without its foreign layers, since %s",
		sentence.Quote(l.err.Error()))
	return Difference{
		State:  Accepted,
		Digest: l.digest,
		Reason: "shown without its foreign layers: " + l.err.Error(),
		Cause:  causes.New(cause.OlderVersion, summary, causes.Upgrade(l.err.Site)),
	}
}

// SetMissingLayers notes why the image with the given digest was delivered without its foreign layers. A nil
// reason notes that no layer is missing.
func (t *Table) SetMissingLayers(ref catalog.Ref, digest string, reason *transfer.OlderVersionError) {
	t.edit(ref, func(e *entry) {
		e.missingLayers = nil
		if reason != nil {
			e.missingLayers = &missingLayers{digest: digest, err: reason, since: time.Now()}
		}
	})
}

// MissingLayers returns the reason that SetMissingLayers has noted for a digest, or nil. isRetryDue reports
// whether it is time to ask for the layers again.
func (t *Table) MissingLayers(ref catalog.Ref, digest string) (reason *transfer.OlderVersionError, isRetryDue bool) {
	if l := t.get(ref).missingLayers; l != nil && l.digest == digest {
		return l.err, time.Since(l.since) >= LayersRetry
	}
	return nil, false
}

// IsIncomplete reports whether a ref must be delivered again, even if its tag is correct. That is the case if
// it needs a repair, or if it is time to ask for its foreign layers again. observed is the digest that the tag
// points to.
func (t *Table) IsIncomplete(ref catalog.Ref, observed string) bool {
	_, isRetryDue := t.MissingLayers(ref, observed)
	return isRetryDue || t.RepairNumber(ref) > 0
}
