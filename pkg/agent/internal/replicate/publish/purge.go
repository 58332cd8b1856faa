package publish

import (
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Purge proposes to purge the images of a record, and returns the resulting tombstone. The record may be one of Unpinned.
func (p *Publisher) Purge(ctx context.Context, rec *catalogv1.Record, actor string) (*catalogv1.Record, error) {
	ref := catalog.RefOf(rec)
	propose := func(ctx context.Context) (*catalogv1.Record, error) {
		return p.proposeUnpublish(ctx, ref, &catalogv1.Unpublish{
			Expect:      rec.GetRevision(),
			Repository:  ref.Repository,
			Tag:         ref.Tag,
			Purge:       true,
			Target:      rec.GetTarget(),
			Traceparent: p.Tracer.Traceparent(ctx),
		}, actor)
	}
	return p.Tracer.TracePublish(ctx, telemetry.SpanUnpublish, ref, rec.GetTraceparent(), actor, propose)
}

// pushedAt returns when an image was pushed to a ref, or zero. The catalog does not end a purge for a push that is dated
// before it. If this site has removed the image, the push came later: such a date is then wrong, and is left out.
func (p *Publisher) pushedAt(ref catalog.Ref, digest string) (time.Time, error) {
	at := p.Refs.LastPush(ref).TimeOf(digest)
	snap := p.Desired.Catalog()
	if pin, _ := snap.Get(catalog.PinRef(ref.Repository, digest)); !catalog.Purges(pin, digest) ||
		!at.Before(pin.GetPublishedAt().AsTime()) {
		return at, nil
	}
	if removed, err := p.HasRemoved(ref.Repository, digest); removed || err != nil {
		return time.Time{}, err
	}
	return at, nil
}

// PlaceholderPin returns a record that stands for a pin which is not in the catalog. The catalog or this site must know the image:
// the purge of a mistyped digest would succeed everywhere.
func (p *Publisher) PlaceholderPin(ctx context.Context, pin catalog.Ref) (*catalogv1.Record, error) {
	digest := catalog.PinnedDigest(pin.Tag)
	known, err := p.Store.MayHold(pin.Repository, digest)
	for rec := range p.Desired.Catalog().Repository(pin.Repository) {
		known = known || slices.Contains(rec.GetHistory(), digest) || slices.ContainsFunc(catalog.Images(rec),
			func(t catalog.Target) bool { return t.Descriptor.GetDigest() == digest })
	}
	if !known && p.Registry != nil {
		_, err = p.Registry.Resolve(ctx, pin.Repository, digest)
		known = err == nil
	}
	switch {
	case known:
	case err != nil && !errors.Is(err, registry.ErrNotFound):
		return nil, err
	default:
		return nil, status.Errorf(codes.NotFound, "%s is not known to have had the image %s; check the digest",
			pin.Repository, digest)
	}
	return &catalogv1.Record{Repository: pin.Repository, Tag: pin.Tag, Target: &catalogv1.Descriptor{Digest: digest}}, nil
}
