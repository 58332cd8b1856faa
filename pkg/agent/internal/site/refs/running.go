package refs

import (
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

// This file decides what happens to a delivery when a newer image, its "successor", is wanted in its place.
// The delivery continues as long as it is the quickest way to a newer image than the site has. Otherwise a
// slow site would never complete an image while pushes keep coming. A delivery that continues is marked as
// "replaced".
//
//   - Supersede decides when a new record of the ref arrives.
//   - ReviewMoved decides again when the size of the new image is known.
//   - ReviewKept decides if the successor has another tag, and the group keeps only its newest tags (subscribe.keep).
//
// DESIGN.md has the rules, under "What uses the link".

// activeDelivery is a delivery that is running or paused. If it is ended early, the spool keeps the pieces
// that it has fetched.
type activeDelivery struct {
	// cancel ends the context of the delivery.
	cancel context.CancelCauseFunc
	// record is the ref's record in the catalog when the delivery began.
	record *catalogv1.Record
	// wanted is the record that is being delivered, as it applies to this site's group.
	wanted *catalogv1.Record
	// priority is the ref's priority class when the delivery began.
	priority transferv1.Priority
	// image is the digest of the image that is being fetched.
	image string
	// ahead means that the delivery only fetches content, and does not move the tag.
	ahead bool
	// bytesLeftAtPause is the value of bytesLeft when the delivery last paused. It is 0 if it has never
	// paused.
	bytesLeftAtPause int64

	// bytesLeft is how many bytes are still to be fetched. It is 0 until the delivery has found out which
	// blobs are missing.
	bytesLeft atomic.Int64
	// replaced means that the delivery continues, although a newer image is wanted in its place.
	replaced atomic.Bool
	// isFrontRunner means that this push has the fewest bytes left among several pushes to its repository.
	isFrontRunner atomic.Bool
	// hasAdvanced means that some bytes of the image have arrived.
	hasAdvanced atomic.Bool
	// paused means that the delivery waits for the link, without a worker. See paused.go.
	paused atomic.Bool
}

// RunDelivery registers a delivery of the record wanted, and calls deliver to carry it out. ahead means that
// the delivery only fetches content, and does not move the tag.
//
// Retain and the methods in this file can cancel the context that deliver gets. RunDelivery then returns
// causes.ErrChanged, as it does if the record is already outdated. Otherwise it returns the result of deliver.
func (t *Table) RunDelivery(
	ctx context.Context, wanted *catalogv1.Record, ahead bool, deliver func(context.Context) error,
) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	ref := catalog.RefOf(wanted)
	delivery := &activeDelivery{
		cancel: cancel,
		wanted: wanted,
		image:  wanted.GetTarget().GetDigest(),
		ahead:  ahead,
	}
	delivery.record, _ = t.deps.Desired.Catalog().Get(ref)
	delivery.priority, _ = t.Priority(ref)

	var resumes bool
	t.edit(ref, func(e *entry) {
		resumes = delivery.inherit(e.delivery) // take over from a paused delivery
		e.delivery = delivery
	})

	// If the record changed before the delivery was registered, that change found no delivery to end. So check
	// the record again. Only a resumed delivery may continue with an outdated record.
	var err error
	if isOutdated := t.isOutdated(wanted); isOutdated && !resumes {
		err = causes.ErrChanged
	} else {
		delivery.replaced.Store(isOutdated)
		err = deliver(ctx)
	}
	t.pauseOrRemove(ctx, ref, delivery, err)

	if errors.Is(context.Cause(ctx), causes.ErrDeliveryInterrupted) {
		return causes.ErrChanged
	}
	return err
}

// isOutdated reports whether the catalog has a newer record than wanted, the record has expired, or the group no
// longer keeps the tag.
func (t *Table) isOutdated(wanted *catalogv1.Record) bool {
	ref := catalog.RefOf(wanted)
	record, _ := t.deps.Desired.Catalog().Get(ref)
	hasExpired := catalog.Optional(record)
	return record.GetRevision() > wanted.GetRevision() || hasExpired || !t.deps.Desired.Keeps(ref)
}

// pauseOrRemove ends an attempt that has returned err. A delivery that pauses stays in the table, and any other
// is removed. ctx is the context of the delivery.
func (t *Table) pauseOrRemove(ctx context.Context, ref catalog.Ref, delivery *activeDelivery, err error) {
	t.edit(ref, func(e *entry) {
		delivery.paused.Store(ctx.Err() == nil && delivery.shouldPauseAfter(err))
		if e.delivery == delivery && !delivery.paused.Load() {
			e.delivery = nil
		}
	})

	// Queue the ref again, since the tag of the replaced image may have to be removed.
	if delivery.replaced.Load() && !delivery.paused.Load() {
		t.deps.Queue.Add(queue.KeyOf(ref))
	}
}

