package refs

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync/atomic"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

// activeDelivery is a delivery in progress. If it is ended, the spool keeps its pieces.
type activeDelivery struct {
	cancel           context.CancelCauseFunc
	record           *catalogv1.Record // when it began
	wanted           *catalogv1.Record // what it delivers
	priority         transferv1.Priority
	image            string // the digest that it fetches
	ahead            bool   // the tag does not move
	bytesLeftAtPause int64  // what was left when it last paused, or 0

	bytesLeft     atomic.Int64 // the bytes that it still has to fetch; 0 before its first plan
	replaced      atomic.Bool  // it continues, although a newer image is wanted in its place
	isFrontRunner atomic.Bool  // see updateFrontRunner
	hasAdvanced   atomic.Bool  // some of its bytes have arrived
	paused        atomic.Bool  // see paused.go
}

// RunDelivery calls deliver for a record, with a context that Retain and the methods in this file can end. Then it
// returns causes.ErrChanged. ahead means that the tag does not move.
func (t *Table) RunDelivery(ctx context.Context, wanted *catalogv1.Record, ahead bool, deliver func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	ref := catalog.RefOf(wanted)
	delivery := &activeDelivery{cancel: cancel, wanted: wanted, image: wanted.GetTarget().GetDigest(), ahead: ahead}
	delivery.record, _ = t.deps.Desired.Catalog().Get(ref)
	delivery.priority, _ = t.Priority(ref)
	var resumes bool
	t.edit(ref, func(e *entry) {
		resumes = delivery.inherit(e.delivery)
		e.delivery = delivery
	})
	// An earlier change has found no delivery to end.
	record, _ := t.deps.Desired.Catalog().Get(ref)
	outdated := record.GetRevision() > wanted.GetRevision() || catalog.Optional(record) || !t.deps.Desired.Keeps(ref)
	err := causes.ErrChanged
	if resumes || !outdated {
		delivery.replaced.Store(outdated)
		err = deliver(ctx)
	}
	t.edit(ref, func(e *entry) {
		delivery.paused.Store(ctx.Err() == nil && delivery.pausesFor(err))
		if e.delivery == delivery && !delivery.paused.Load() {
			e.delivery = nil
		}
	})
	if delivery.replaced.Load() && !delivery.paused.Load() {
		t.deps.Queue.Add(queue.KeyOf(ref)) // its tag may have to go again
	}
	if !errors.Is(context.Cause(ctx), causes.ErrUnkept) {
		return err
	}
	return causes.ErrChanged
}

// WhilePutting calls put, which Supersede and Interrupt do not end. A registry may carry out a cancelled request
// later, after the next one for the same tag.
func (t *Table) WhilePutting(ref catalog.Ref, put func() error) error {
	t.edit(ref, func(e *entry) { e.isPuttingTag = true })
	defer t.edit(ref, func(e *entry) { e.isPuttingTag = false })
	return put()
}

// IsRunning reports whether a ref is being delivered. It need not be pending: see ReviewKept.
func (t *Table) IsRunning(ref catalog.Ref) bool { return t.get(ref).delivery != nil }

// CancelDelivery ends the delivery of a ref whose image must not arrive, if there is one.
func (t *Table) CancelDelivery(ref catalog.Ref) { t.edit(ref, (*entry).cancelDelivery) }

// Interrupt makes the delivery of a ref begin again, whether it is running or waits for a permit.
func (t *Table) Interrupt(ref catalog.Ref) {
	t.edit(ref, (*entry).interrupt)
	t.deps.Queue.Add(queue.KeyOf(ref))
}

func (e *entry) interrupt() {
	if !e.isPuttingTag {
		e.cancelDelivery()
	}
}

func (e *entry) cancelDelivery() {
	if e.delivery.isPaused() {
		e.delivery = nil
	} else if e.delivery != nil {
		e.delivery.cancel(causes.ErrUnkept)
	}
}

// Supersede ends the delivery of an earlier record of a ref, if a new record must not wait for it.
func (t *Table) Supersede(record *catalogv1.Record) {
	ref := catalog.RefOf(record)
	if delivery := t.get(ref).delivery; delivery != nil && delivery.record.GetRevision() != record.GetRevision() && t.supersedes(record, delivery) {
		t.edit(ref, (*entry).interrupt)
	}
}

func (t *Table) supersedes(record *catalogv1.Record, delivery *activeDelivery) bool {
	nextImage := catalog.TagDigest(t.deps.Desired.Project(record))
	priority, _ := t.Priority(catalog.RefOf(record))
	return reconcile.Successor{
		SameImage:   nextImage == catalog.TagDigest(t.deps.Desired.Project(delivery.record)),
		Ahead:       delivery.ahead,
		StillNeeded: t.deps.Desired.Needs(record, delivery.image),
		Outranks:    priority > delivery.priority || priority == transferv1.Priority_PRIORITY_URGENT,
		NoNewImage:  nextImage == "" || desired.HasContent(delivery.record, nextImage) || t.hasDeliveredImage(record.GetRepository(), nextImage),
	}.Interrupts()
}

