package publish

import (
	"cmp"
	"context"
	"errors"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

// SyncReferrers compares the referrers of a ref, whose tag is correct, with its record. At headquarters it
// publishes new ones. Everywhere it lists those again that the registry no longer lists, because a client may
// have overwritten the fallback tag. Below headquarters that is drift, which the settings may report or
// accept instead.
func (p *Publisher) SyncReferrers(ctx context.Context, ref catalog.Ref, rec *catalogv1.Record) (changed bool, err error) {
	var unlisted []*catalogv1.Descriptor
	if p.Config.Headquarters() {
		changed, unlisted, err = p.PublishReferrers(ctx, ref, rec)
	} else if len(rec.GetReferrers()) > 0 {
		unlisted, err = p.UnlistedReferrers(ctx, ref, rec)
	}
	var out *causes.LeftOutError // the other referrers are listed all the same
	if changed || err != nil && !errors.As(err, &out) || len(unlisted) == 0 {
		return changed, err
	}
	changed, relistErr := p.relist(ctx, ref, rec, unlisted)
	return changed, cmp.Or(relistErr, err)
}

// relist makes the registry list referrers again.
func (p *Publisher) relist(
	ctx context.Context, ref catalog.Ref, rec *catalogv1.Record, unlisted []*catalogv1.Descriptor,
) (changed bool, err error) {
	if err := p.Deliverer.CheckTurn(ctx, rec); err != nil {
		return false, err
	}
	if !p.Refs.TryRelist(ref) {
		return false, nil
	}
	lost, err := p.ForgetLostReferrers(ctx, ref, unlisted)
	if err != nil || lost == 0 {
		return false, err
	}
	p.Events.Normal("ReferrersEntered", ref.String(), phrase.Count(lost, "referrer")+" that the registry no longer listed")
	return true, p.Deliverer.Deliver(ctx, rec, rec.GetTarget().GetDigest())
}

// UnlistedReferrers returns the referrers of a record that this registry does not list.
func (p *Publisher) UnlistedReferrers(
	ctx context.Context, ref catalog.Ref, rec *catalogv1.Record,
) ([]*catalogv1.Descriptor, error) {
	_, closure, err := p.Content.ReadClosure(ctx, ref.Repository, rec.GetTarget().GetDigest())
	if err != nil {
		return nil, err
	}
	manifests := closure.Manifests
	for _, digest := range closure.LeftOut { // this site still has their signatures
		manifests = append(manifests, registry.Manifest{Digest: digest})
	}
	referrers, err := p.FindReferrers(ctx, ref, manifests, rec.GetReferrers(), 0)
	if err != nil {
		return nil, err
	}
	return referrers.unlisted(rec), nil
}

// unlisted returns the referrers of a record that the registry does not list. If a list could not be read, it
// returns none.
func (r *foundReferrers) unlisted(rec *catalogv1.Record) []*catalogv1.Descriptor {
	if r.isPartial {
		return nil
	}
	isListed := func(d *catalogv1.Descriptor) bool { return r.Listed[d.GetDigest()] }
	return slices.DeleteFunc(slices.Clone(rec.GetReferrers()), isListed)
}

// ForgetLostReferrers makes the next delivery list lost referrers again, and returns how many. A referrer whose
// manifest is gone was deleted, and not overwritten: the setting for deleted tags decides about it.
func (p *Publisher) ForgetLostReferrers(
	ctx context.Context, ref catalog.Ref, unlisted []*catalogv1.Descriptor,
) (lost int, err error) {
	settings := p.Desired.Catalog().Settings().GetDrift()
	onChanged := settings.GetChanged()
	onDeleted := settings.GetDeleted()
	if p.Config.Headquarters() {
		onChanged = "repair"
		onDeleted = "report"
	}
	for _, referrer := range unlisted {
		wasListed, err := p.Store.Marked(ref.Repository, store.Listed, referrer.GetDigest())
		if err != nil {
			return lost, err
		}
		action := onChanged
		what := "is no longer listed in the registry"
		if wasListed {
			_, err := p.Registry.Manifest(ctx, ref.Repository, referrer.GetDigest())
			switch {
			case errors.Is(err, registry.ErrNotFound):
				action = onDeleted
				what = "was deleted in the registry"
			case err != nil:
				return lost, err
			}
		}
		if action == "report" {
			p.Events.Warning("Drift", ref.String(), "referrer "+referrer.GetDigest()+" "+what)
		}
		if action != "" && action != "repair" {
			continue
		}
		lost++
		if err := p.Store.Forget(ref.Repository, referrer.GetDigest()); err != nil {
			return lost, err
		}
	}
	return lost, nil
}
