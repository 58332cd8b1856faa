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

// Purge proposes to remove the images of a record from all sites for good, and returns the resulting tombstone
// (the record of a deletion). rec may be a result of PlaceholderPin.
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

// pushedAt returns when an image was pushed to a ref, or the zero time if that is not known.
//
// A new push of a purged image ends the purge, but not if the push is dated before the purge. If this site has
// already removed the image and has it again, the push must have come after the purge. An earlier date is then
// wrong, so pushedAt returns the zero time instead.
func (p *Publisher) pushedAt(ref catalog.Ref, digest string) (time.Time, error) {
	at := p.Refs.LastPush(ref).TimeOf(digest)
	snap := p.Desired.Catalog()
	// The catalog records the purge of an image in the record of its pin, which is the ref that is named after
	// its digest.
	pin, _ := snap.Get(catalog.PinRef(ref.Repository, digest))
	isBeforePurge := catalog.Purges(pin, digest) && at.Before(pin.GetPublishedAt().AsTime())
	if !isBeforePurge {
		return at, nil
	}

	if removed, err := p.HasRemoved(ref.Repository, digest); removed || err != nil {
		return time.Time{}, err
	}
	return at, nil
}

// PlaceholderPin makes up a record for a pin that the catalog lacks, so that an image can be purged by its
// digest. A pin is a ref that is named after the digest of its image.
//
// It fails unless the catalog, the store or the registry knows the image. Without that check, the purge of a
// mistyped digest would succeed at every site and remove nothing.
func (p *Publisher) PlaceholderPin(ctx context.Context, pin catalog.Ref) (*catalogv1.Record, error) {
	digest := catalog.PinnedDigest(pin.Tag)
	known, err := p.knowsImage(ctx, pin.Repository, digest)
	if err != nil && !errors.Is(err, registry.ErrNotFound) {
		return nil, err
	}
	if !known {
		return nil, status.Errorf(codes.NotFound, "%s is not known to have had the image %s; check the digest",
			pin.Repository, digest)
	}
	return &catalogv1.Record{
		Repository: pin.Repository,
		Tag:        pin.Tag,
		Target:     &catalogv1.Descriptor{Digest: digest},
	}, nil
}

// knowsImage reports whether the store, the catalog or the registry knows that a repository has or had an image.
// An error of the store is returned only if the catalog lacks the image, and there is no registry to ask.
func (p *Publisher) knowsImage(ctx context.Context, repo, digest string) (bool, error) {
	inStore, storeErr := p.Store.MayHold(repo, digest)
	if inStore {
		return true, nil
	}

	isImage := func(t catalog.Target) bool { return t.Descriptor.GetDigest() == digest }
	for rec := range p.Desired.Catalog().Repository(repo) {
		if slices.Contains(rec.GetHistory(), digest) || slices.ContainsFunc(catalog.Images(rec), isImage) {
			return true, nil
		}
	}

	if p.Registry == nil {
		return false, storeErr
	}
	_, err := p.Registry.Resolve(ctx, repo, digest)
	return err == nil, err
}
