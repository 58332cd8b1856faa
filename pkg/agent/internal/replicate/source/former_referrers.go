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

// maxSubjects limits the length of the chain of subjects from a referrer to its image. For example, the
// signature of an SBOM is two steps from its image.
const maxSubjects = 8

// formerReferrer returns a descriptor for the digest if it is a referrer of a former image of the record, such
// as the signature of an image that a frozen site still serves. Otherwise it returns nil.
//
// No record lists these referrers. But each names its subject, the manifest to which it is attached. So
// formerReferrer follows the chain of subjects until it reaches a former image or a part of one. findElsewhere
// gets the manifests that this site lacks, and may be nil.
func (srv *Server) formerReferrer(
	ctx context.Context, snap *catalog.Snapshot, rec *catalogv1.Record, digest string, findElsewhere findManifest,
) (*catalogv1.Descriptor, error) {
	if rec == nil {
		return nil, nil
	}

	ref := catalog.RefOf(rec)
	images := formerImages(snap, rec)
	subject := digest // The chain starts at the referrer itself.
	for range maxSubjects {
		m, err := srv.manifestOrFind(ctx, ref.Repository, subject, findElsewhere)
		if err != nil {
			return nil, fmt.Errorf("%w: reading the subject of %s: %w", transfer.ErrUnavailable, subject, err)
		}
		parsed, err := registry.ParseManifest(registry.Manifest(m))
		if err != nil || parsed.Subject == nil {
			return nil, nil // The chain has ended without reaching a former image.
		}

		subject = parsed.Subject.GetDigest()
		if srv.belongsToAny(ctx, ref, images, subject) {
			return &catalogv1.Descriptor{Digest: digest}, nil
		}
	}
	return nil, nil
}

// belongsToAny reports whether a digest is one of the images, or a part of one. It asks no other site.
func (srv *Server) belongsToAny(ctx context.Context, ref catalog.Ref, images []string, digest string) bool {
	if slices.Contains(images, digest) {
		return true
	}
	for _, image := range images {
		err := srv.checkPartsOf(ctx, ref, &catalogv1.Descriptor{Digest: image}, []string{digest}, nil /* findElsewhere */)
		if err == nil {
			return true
		}
	}
	return false
}

// hasFreezes reports whether the catalog contains a freeze of any group that is active now.
func (srv *Server) hasFreezes(snap *catalog.Snapshot) bool {
	return len(snap.AllFreezes(srv.Sites.Neighbors.Env.Now())) > 0
}

// formerImages returns the digests of all images to which the tag of a record may still point at a frozen
// site. These are the images of the current record, of the replaced records and of their histories, except for
// purged images.
func formerImages(snap *catalog.Snapshot, current *catalogv1.Record) (images []string) {
	records := append(snap.FormerRecords(catalog.RefOf(current)), current)
	for _, rec := range records {
		images = append(images, rec.GetTarget().GetDigest())
		images = append(images, rec.GetHistory()...)
	}
	return slices.DeleteFunc(images, func(image string) bool {
		return image == "" || snap.Purged(current.GetRepository(), image)
	})
}