// WhilePutting calls put, which writes the tag of a ref. Meanwhile, Supersede and Interrupt do not cancel the
// ref's delivery. The reason is that a registry may still carry out a cancelled request, even after the next
// request for the same tag.
func (t *Table) WhilePutting(ref catalog.Ref, put func() error) error {
	t.edit(ref, func(e *entry) { e.isPuttingTag = true })
	defer t.edit(ref, func(e *entry) { e.isPuttingTag = false })
	return put()
}

// IsRunning reports whether a ref has a running or paused delivery. Such a ref is not always pending, since
// the delivery of a tag that the group no longer keeps may continue.
func (t *Table) IsRunning(ref catalog.Ref) bool { return t.get(ref).delivery != nil }

// CancelDelivery ends the delivery of a ref, if there is one, because its image must not arrive. Unlike
// Interrupt, it does so even while the tag is being put.
func (t *Table) CancelDelivery(ref catalog.Ref) { t.edit(ref, (*entry).cancelDelivery) }

// Interrupt makes the delivery of a ref begin again, whether it is running or waits for its turn to fetch
// content. It does not cancel a delivery that is putting its tag.
func (t *Table) Interrupt(ref catalog.Ref) {
	t.edit(ref, (*entry).interrupt)
	t.deps.Queue.NoteProgress() // Content has arrived in another way.
	t.deps.Queue.Add(queue.KeyOf(ref))
}

// interrupt ends the entry's delivery, unless the delivery is putting its tag right now. See WhilePutting.
func (e *entry) interrupt() {
	if !e.isPuttingTag {
		e.cancelDelivery()
	}
}

// cancelDelivery cancels a running delivery, or forgets a paused one.
func (e *entry) cancelDelivery() {
	if e.delivery.isPaused() {
		e.delivery = nil
	} else if e.delivery != nil {
		e.delivery.cancel(causes.ErrDeliveryInterrupted)
	}
}

// Supersede is called when a new record of a ref arrives. It ends the delivery of an earlier record, if the
// new record must not wait for that delivery. reconcile.Successor.Interrupts has the rule.
func (t *Table) Supersede(record *catalogv1.Record) {
	ref := catalog.RefOf(record)
	delivery := t.get(ref).delivery
	if delivery == nil || delivery.record.GetRevision() == record.GetRevision() {
		return
	}

	if t.mustInterrupt(record, delivery) {
		t.edit(ref, (*entry).interrupt)
	}
}

// mustInterrupt reports whether a new record of a ref must interrupt the delivery of an earlier record.
func (t *Table) mustInterrupt(record *catalogv1.Record, delivery *activeDelivery) bool {
	nextImage := catalog.TagDigest(t.deps.Desired.Project(record))
	priority, _ := t.Priority(catalog.RefOf(record))

	successor := reconcile.Successor{
		SameImage:   nextImage == catalog.TagDigest(t.deps.Desired.Project(delivery.record)),
		Ahead:       delivery.ahead,
		StillNeeded: t.deps.Desired.Needs(record, delivery.image),
		Outranks:    priority > delivery.priority || priority == transferv1.Priority_PRIORITY_URGENT,
		NoNewImage: nextImage == "" || desired.HasContent(delivery.record, nextImage) ||
			t.hasDeliveredImage(record.GetRepository(), nextImage),
	}
	return successor.Interrupts()
}

// ReviewMoved reviews the delivery of a ref whose record has moved the tag to a new image. newBytesLeft is how
// many bytes of the new image this site lacks. The delivery ends if it has more bytes left than that.
func (t *Table) ReviewMoved(ref catalog.Ref, newBytesLeft int64) {
	if delivery := t.get(ref).delivery; delivery != nil {
		t.applySuccessor(ref, delivery, reconcile.Successor{Sooner: newBytesLeft < delivery.bytesLeft.Load()})
	}
}

// ReviewKept reviews the delivery of a ref after newer tags may have taken its place under subscribe.keep. It
// may end the delivery, or demote it, so that it goes last in its priority class.
//
// In each repository, one image that the group no longer keeps may continue, and gets its tag. Otherwise
// nothing would arrive while builds come faster than the link can carry them.
func (t *Table) ReviewKept(ref catalog.Ref) {
	view := t.deps.Desired
	delivery := t.get(ref).delivery
	if delivery == nil {
		return
	}

	if view.Keeps(ref) {
		t.demoteIfOvertaken(ref, delivery)
		t.updateFrontRunner(ref, delivery)
		return
	}

	// Only a tag that newer tags have displaced may continue. That excludes signatures and pins, for which
	// IsRelease is false, and the tags that subscribe.tags does not select.
	record, _ := view.Record(ref)
	wasDisplaced := record != nil && catalog.IsRelease(ref.Tag) && view.IsSelectedAt(t.deps.Group, ref)
	if !wasDisplaced {
		t.CancelDelivery(ref)
		return
	}

	t.applySuccessor(ref, delivery, reconcile.Successor{
		Ahead:      delivery.ahead,
		NoNewImage: t.hasDeliveredNewer(delivery.record),
		Sooner:     t.hasFasterCompetitor(ref, delivery),
	})
}

