package deliver

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// tagMissing is the observed digest of a tag that does not exist in the registry.
const tagMissing = ""

// refill restores a frozen tag that the registry has lost. The tag gets its former image, the one that it had
// before the loss, which need not be the image of the current record. If there is no former image, refill
// returns false and no error.
func (dr *Deliverer) refill(ctx context.Context, record *catalogv1.Record, freeze *catalogv1.Freeze) (tried bool, _ error) {
	ref := catalog.RefOf(record)
	stored, err := dr.Refs.Stored(ref)
	if err != nil {
		return false, err
	}

	former, err := dr.Refs.FrozenImage(record, stored)
	if err == nil && stored.Base != "" && dr.mayHaveMissedDelivery(record, freeze, former) {
		former, err = dr.formerOfAllMembers(ctx, record, freeze, stored)
	}
	if err != nil {
		// Mark the ref as pending, so that the failure is reported.
		dr.Refs.Begin(ref, record.GetRevision(), tagMissing)
		return true, err
	}
	if hasFormerImage := former.Wanted != nil; !hasFormerImage {
		return false, nil
	}
	return true, dr.refillWith(ctx, record, former)
}

// mayHaveMissedDelivery reports whether another member may have replaced or removed former in a shared registry.
// That is possible if the group was to serve another image when the freeze began.
func (dr *Deliverer) mayHaveMissedDelivery(record *catalogv1.Record, freeze *catalogv1.Freeze, former refs.FrozenImage) bool {
	if former.Wanted == nil || !dr.Desired.IsStorageShared() {
		return false
	}
	atFreeze, known := dr.Desired.ServedAtFreeze(dr.Desired.Catalog(), freeze, record)
	return !known || atFreeze != catalog.TagDigest(former.Wanted)
}

// formerOfAllMembers returns the newest former image that a member which shares the registry remembers. Without an
// answer, the image counts as lost, since this member's own could move the tag back.
func (dr *Deliverer) formerOfAllMembers(
	ctx context.Context, record *catalogv1.Record, freeze *catalogv1.Freeze, stored refs.Stored,
) (refs.FrozenImage, error) {
	ref := catalog.RefOf(record)
	digests, err := dr.Remote.LastDelivered(ctx, ref)
	if err != nil {
		return refs.FrozenImage{}, fmt.Errorf("%w: %w", causes.ErrFrozenLost, err)
	}

	if err := dr.Refs.NoteRemembered(record, freeze, stored, digests); err != nil {
		return refs.FrozenImage{}, err
	}

	stored, err = dr.Refs.Stored(ref)
	if err != nil {
		return refs.FrozenImage{}, err
	}
	if stored.Base == "" {
		return refs.FrozenImage{}, fmt.Errorf("%w: another member has removed the tag before the freeze", causes.ErrChanged)
	}
	return dr.Refs.FrozenImage(record, stored)
}

// refillWith restores the lost tag of a record with its former image. former.From is the signed record that names
// that image, and former.Wanted describes the image alone.
func (dr *Deliverer) refillWith(ctx context.Context, record *catalogv1.Record, former refs.FrozenImage) error {
	ref := catalog.RefOf(record)
	signatureErr := dr.Node.CheckRecord(former.From)
	turnErr := dr.CheckTurn(ctx, former.Wanted) // of the members that share a registry, only one delivers
	if err := cmp.Or(signatureErr, turnErr); err != nil {
		return err
	}

	// If the tag had the image of the current record, an ordinary delivery restores it.
	if former.Wanted.GetRevision() == record.GetRevision() && dr.Desired.Keeps(ref) {
		return dr.Deliver(ctx, former.Wanted, tagMissing)
	}

	if former.ReferrersUnknown {
		var err error
		former.Wanted.Referrers, err = dr.formerReferrers(ctx, former)
		if err != nil {
			// Mark the ref as pending, so that the failure is reported.
			dr.Refs.Begin(ref, record.GetRevision(), tagMissing)
			return err
		}
	}
	return dr.deliverFormer(ctx, record, former.Wanted)
}

// formerReferrers returns the referrers of the former image of a frozen tag. If no record lists them, it asks
// headquarters. Without an answer, the image counts as lost, since it may be signed and must not be served
// without its signatures.
func (dr *Deliverer) formerReferrers(ctx context.Context, former refs.FrozenImage) ([]*catalogv1.Descriptor, error) {
	if !former.ReferrersUnknown {
		return former.Wanted.GetReferrers(), nil
	}
	referrers, err := dr.Node.FormerReferrers(ctx, catalog.RefOf(former.Wanted), catalog.TagDigest(former.Wanted))
	if err != nil {
		return nil, fmt.Errorf("%w: asking headquarters for its signatures: %w", causes.ErrFrozenLost, err)
	}
	return referrers, nil
}

// deliverFormer delivers the former image of a frozen tag, which the group keeps only because of the freeze.
// record is the current record of the ref, and wanted describes the former image. Unlike with Deliver, a newer
// record does not interrupt the delivery.
func (dr *Deliverer) deliverFormer(ctx context.Context, record, wanted *catalogv1.Record) error {
	m := dr.newMove(wanted, tagMissing, dr.Env.Now())
	dr.Refs.Begin(m.ref, record.GetRevision(), tagMissing)
	checkStillFrozen := func(context.Context) error {
		if f, _ := dr.Desired.Frozen(record); f == nil {
			return fmt.Errorf("%w: the freeze has ended", causes.ErrChanged)
		}
		return nil
	}

	err := dr.apply(ctx, m, checkStillFrozen)
	if dr.meansNoSourceHasIt(err) {
		return fmt.Errorf("%w: %w", causes.ErrFrozenLost, err)
	}
	if err != nil {
		return err
	}

	// Only the digest of the former image may have been known, so complete its descriptor before it is stored.
	if target := wanted.GetTarget(); target.GetMediaType() == "" {
		target.MediaType = m.delivery.manifests[target.GetDigest()].MediaType
	}

	// Queue the ref again, since its current record still waits for the end of the freeze.
	defer dr.Queue.Add(queue.KeyOf(m.ref))
	return dr.finish(m, "" /* rollout */)
}

// meansNoSourceHasIt reports whether the error of a delivery means that its image is lost.
func (dr *Deliverer) meansNoSourceHasIt(err error) bool {
	if errors.Is(err, transfer.ErrNotFound) {
		return true
	}
	// A source answers ErrUnavailable if it lacks the content and can't ask all other sites. But while this group
	// is cut off from its parent, that error proves nothing.
	isAttached := dr.Node.Roster().Parent != ""
	return isAttached && errors.Is(err, transfer.ErrUnavailable)
}

// freezeAllows reports whether the freezes let a tag move from the observed digest to the image of wanted.
// observed is empty if the tag is missing. A frozen tag may only get the image that this site has delivered
// last (stored.Base), follow a rollback, or be restored after a loss.
func (dr *Deliverer) freezeAllows(wanted *catalogv1.Record, stored refs.Stored, observed string) bool {
	digest := wanted.GetTarget().GetDigest()
	if f, _ := dr.Desired.Frozen(wanted); f == nil || stored.Base == digest {
		return true
	}

	// An existing tag may only follow a rollback.
	if observed != tagMissing {
		formerDigest, followsRollback := dr.Desired.RollbackDespiteFreezes(wanted, observed)
		return followsRollback && formerDigest == digest
	}

	// A missing tag may only get the image that it had.
	record, _ := dr.Desired.Record(catalog.RefOf(wanted))
	former, _ := dr.Refs.FrozenImage(record, stored)
	return catalog.TagDigest(former.Wanted) == digest
}
