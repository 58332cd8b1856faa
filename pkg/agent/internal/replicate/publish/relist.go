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

// SyncReferrers compares the referrers (such as signatures) in the registry with the record of a ref whose tag
// is correct. changed is true if it has published or delivered something.
//
// At headquarters it publishes new referrers. At every site it also looks for referrers of the record that the
// registry no longer lists, and delivers those again. They get lost when a client overwrites the fallback tag,
// under which an index lists the referrers. Below headquarters such a difference is drift, so the settings may
// choose to only report it, or to accept it.
func (p *Publisher) SyncReferrers(ctx context.Context, ref catalog.Ref, rec *catalogv1.Record) (changed bool, err error) {
	var unlisted []*catalogv1.Descriptor
	if p.Config.Headquarters() {
		changed, unlisted, err = p.PublishReferrers(ctx, ref, rec)
	} else if len(rec.GetReferrers()) > 0 {
		unlisted, err = p.UnlistedReferrers(ctx, ref, rec)
	}

	// A LeftOutError only means that some new referrers can't be published. It does not prevent the repair of
	// the referrers that the record already has.
	if _, isLeftOut := errors.AsType[*causes.LeftOutError](err); err != nil && !isLeftOut {
		return changed, err
	}
	leftOutErr := err // It is nil if nothing was left out.

	if changed || len(unlisted) == 0 {
		return changed, leftOutErr
	}
	changed, err = p.relist(ctx, ref, rec, unlisted)
	return changed, cmp.Or(err, leftOutErr)
}

// relist delivers a record again, so that the registry lists its unlisted referrers. It does nothing if the
// last attempt was too recent, or if the settings do not repair this drift.
func (p *Publisher) relist(
	ctx context.Context, ref catalog.Ref, rec *catalogv1.Record, unlisted []*catalogv1.Descriptor,
) (changed bool, err error) {
	// If members share a registry, only one of them delivers. The others get a *refs.Wait.
	if err := p.Deliverer.CheckTurn(ctx, rec); err != nil {
		return false, err
	}
	if !p.Refs.TryRelist(ref) {
		return false, nil
	}

	forgotten, err := p.ForgetLostReferrers(ctx, ref, unlisted)
	if err != nil || forgotten == 0 {
		return false, err
	}

	p.Events.Normal("ReferrersEntered", ref.String(), phrase.Count(forgotten, "referrer")+" that the registry no longer listed")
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
	// Also search for the referrers of the platforms to which this site does not subscribe. The site lacks the
	// manifests of those platforms, but still has their signatures.
	for _, digest := range closure.LeftOut {
		manifests = append(manifests, registry.Manifest{Digest: digest})
	}

	const maxNewReferrers = 0 // only the record's own referrers matter here
	referrers, err := p.FindReferrers(ctx, ref, manifests, rec.GetReferrers(), maxNewReferrers)
	if err != nil {
		return nil, err
	}
	return referrers.unlisted(rec), nil
}

// unlisted returns the referrers of a record that the registry does not list. It returns nil if a list could
// not be read completely, since nothing is then known to be missing.
func (r *foundReferrers) unlisted(rec *catalogv1.Record) []*catalogv1.Descriptor {
	if r.isPartial {
		return nil
	}
	isListed := func(d *catalogv1.Descriptor) bool { return r.Listed[d.GetDigest()] }
	return slices.DeleteFunc(slices.Clone(rec.GetReferrers()), isListed)
}

// ForgetLostReferrers removes unlisted referrers from the store's index of the registry, so that the next
// delivery puts and lists them again. It returns how many it has removed.
//
// The drift settings decide for each referrer whether it is repaired, reported or accepted. If its manifest is
// still in the registry, only the list was overwritten, and the setting for changed tags applies. If its
// manifest is gone, it was deleted, and the setting for deleted tags applies. Headquarters always repairs the
// first case, and reports the second.
func (p *Publisher) ForgetLostReferrers(
	ctx context.Context, ref catalog.Ref, unlisted []*catalogv1.Descriptor,
) (forgotten int, err error) {
	settings := p.Desired.Catalog().Settings().GetDrift()
	onChanged := settings.GetChanged()
	onDeleted := settings.GetDeleted()
	if p.Config.Headquarters() {
		onChanged = "repair"
		onDeleted = "report"
	}

	for _, referrer := range unlisted {
		isDeleted, err := p.isReferrerDeleted(ctx, ref.Repository, referrer.GetDigest())
		if err != nil {
			return forgotten, err
		}

		action := onChanged
		what := "is no longer listed in the registry"
		if isDeleted {
			action = onDeleted
			what = "was deleted in the registry"
		}

		switch action {
		case "report":
			p.Events.Warning("Drift", ref.String(), "referrer "+referrer.GetDigest()+" "+what)
		case "repair", "": // An empty setting means "repair".
			forgotten++
			if err := p.Store.Forget(ref.Repository, referrer.GetDigest()); err != nil {
				return forgotten, err
			}
		}
	}
	return forgotten, nil
}

// isReferrerDeleted reports whether the registry once listed a referrer, and now lacks its manifest.
func (p *Publisher) isReferrerDeleted(ctx context.Context, repo, digest string) (bool, error) {
	wasListed, err := p.Store.Marked(repo, store.Listed, digest)
	if err != nil || !wasListed {
		return false, err
	}

	_, err = p.Registry.Manifest(ctx, repo, digest)
	if errors.Is(err, registry.ErrNotFound) {
		return true, nil
	}
	return false, err
}
