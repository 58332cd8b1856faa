package catalog

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// cosign stores the signature of an image under a tag that contains the image's digest, such as sha256-<hex>.sig,
// in the same repository. That digest is the signature's "subject". A "short digest" is the first part of the
// hexadecimal digits of a digest.

// SignaturesOf returns the records of cosign's tags, such as signatures and attestations, that belong to an
// image. image is the digest of one of the images in rec. The result has the tags of the image itself, of its
// platforms and of its referrers, and in turn the tags of these signatures. It omits the tags that were
// deleted.
//
// If the image is an index, the record may not list its children, for example after a promotion. SignaturesOf
// then calls children to get their digests. children may be nil.
func (s *Snapshot) SignaturesOf(
	rec *catalogv1.Record, image string, children func(index *catalogv1.Descriptor) []string,
) (found []*catalogv1.Record) {
	repo := rec.GetRepository()
	if image == "" || !s.mayHaveSignatureTags(repo) {
		return nil
	}

	// subjects are the short digests whose signatures are wanted. A signature may itself be signed, so the loop
	// appends the digest of each signature that it finds.
	subjects := partsOf(rec, image, children)
	for i := 0; i < len(subjects); i++ {
		candidates := s.records.withPrefix(repo, fallbackPrefix+subjects[i])
		for signature := range s.records.decodeAll(candidates) {
			isCosignTag := SignedDigest(signature.GetTag()) != ""
			if !isCosignTag || Tombstone(signature) {
				continue
			}
			found = append(found, signature)
			next := shortDigest(signature.GetTarget().GetDigest())
			if next != "" && !slices.Contains(subjects, next) {
				subjects = append(subjects, next)
			}
		}
	}
	return found
}

// mayHaveSignatureTags reports whether a repository has any tag that begins with fallbackPrefix, "sha256-", as
// cosign's tags do.
func (s *Snapshot) mayHaveSignatureTags(repo string) bool {
	for range s.records.withPrefix(repo, fallbackPrefix) {
		return true
	}
	return false
}

// partsOf returns the short digests of an image, of its children and of its referrers, sorted. The arguments
// are as for SignaturesOf.
func partsOf(rec *catalogv1.Record, image string, children func(*catalogv1.Descriptor) []string) []string {
	shortImage := shortDigest(image)
	parts := []string{shortImage}

	// The record may list the children of an index. That list has short digests already.
	areChildrenListed := false
	for _, index := range rec.GetLifecycle().GetIndexes() {
		if index.GetDigest() == shortImage {
			parts = append(parts, index.GetChildren()...)
			areChildrenListed = true
		}
	}

	// Find the image among those of the record, which has several during a rollout.
	for _, target := range Content(rec) {
		if target.Descriptor.GetDigest() != image {
			continue
		}
		for _, referrer := range target.Referrers {
			parts = append(parts, shortDigest(referrer.GetDigest()))
		}

		needsChildren := isIndex(target.Descriptor) && !areChildrenListed
		if needsChildren && children != nil {
			for _, child := range children(target.Descriptor) {
				parts = append(parts, shortDigest(child))
			}
		}
	}
	slices.Sort(parts)
	return slices.Compact(parts)
}
