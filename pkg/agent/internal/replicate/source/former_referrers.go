package source

import (
	"context"
	"fmt"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// maxSubjects bounds the chain from a referrer to its image. The signature of an SBOM is two steps from its image.
const maxSubjects = 8

// formerReferrer returns the root for a referrer of a former image of a record, or nil for any other digest. No record
// lists these referrers, so they are recognized by their subjects.
func (srv *Server) formerReferrer(
	ctx context.Context, snap *catalog.Snapshot, rec *catalogv1.Record, digest string, findElsewhere findManifest,
) (*catalogv1.Descriptor, error) {
	if rec == nil {
		return nil, nil
	}
	ref := catalog.RefOf(rec)
	images := formerImages(snap, rec)
	subject := digest
	for range maxSubjects {
		m, err := srv.manifestOrFind(ctx, ref.Repository, subject, findElsewhere)
		if err != nil {
			return nil, fmt.Errorf("%w: reading the subject of %s: %w", transfer.ErrUnavailable, subject, err)
		}
		parsed, err := registry.ParseManifest(registry.Manifest(m))
		if err != nil || parsed.Subject == nil {
			break
		}
		subject = parsed.Subject.GetDigest()
		hasSubject := func(image string) bool {
			return srv.checkUnder(ctx, ref, &catalogv1.Descriptor{Digest: image}, []string{subject}, nil) == nil
		}
		if slices.Contains(images, subject) || slices.ContainsFunc(images, hasSubject) {
			return &catalogv1.Descriptor{Digest: digest}, nil
		}
	}
	return nil, nil
}

func (srv *Server) hasFreezes(snap *catalog.Snapshot) bool {
	return len(snap.AllFreezes(srv.Sites.Neighbors.Env.Now())) > 0
}

// formerImages returns the images that a frozen tag may show, except for purged ones.
func formerImages(snap *catalog.Snapshot, current *catalogv1.Record) (images []string) {
	for _, rec := range append(snap.FormerRecords(catalog.RefOf(current)), current) {
		images = append(append(images, rec.GetTarget().GetDigest()), rec.GetHistory()...)
	}
	return slices.DeleteFunc(images, func(image string) bool { return image == "" || snap.Purged(current.GetRepository(), image) })
}
