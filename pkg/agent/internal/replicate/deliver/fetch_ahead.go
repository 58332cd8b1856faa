package deliver

import (
	"context"
	"errors"
	"fmt"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

// FetchAhead fetches content before the tag may move to it, and protects it from garbage collection with a
// hold (an extra tag). It does that for a pin, and for a record that has releases: further images for some
// groups, from a staged push or a rollout. If the content is already here, it only reads the store.
func (dr *Deliverer) FetchAhead(ctx context.Context, ref catalog.Ref) error {
	record, _ := dr.Desired.Record(ref)
	if !desired.HoldsContent(record) || catalog.Optional(record) {
		// There is nothing to fetch ahead: the record is no pin and has no releases, or it has expired (it is
		// "optional"). It needs a hold only if it is the signature of a held image.
		const noRevision = 0 // clears the note that the content of some revision is here
		dr.Refs.SetAhead(ref, noRevision)
		return dr.holdSignature(ctx, record)
	}
	if !dr.Desired.Keeps(ref) || dr.Refs.HasAhead(record) {
		return nil
	}

	// Read the repair number before the fetch. If content is found lost meanwhile, the number changes, and
	// ConfirmAhead then does not confirm the content.
	repairNumber := dr.Refs.RepairNumber(ref)
	if err := dr.Node.CheckRecord(record); err != nil {
		return err
	}

	if len(record.GetReleases()) == 0 {
		return dr.holdPin(ctx, record, repairNumber)
	}

	if err := dr.holdRollbackImages(ctx, record); err != nil {
		return err
	}
	if err := dr.fetchNeeded(ctx, record); err != nil {
		return err
	}

	dr.Refs.ConfirmAhead(record, repairNumber)
	dr.Events.Normal("Held", ref.String(), fmt.Sprintf("all content of revision %d is here", record.GetRevision()))

	dr.queueWithSets(ref, record)
	return nil
}

// holdRollbackImages holds the older images of a record that are needed only for a rollback after a restore of
// headquarters. It does not fetch those that the registry no longer has.
func (dr *Deliverer) holdRollbackImages(ctx context.Context, record *catalogv1.Record) error {
	for _, target := range catalog.Content(record) {
		digest := target.Descriptor.GetDigest()
		if dr.Desired.IsOnlyForRollback(record, digest) && dr.Desired.IsReleased(record, digest) {
			if err := dr.Registry.Hold(ctx, record.GetRepository(), digest); err != nil {
				return err
			}
		}
	}
	return nil
}

// fetchNeeded fetches and holds the images of a record that this site needs.
func (dr *Deliverer) fetchNeeded(ctx context.Context, record *catalogv1.Record) error {
	// A PrivateError means that a staged image can't be held in the private repository. That must not delay the
	// released images, so the error is returned last.
	var privateErr error
	for _, target := range dr.Desired.Needed(record) {
		err := dr.fetchTarget(ctx, catalog.RefOf(record), record, target)
		if errors.As(err, new(*causes.PrivateError)) {
			privateErr = err
		} else if err != nil {
			return err
		}
	}
	return privateErr
}

// queueWithSets queues a ref and the tags that move together with it, in a release or in a rollback. They may
// have waited for the content of its record.
func (dr *Deliverer) queueWithSets(ref catalog.Ref, record *catalogv1.Record) {
	dr.Queue.Add(queue.KeyOf(ref))
	for _, release := range record.GetReleases() {
		for _, isRollback := range []bool{false, true} {
			for _, other := range dr.movingWith(record, release.GetRollout(), isRollback) {
				dr.Queue.Add(queue.KeyOf(catalog.RefOf(other)))
			}
		}
	}
}

// holdPin holds the image of a pin, so that the tag can be put back without a transfer. repairNumber is the
// result of Refs.RepairNumber from before the work began.
func (dr *Deliverer) holdPin(ctx context.Context, wanted *catalogv1.Record, repairNumber uint64) error {
	repo := wanted.GetRepository()
	digest := wanted.GetTarget().GetDigest()
	held, err := dr.Registry.HasCompleteHold(dr.Registry.LocationOf(repo, digest), repo, digest)
	if err != nil {
		return err
	}

	// Deliver a record with referrers even if its image is held, since the referrers may be newer than the
	// hold.
	if !held || len(wanted.GetReferrers()) > 0 {
		if err := dr.HoldContent(ctx, wanted); err != nil {
			return err
		}
	}

	dr.Refs.ConfirmAhead(wanted, repairNumber)
	dr.queueSignatures(repo, catalog.Target{Descriptor: wanted.GetTarget(), Referrers: wanted.GetReferrers()})
	return nil
}

// aheadReason returns the sentence that explains to a person why only the content of the record is delivered
// for now, and not its tag.
func (dr *Deliverer) aheadReason(record *catalogv1.Record) *sentence.Sentence {
	contentOnly := sentence.New("ahead", "only the content for now")
	if f, until := dr.Desired.Frozen(record); f != nil {
		return sentence.Colon(contentOnly, sentence.New("ahead-of-thaw", "the tag is frozen %s", causes.DescribeFreeze(f, until)))
	}

	releases := record.GetReleases()
	if len(releases) == 0 {
		return contentOnly
	}

	newest := releases[len(releases)-1]
	rollout := newest.GetRollout()
	switch {
	case newest.GetTarget().GetDigest() == catalog.TagDigest(dr.Desired.Project(record)):
		// This group should already serve the newest image, so the tag waits for no release.
		return contentOnly
	case rollout != "":
		return sentence.Colon(contentOnly, sentence.New("ahead-of-wave", "the tag waits for its wave of rollout %s", rollout))
	}
	return sentence.Colon(contentOnly, sentence.New("ahead-of-promotion", "the tag waits for a promotion"))
}

// fetchTarget fetches and holds one image of a record with its referrers. It does not change the tag.
// workerRef is the ref for which the queue's worker runs this delivery.
func (dr *Deliverer) fetchTarget(
	ctx context.Context, workerRef catalog.Ref, record *catalogv1.Record, target catalog.Target,
) error {
	ref := catalog.RefOf(record)
	defer dr.queueSignatures(ref.Repository, target)

	// The record's own target (its base) is not fetched if it has expired. If the registry still has it, it is
	// held for a rollback.
	if base := catalog.ExpiredBase(record); base == target.Descriptor.GetDigest() {
		return dr.Registry.Hold(ctx, ref.Repository, base)
	}

	wanted := &catalogv1.Record{
		Repository:  ref.Repository,
		Tag:         ref.Tag,
		Target:      target.Descriptor,
		Referrers:   target.Referrers,
		Revision:    record.GetRevision(),
		Traceparent: contentTrace(record, target.Descriptor.GetDigest()),
	}
	if err := dr.checkTurnToHold(ctx, wanted); err != nil {
		return err
	}

	return dr.Refs.RunDelivery(ctx, wanted, true /* ahead */, func(ctx context.Context) error {
		observed, err := dr.Registry.Observe(ctx, ref)
		if err != nil {
			return err
		}
		dr.Refs.BeginAhead(ref, record.GetRevision(), observed, dr.aheadReason(record))
		d := newDelivery(dr, order{kind: kindHold, ref: ref, wanted: wanted, workerRef: workerRef})
		return d.carryOut(ctx)
	})
}

// checkTurnToHold returns a *refs.Wait if this site shares its storage, the image is not there yet, and
// another member should deliver it. Only one member delivers the content, and the others then find it in the
// storage.
func (dr *Deliverer) checkTurnToHold(ctx context.Context, wanted *catalogv1.Record) error {
	digest := wanted.GetTarget().GetDigest()
	if !dr.Desired.IsStorageShared() || dr.HasImage(ctx, wanted.GetRepository(), digest) {
		return nil
	}
	if dr.Desired.MayHoldPrivately() && dr.HasImage(ctx, registry.HeldRepository, digest) {
		return nil
	}
	return dr.CheckTurn(ctx, wanted)
}

// HoldContent fetches and holds the target and the referrers of a record. It does not change the tag. It asks
// the registry whether the hold exists, and does not rely on the store for that.
func (dr *Deliverer) HoldContent(ctx context.Context, wanted *catalogv1.Record) error {
	if err := dr.checkTurnToHold(ctx, wanted); err != nil {
		return err
	}
	ref := catalog.RefOf(wanted)
	d := newDelivery(dr, order{kind: kindRecheckHold, ref: ref, wanted: wanted, workerRef: ref})
	return d.carryOut(ctx)
}

// chooseLocation sets progress.repo, the repository into which the content goes, and progress.otherRepo, from
// which blobs may be mounted. The two candidates are the ref's own repository and the private repository for
// holds.
//
// When content goes from one of them into the other, the destination may have no tag for the image. The garbage
// collection may then have removed any part of the image there, although the store still lists it. So
// chooseLocation removes the image from the store's entries for the destination.
func (d *delivery) chooseLocation(ctx context.Context) (err error) {
	reg := d.deliverer.Registry
	ownRepo := d.ref.Repository
	digest := d.wanted.GetTarget().GetDigest()

	d.progress.repo = ownRepo
	d.progress.otherRepo = ""
	if d.kind.isHold() {
		d.progress.repo, err = d.holdLocation(ctx)
		if err != nil {
			return err
		}
	}

	heldIn := reg.LocationOf(ownRepo, digest)
	switch {
	case d.progress.repo != ownRepo:
		return d.enterPrivateRepository(heldIn)
	case heldIn != ownRepo:
		return d.leavePrivateRepository(ctx, heldIn)
	}
	return nil
}

// enterPrivateRepository prepares a delivery whose content goes into the private repository for holds. heldIn
// is the repository in which the image is held now.
func (d *delivery) enterPrivateRepository(heldIn string) (err error) {
	ownRepo := d.ref.Repository
	digest := d.wanted.GetTarget().GetDigest()

	d.progress.otherRepo = ownRepo
	d.progress.hadImage, err = d.deliverer.Store.MayHold(ownRepo, digest)
	if err != nil {
		return err
	}
	if heldIn == d.progress.repo {
		return nil // the hold exists already
	}
	return errors.Join(d.deliverer.Registry.BeginHold(d.progress.repo, ownRepo, digest), d.forgetImage(d.progress.repo))
}

// leavePrivateRepository prepares a delivery whose content is held in the private repository heldIn, and now
// goes into the repository of the ref.
func (d *delivery) leavePrivateRepository(ctx context.Context, heldIn string) (err error) {
	ownRepo := d.ref.Repository
	digest := d.wanted.GetTarget().GetDigest()

	d.progress.otherRepo = heldIn
	d.progress.hadImage = true

	// The store's entries for the ref's repository are reliable only if a tag protects the image there. For a
	// hold, that is the hold's tag. If it were ignored, each attempt would forget the referrers and put them
	// again, and the registry's notifications of those puts would cause the next attempt.
	taggedDigest := d.observed
	if d.kind.isHold() {
		taggedDigest, err = d.deliverer.Registry.Observe(ctx, local.HoldRef(ownRepo, ownRepo, digest))
	}
	if err != nil || taggedDigest == digest {
		return err
	}
	return d.forgetImage(ownRepo)
}

// isHeldAlready reports whether the hold tag need not be put. It relies on the store, except for kindRecheckHold.
// That kind asks the registry, and always puts a hold in the private repository again.
func (d *delivery) isHeldAlready(ctx context.Context) (bool, error) {
	ownRepo := d.ref.Repository
	digest := d.wanted.GetTarget().GetDigest()
	if d.kind != kindRecheckHold {
		return d.deliverer.Registry.HasCompleteHold(d.progress.repo, ownRepo, digest)
	}

	current, err := d.deliverer.Registry.Observe(ctx, local.HoldRef(d.progress.repo, ownRepo, digest))
	return current == digest && d.progress.repo == ownRepo, err
}

// putHold puts the hold tag, which protects the delivered content from the registry's garbage collection while
// no other tag points to it.
func (d *delivery) putHold(ctx context.Context) error {
	ownRepo := d.ref.Repository
	digest := d.wanted.GetTarget().GetDigest()

	// Check first: where tags are immutable, the registry even refuses to put the digest that a tag already has.
	if held, err := d.isHeldAlready(ctx); err != nil || held {
		return err
	}

	m, err := d.manifest(ctx, digest)
	if err != nil {
		return err
	}
	d.progress.wrote.Store(true)
	if err := d.deliverer.Registry.TagHold(ctx, d.progress.repo, ownRepo, digest, m); err != nil {
		return err
	}
	return d.deliverer.Store.MarkManifests(d.progress.repo, store.HasManifest, digest)
}