// ReviewMoved ends the delivery of a ref whose tag has moved, if the new image has fewer bytes left to fetch. lacks is
// that number.
func (t *Table) ReviewMoved(ref catalog.Ref, newBytesLeft int64) {
	if delivery := t.get(ref).delivery; delivery != nil {
		t.applySuccessor(ref, delivery, reconcile.Successor{Sooner: newBytesLeft < delivery.bytesLeft.Load()})
	}
}

// ReviewKept ends or demotes the delivery of a ref if newer tags have taken its place. Of the images that the group no
// longer keeps, one in each repository may continue, and gets its tag. Otherwise nothing would arrive while builds come
// faster than the link carries them.
func (t *Table) ReviewKept(ref catalog.Ref) {
	view, delivery := t.deps.Desired, t.get(ref).delivery
	if delivery == nil {
		return
	}
	if view.Keeps(ref) {
		t.demoteIfOvertaken(ref, delivery)
		t.updateFrontRunner(ref, delivery)
		return
	}
	record, _ := view.Record(ref)
	if record == nil || !catalog.IsRelease(ref.Tag) || !view.SelectedAt(t.deps.Group, ref) {
		t.CancelDelivery(ref)
		return
	}
	t.applySuccessor(ref, delivery, reconcile.Successor{Ahead: delivery.ahead, NoNewImage: t.hasDeliveredNewer(delivery.record), Sooner: t.hasFasterCompetitor(ref, delivery)})
}

// applySuccessor ends a delivery that has a successor, or lets it continue.
func (t *Table) applySuccessor(ref catalog.Ref, delivery *activeDelivery, successor reconcile.Successor) {
	ends := successor.Interrupts()
	delivery.replaced.Store(!ends)
	t.edit(ref, func(e *entry) {
		if ends && e.delivery == delivery {
			e.interrupt()
		}
	})
}

// hasFasterCompetitor reports whether another image of the repository will arrive sooner than that of a delivery, and is newer or
// was replaced, too. Of two that lack the same, the older one has been on its way for longer.
func (t *Table) hasFasterCompetitor(ref catalog.Ref, delivery *activeDelivery) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, other := range t.competitors(ref, delivery) {
		age := catalog.CompareAge(other.record, delivery.record)
		isNewer := age < 0
		isOlder := age > 0
		otherBytesLeft := other.bytesLeft.Load()
		ownBytesLeft := delivery.bytesLeft.Load()
		arrivesFirst := otherBytesLeft < ownBytesLeft || (otherBytesLeft == ownBytesLeft && isOlder)
		if arrivesFirst && (isNewer || other.replaced.Load()) {
			return true
		}
	}
	return false
}

// updateFrontRunner notes whether a push lacks the least among several of its repository. Of two that lack the same, the newer leads.
func (t *Table) updateFrontRunner(ref catalog.Ref, delivery *activeDelivery) {
	if delivery.priority != transferv1.Priority_PRIORITY_PUSH {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	others := t.competitors(ref, delivery)
	isFrontRunner := len(others) > 0 && t.deliveries[ref] == delivery && t.entries[ref].demotedRevision == 0
	for otherRef, other := range others {
		sooner := cmp.Or(cmp.Compare(other.bytesLeft.Load(), delivery.bytesLeft.Load()), catalog.CompareAge(other.record, delivery.record)) < 0
		if sooner && other.priority == delivery.priority && t.entries[otherRef].demotedRevision == 0 {
			isFrontRunner = false
		}
	}
	delivery.isFrontRunner.Store(isFrontRunner)
}

// competitors returns the deliveries that fetch other releases for the repository of one. The caller holds Table.mu.
func (t *Table) competitors(ref catalog.Ref, delivery *activeDelivery) map[catalog.Ref]*activeDelivery {
	found := map[catalog.Ref]*activeDelivery{}
	for otherRef, other := range t.deliveries {
		isOtherRelease := otherRef.Repository == ref.Repository && catalog.IsRelease(otherRef.Tag) && other.image != delivery.image
		if isOtherRelease && !other.ahead && other.bytesLeft.Load() > 0 {
			found[otherRef] = other
		}
	}
	return found
}

// hasDeliveredNewer reports whether this site has delivered a release of a record's repository that is newer than it.
func (t *Table) hasDeliveredNewer(than *catalogv1.Record) bool {
	view := t.deps.Desired
	for record := range view.Catalog().Repository(than.GetRepository()) {
		if !catalog.IsRelease(record.GetTag()) || catalog.CompareAge(record, than) >= 0 {
			continue
		}
		image := catalog.TagDigest(view.Project(record))
		if image == "" || desired.HasContent(than, image) {
			continue
		}
		if st, err := t.Stored(catalog.RefOf(record)); err == nil && st.Base == image {
			return true
		}
	}
	return false
}

// hasDeliveredImage reports whether this site has delivered an image to some tag of a repository.
func (t *Table) hasDeliveredImage(repo, digest string) bool {
	view := t.deps.Desired
	return slices.ContainsFunc(view.Naming(view.Catalog(), repo, digest), func(record *catalogv1.Record) bool {
		st, err := t.Stored(catalog.RefOf(record))
		return err == nil && st.TagMayExist() && st.Base == digest
	})
}
