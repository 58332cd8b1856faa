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

// refill gives a frozen tag that the registry lacks the image that it had. It reports whether there was one.
func (dr *Deliverer) refill(ctx context.Context, record *catalogv1.Record) (bool, error) {
	ref := catalog.RefOf(record)
	stored, err := dr.Refs.Stored(ref)
	if err != nil {
		return false, err
	}
	had, err := dr.Refs.FrozenImage(record, stored)
	if err != nil {
		dr.Refs.Begin(ref, record.GetRevision(), "") // so that the failure is reported
		return true, err
	}
	if had.Wanted == nil {
		return false, nil
	}
	if err := cmp.Or(dr.Node.CheckRecord(had.From), dr.CheckTurn(ctx, had.Wanted)); err != nil {
		return true, err
	}
	if had.Wanted.GetRevision() == record.GetRevision() && dr.Desired.Keeps(ref) {
		return true, dr.Deliver(ctx, had.Wanted, "")
	}
	if had.ReferrersUnknown {
		if had.Wanted.Referrers, err = dr.formerReferrers(ctx, had); err != nil {
			dr.Refs.Begin(ref, record.GetRevision(), "") // so that the failure is reported
			return true, err
		}
	}
	return true, dr.deliverFormer(ctx, record, had.Wanted)
}

// formerReferrers returns the referrers with which a frozen tag gets an image again. If no record lists them,
// it asks headquarters. Without an answer the image counts as lost, since it may be signed.
func (dr *Deliverer) formerReferrers(ctx context.Context, had refs.FrozenImage) ([]*catalogv1.Descriptor, error) {
	if !had.ReferrersUnknown {
		return had.Wanted.GetReferrers(), nil
	}
	referrers, err := dr.Node.FormerReferrers(ctx, catalog.RefOf(had.Wanted), catalog.TagDigest(had.Wanted))
	if err != nil {
		return nil, fmt.Errorf("%w: asking headquarters for its signatures: %w", causes.ErrFrozenLost, err)
	}
	return referrers, nil
}

// deliverFormer is Deliver for an image that only a freeze keeps in the group. Newer records do not interrupt it.
func (dr *Deliverer) deliverFormer(ctx context.Context, record, wanted *catalogv1.Record) error {
	m := dr.newMove(wanted, "", dr.Env.Now())
	dr.Refs.Begin(m.ref, record.GetRevision(), "")
	err := dr.apply(ctx, m, func(context.Context) error {
		if f, _ := dr.Desired.Frozen(record); f == nil {
			return fmt.Errorf("%w: the freeze has ended", causes.ErrChanged)
		}
		return nil
	})
	// A source that lacks the content answers that it is unavailable if it can't ask all other sites.
	attached := dr.Node.Roster().Parent != ""
	if errors.Is(err, transfer.ErrNotFound) || attached && errors.Is(err, transfer.ErrUnavailable) {
		return fmt.Errorf("%w: %w", causes.ErrFrozenLost, err)
	}
	if err != nil {
		return err
	}
	if target := wanted.GetTarget(); target.GetMediaType() == "" {
		target.MediaType = m.delivery.manifests[target.GetDigest()].MediaType
	}
	defer dr.Queue.Add(queue.KeyOf(m.ref)) // its record still waits for the end of the freeze
	return dr.finish(m, "")
}

// freezeAllows reports whether the freezes let a tag move from the observed digest to the wanted one.
func (dr *Deliverer) freezeAllows(wanted *catalogv1.Record, stored refs.Stored, observed string) bool {
	digest := wanted.GetTarget().GetDigest()
	if f, _ := dr.Desired.Frozen(wanted); f == nil || stored.Base == digest {
		return true
	}
	if observed != "" {
		before, back := dr.Desired.PastFreezes(wanted, observed)
		return back && before == digest
	}
	record, _ := dr.Desired.Record(catalog.RefOf(wanted))
	had, _ := dr.Refs.FrozenImage(record, stored)
	return catalog.TagDigest(had.Wanted) == digest
}
