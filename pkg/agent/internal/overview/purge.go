package overview

import (
	"fmt"
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/pasted"
	"github.com/fanout-io/fanout/pkg/agent/internal/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/view"
)

// Purge describes the purge of a record, or what a purge of it would be.
func (o *Overview) Purge(rec *catalogv1.Record) *adminv1.PurgeResponse {
	ref := catalog.RefOf(rec)
	r := &adminv1.PurgeResponse{Purged: rec.GetLifecycle().GetPurged(), Deletion: &adminv1.UnpublishResponse{Ref: typed(ref)}}
	if d := r.Deletion; catalog.IsPurge(rec) {
		d.Digest, d.Revision = rec.GetTarget().GetDigest(), rec.GetRevision()
		d.DeletedBy, d.DeletedAt = rec.GetPublishedBy(), rec.GetPublishedAt()
	} else {
		for _, image := range catalog.Images(rec) {
			r.Purged = append(r.Purged, image.Descriptor.GetDigest())
		}
	}
	purged := func(l *catalogv1.Release) bool { return slices.Contains(r.Purged, l.GetTarget().GetDigest()) }
	for other := range o.Node.Catalog().Mentioning(r.Purged...) {
		if !slices.Contains(r.Purged, catalog.TagDigest(other)) && !slices.ContainsFunc(other.GetReleases(), purged) {
			continue
		}
		if other.GetRepository() != ref.Repository {
			r.Elsewhere = append(r.Elsewhere, typed(catalog.RefOf(other)))
		} else if other.GetTag() != ref.Tag {
			r.KeptBy = append(r.KeptBy, typed(catalog.RefOf(other)))
		}
	}
	return r
}

// SharingParts returns the other refs of a record's repository whose images have a manifest of its images, without being
// one of them. A purge removes the manifests from the cache, so ask before it.
func (o *Overview) SharingParts(rec *catalogv1.Record) (refs []string) {
	partsOf := func(t catalog.Target) []string {
		return append(o.Refs.Children(t.Descriptor.GetDigest()), t.Descriptor.GetDigest())
	}
	images, parts := map[string]bool{}, map[string]bool{}
	for _, t := range catalog.Images(rec) {
		images[t.Descriptor.GetDigest()] = true
		for _, part := range partsOf(t) {
			parts[part] = true
		}
	}
	isImage := func(t catalog.Target) bool { return images[t.Descriptor.GetDigest()] }
	hasPart := func(t catalog.Target) bool {
		return slices.ContainsFunc(partsOf(t), func(part string) bool { return parts[part] })
	}
	for other := range o.Node.Catalog().Repository(rec.GetRepository()) {
		if content := catalog.Content(other); !slices.ContainsFunc(content, isImage) && slices.ContainsFunc(content, hasPart) {
			refs = append(refs, typed(catalog.RefOf(other)))
		}
	}
	return refs
}

// typed returns a ref as people write it.
func typed(ref catalog.Ref) string { return pasted.Pins(ref.String()) }

// purgeNotes says what keeps the images of a purge. Of another record, it names the images that were purged.
func (o *Overview) purgeNotes(rec *catalogv1.Record) (notes []string) {
	if catalog.IsPurge(rec) {
		r := o.Purge(rec)
		return view.PurgeWarnings(r.GetKeptBy(), r.GetElsewhere())
	}
	snap := o.Node.Catalog()
	digests := slices.Clone(rec.GetHistory())
	for _, image := range catalog.Images(rec) {
		digests = append(digests, image.Descriptor.GetDigest())
	}
	for _, digest := range digests {
		switch pin, _ := snap.Get(catalog.PinRef(rec.GetRepository(), digest)); {
		case !catalog.IsPurge(pin):
		case desired.HasContent(rec, digest):
			notes = append(notes, fmt.Sprintf("%s was purged, but stays as long as this tag has it; to remove it, run: "+
				"fanoutctl unpublish %s --purge", digest, catalog.RefOf(rec)))
		default:
			notes = append(notes, fmt.Sprintf("an earlier image of it was purged; to see each site, run: fanoutctl where %s",
				typed(catalog.RefOf(pin))))
		}
	}
	return notes
}
