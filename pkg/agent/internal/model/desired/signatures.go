package desired

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// Signatures returns the records of the tags under which cosign stores the signatures and attachments of the
// given manifests in a repository. The result includes the records of deleted tags. manifests are digests.
func Signatures(snap *catalog.Snapshot, repo string, manifests ...string) (found []*catalogv1.Record) {
	for _, digest := range manifests {
		for _, tag := range catalog.SignatureTags(digest) {
			if rec, ok := snap.Get(catalog.Ref{Repository: repo, Tag: tag}); ok {
				found = append(found, rec)
			}
		}
	}
	return found
}

// ImagesContaining returns the digests of the images that have the manifest digest as a part. A part is an entry
// of the image's index, or a referrer. The result is shared and must not be modified.
//
// It searches only the held images of a repository, which are protected by hold tags: those of rollouts, staged
// pushes, pins and deleted tags. children must return the digests of the manifests that an index lists.
//
// The parts of all these images are cached for the repository and the snapshot. children is called only if they are
// not in the cache.
func (v *View) ImagesContaining(snap *catalog.Snapshot, repo, digest string, children func(string) []string) []string {
	imagesByPart := v.imagesByPart.get(snap, repo, func(snap *catalog.Snapshot, repo string) map[string][]string {
		return indexByPart(snap, repo, children)
	})
	return imagesByPart[digest]
}

// indexByPart maps the digest of each child and referrer to the held images of a repository that have it.
func indexByPart(snap *catalog.Snapshot, repo string, children func(string) []string) map[string][]string {
	images := map[string][]string{}
	for rec := range snap.Repository(repo) {
		isHeld := HoldsContent(rec) || catalog.Tombstone(rec)
		if !isHeld {
			continue
		}

		for _, t := range catalog.Images(rec) {
			image := t.Descriptor.GetDigest()
			for _, part := range partsOf(t, children) {
				if !slices.Contains(images[part], image) {
					images[part] = append(images[part], image)
				}
			}
		}
	}
	return images
}

// partsOf returns the digests of the entries of an image's index, if it has one, and of its referrers.
func partsOf(t catalog.Target, children func(string) []string) (parts []string) {
	if IsIndex(t.Descriptor) {
		parts = children(t.Descriptor.GetDigest())
	}
	for _, r := range t.Referrers {
		parts = append(parts, r.GetDigest())
	}
	return parts
}
