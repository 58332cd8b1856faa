package overview

import (
	"fmt"
	"slices"
	"strings"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/pasted"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/view"
)

// DescribePurge describes a purge, which removes images from all sites for good. If rec is the record of a purge, it
// describes that purge. Otherwise it describes what a purge of the record's images would do. It changes
// nothing.
func (o *Overview) DescribePurge(rec *catalogv1.Record) *adminv1.PurgeResponse {
	ref := catalog.RefOf(rec)
	resp := &adminv1.PurgeResponse{
		Purged:   rec.GetLifecycle().GetPurged(),
		Deletion: &adminv1.UnpublishResponse{Ref: displayRef(ref)},
	}
	if catalog.IsPurge(rec) {
		resp.Deletion.Digest = rec.GetTarget().GetDigest()
		resp.Deletion.Revision = rec.GetRevision()
		resp.Deletion.DeletedBy = rec.GetPublishedBy()
		resp.Deletion.DeletedAt = rec.GetPublishedAt()
	} else {
		for _, image := range catalog.Images(rec) {
			resp.Purged = append(resp.Purged, image.Descriptor.GetDigest())
		}
	}

	// List the other refs that still have one of the images.
	for other := range o.Node.Catalog().Mentioning(resp.Purged...) {
		if !pointsToAny(other, resp.Purged) {
			continue
		}
		if other.GetRepository() != ref.Repository {
			resp.Elsewhere = append(resp.Elsewhere, displayRef(catalog.RefOf(other)))
		} else if other.GetTag() != ref.Tag {
			resp.KeptBy = append(resp.KeptBy, displayRef(catalog.RefOf(other)))
		}
	}
	return resp
}

// pointsToAny reports whether the tag of a record points to one of the digests, either for all groups or in a
// release, which is an image for only some groups.
func pointsToAny(rec *catalogv1.Record, digests []string) bool {
	if slices.Contains(digests, catalog.TagDigest(rec)) {
		return true
	}
	return slices.ContainsFunc(rec.GetReleases(), func(release *catalogv1.Release) bool {
		return slices.Contains(digests, release.GetTarget().GetDigest())
	})
}

// SharedParts describes the other images that share a manifest with the images of a record, such as the
// manifest of one platform.
type SharedParts struct {
	// Manifests are the digests of the shared manifests that stay in the record's repository after a purge.
	Manifests []string
	// With are the refs of the same repository that have those manifests.
	With []string
	// Elsewhere are the refs of other repositories that share a manifest.
	Elsewhere []string
}

// SharedParts finds the refs that share a manifest with the images of a record. It leaves out the refs that
// have a whole image, since DescribePurge lists them. It reads the whole catalog. Call it before the purge,
// which removes the manifests from the cache.
func (o *Overview) SharedParts(rec *catalogv1.Record) (shared SharedParts) {
	// parts has the digests of all manifests of these images: their own, and those of their children.
	var images, parts []string
	for _, t := range catalog.Images(rec) {
		digest := t.Descriptor.GetDigest()
		images = append(images, digest)
		parts = append(parts, digest)
		parts = append(parts, o.Refs.Children(digest)...)
	}

	isImage := func(t catalog.Target) bool { return slices.Contains(images, t.Descriptor.GetDigest()) }
	for other := range o.Node.Catalog().Records() {
		content := catalog.Content(other)
		if slices.ContainsFunc(content, isImage) {
			continue
		}

		var common []string
		for _, t := range content {
			common = append(common, o.manifestsAmong(parts, other, t.Descriptor)...)
		}
		switch {
		case len(common) == 0:
			continue
		case other.GetRepository() != rec.GetRepository():
			shared.Elsewhere = append(shared.Elsewhere, displayRef(catalog.RefOf(other)))
		default:
			shared.Manifests = append(shared.Manifests, common...)
			shared.With = append(shared.With, displayRef(catalog.RefOf(other)))
		}
	}

	slices.Sort(shared.Manifests)
	shared.Manifests = slices.Compact(shared.Manifests)
	return shared
}

// manifestsAmong returns those of the digests that belong to image, which is an image of rec. A digest belongs
// to it if it is the image's own, or that of a child in the image's index.
func (o *Overview) manifestsAmong(digests []string, rec *catalogv1.Record, image *catalogv1.Descriptor) (found []string) {
	children := o.childrenOf(rec, image)
	for _, digest := range digests {
		isChild := slices.ContainsFunc(children, func(child string) bool { return digestBeginsWith(digest, child) })
		if digest == image.GetDigest() || isChild {
			found = append(found, digest)
		}
	}
	return found
}

// childrenOf returns the digests of the children of an image of rec, if that image is an index. They come from the
// record, which has only their first digits. If the record does not list them, they come from the cache.
func (o *Overview) childrenOf(rec *catalogv1.Record, image *catalogv1.Descriptor) (children []string) {
	for _, index := range rec.GetLifecycle().GetIndexes() {
		if digestBeginsWith(image.GetDigest(), index.GetDigest()) { // the index's digest is shortened, too
			children = index.GetChildren()
		}
	}
	if children == nil && desired.IsIndex(image) {
		return o.Refs.Children(image.GetDigest())
	}
	return children
}

// digestBeginsWith reports whether short is the digest, or its first digits. Either may lack the prefix "sha256:".
func digestBeginsWith(digest, short string) bool {
	return strings.HasPrefix(strings.TrimPrefix(digest, "sha256:"), strings.TrimPrefix(short, "sha256:"))
}

// displayRef returns a ref as people write it. A pin is written as REPOSITORY@DIGEST.
func displayRef(ref catalog.Ref) string { return pasted.FormatPins(ref.String()) }

// purgeNotes returns the notes about purges for "fanoutctl where". For the record of a purge, they name the
// refs that still have its images. For any other record, they mention its current and earlier images that were
// purged.
func (o *Overview) purgeNotes(rec *catalogv1.Record) (notes []string) {
	if catalog.IsPurge(rec) {
		r := o.DescribePurge(rec)
		return view.PurgeWarnings(r.GetKeptBy(), r.GetElsewhere())
	}

	snap := o.Node.Catalog()
	digests := slices.Clone(rec.GetHistory())
	for _, image := range catalog.Images(rec) {
		digests = append(digests, image.Descriptor.GetDigest())
	}

	for _, digest := range digests {
		// The record of a purge is stored under the ref of the image's pin.
		pin, _ := snap.Get(catalog.PinRef(rec.GetRepository(), digest))
		switch {
		case !catalog.IsPurge(pin):
			// The image was not purged.
		case desired.HasContent(rec, digest):
			notes = append(notes, fmt.Sprintf("%s was purged, but stays as long as this tag has it; to remove it, run: "+
				"fanoutctl unpublish %s --purge", digest, catalog.RefOf(rec)))
		default:
			notes = append(notes, fmt.Sprintf("an earlier image of it was purged; to see each site, run: fanoutctl where %s",
				displayRef(catalog.RefOf(pin))))
		}
	}
	return notes
}