// applySuccessor ends a delivery if its successor interrupts it. Otherwise it marks the delivery as replaced,
// and lets it continue.
func (t *Table) applySuccessor(ref catalog.Ref, delivery *activeDelivery, successor reconcile.Successor) {
	ends := successor.Interrupts()
	delivery.replaced.Store(!ends)
	t.edit(ref, func(e *entry) {
		if ends && e.delivery == delivery {
			e.interrupt()
		}
	})
}

// hasFasterCompetitor reports whether another delivery to the same repository will finish first. The other
// delivery counts only if its image is newer, or if it is marked as replaced. A replaced delivery competes for
// the one place that ReviewKept allows in each repository.
func (t *Table) hasFasterCompetitor(ref catalog.Ref, delivery *activeDelivery) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, other := range t.competitors(ref, delivery) {
		age := catalog.CompareAge(other.record, delivery.record)
		isNewer := age < 0
		isOlder := age > 0
		otherBytesLeft := other.bytesLeft.Load()
		ownBytesLeft := delivery.bytesLeft.Load()

		// Of two images with the same number of bytes left, the older one has been on its way for longer, and wins.
		winsTie := otherBytesLeft == ownBytesLeft && isOlder
		arrivesFirst := otherBytesLeft < ownBytesLeft || winsTie
		isAlternative := isNewer || other.replaced.Load()
		if arrivesFirst && isAlternative {
			return true
		}
	}
	return false
}

// updateFrontRunner notes whether a push has the fewest bytes left among several pushes to its repository. If
// two have the same number, the newer one wins. Demoted deliveries do not take part. Table.Rank prefers the
// front runner on the link.
func (t *Table) updateFrontRunner(ref catalog.Ref, delivery *activeDelivery) {
	if delivery.priority != transferv1.Priority_PRIORITY_PUSH {
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	delivery.isFrontRunner.Store(t.leadsCompetitors(ref, delivery))
}

// leadsCompetitors reports whether a delivery has competitors, and none of them wins over it. The caller must
// hold t.mu.
func (t *Table) leadsCompetitors(ref catalog.Ref, delivery *activeDelivery) bool {
	hasEnded := t.deliveries[ref] != delivery
	if hasEnded || t.entries[ref].isDemoted() {
		return false
	}

	others := t.competitors(ref, delivery)
	for otherRef, other := range others {
		takesPart := other.priority == delivery.priority && !t.entries[otherRef].isDemoted()
		if takesPart && other.winsOver(delivery) {
			return false
		}
	}
	return len(others) > 0
}

// winsOver reports whether d has fewer bytes left than other, or as many and a newer image.
func (d *activeDelivery) winsOver(other *activeDelivery) bool {
	ownBytesLeft := d.bytesLeft.Load()
	otherBytesLeft := other.bytesLeft.Load()
	if ownBytesLeft != otherBytesLeft {
		return ownBytesLeft < otherBytesLeft
	}
	isNewer := catalog.CompareAge(d.record, other.record) < 0
	return isNewer
}

// competitors returns the deliveries that compete with the given delivery: they fetch other images of the same
// repository, have bytes left, and will move their tags. Signatures and pins do not compete. The caller must
// hold t.mu.
func (t *Table) competitors(ref catalog.Ref, delivery *activeDelivery) map[catalog.Ref]*activeDelivery {
	found := map[catalog.Ref]*activeDelivery{}
	for otherRef, other := range t.deliveries {
		isOtherRelease := otherRef.Repository == ref.Repository && catalog.IsRelease(otherRef.Tag) &&
			other.image != delivery.image
		if isOtherRelease && !other.ahead && other.bytesLeft.Load() > 0 {
			found[otherRef] = other
		}
	}
	return found
}

// hasDeliveredNewer reports whether this site has delivered a newer tag than older, in the same repository
// and with another image. Signatures and pins do not count.
func (t *Table) hasDeliveredNewer(older *catalogv1.Record) bool {
	view := t.deps.Desired
	for record := range view.Catalog().Repository(older.GetRepository()) {
		isNewerRelease := catalog.IsRelease(record.GetTag()) && catalog.CompareAge(record, older) < 0
		if !isNewerRelease {
			continue
		}

		image := catalog.TagDigest(view.Project(record))
		if image == "" || desired.HasContent(older, image) {
			continue
		}

		if st, err := t.Stored(catalog.RefOf(record)); err == nil && st.Base == image {
			return true
		}
	}
	return false
}

// hasDeliveredImage reports whether this site has delivered an image under any tag of a repository.
func (t *Table) hasDeliveredImage(repo, digest string) bool {
	view := t.deps.Desired
	records := view.RecordsOfImage(view.Catalog(), repo, digest)
	return slices.ContainsFunc(records, func(record *catalogv1.Record) bool {
		st, err := t.Stored(catalog.RefOf(record))
		return err == nil && st.TagMayExist() && st.Base == digest
	})
}
