package overview

import (
	"cmp"
	"iter"
	"slices"
	"strings"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
)

const (
	// maxCounted bounds the states of refs at sites that one list of images counts. The newest images come first.
	maxCounted = 200_000
	// countBatch is the number of images per request.
	countBatch = 100
)

// Newest returns the records of a repository, the newest release first.
func Newest(records iter.Seq[*catalogv1.Record]) []*catalogv1.Record {
	return slices.SortedFunc(records, catalog.CompareAge)
}

// lastPublished returns records in the order in which lists show them: the one that changed last comes first.
func lastPublished(records iter.Seq[*catalogv1.Record]) []*catalogv1.Record {
	return slices.SortedFunc(records, func(x, y *catalogv1.Record) int {
		return cmp.Or(y.GetPublishedAt().AsTime().Compare(x.GetPublishedAt().AsTime()),
			cmp.Compare(y.GetRevision(), x.GetRevision()), catalog.RefOf(x).Compare(catalog.RefOf(y)))
	})
}

// Images returns the images in the repositories that match a pattern, sorted by name, and at how many sites each is.
// With all, signatures and deleted tags are included. size returns the size of an image.
func (o *Overview) Images(pattern string, all bool, size func(*catalogv1.Record) int64) []*adminv1.ImagesResponse {
	list := lastPublished(func(yield func(*catalogv1.Record) bool) {
		snap := o.Node.Catalog()
		for repository := range snap.Repositories(pattern) {
			for raw := range snap.Repository(repository) {
				signature := catalog.SignedDigest(raw.GetTag()) != ""
				gone := o.Desired.Project(raw).GetDeleted() && desired.HeldReason(raw, o.Desired.Project(raw)) == ""
				if (all || !signature && !gone) && !yield(raw) {
					return
				}
			}
		}
	})
	images := make([]*adminv1.ImagesResponse, 0, len(list))
	left := maxCounted
	for part := range slices.Chunk(list, countBatch) {
		counts := o.count(part, &left)
		for i, raw := range part {
			rec := o.Desired.Project(raw)
			image := &adminv1.ImagesResponse{
				Ref: catalog.RefOf(rec).String(), Digest: rec.GetTarget().GetDigest(),
				MediaType: rec.GetTarget().GetMediaType(), Size: size(rec), Revision: rec.GetRevision(),
				PublishedAt: rec.GetPublishedAt(), PublishedBy: rec.GetPublishedBy(), Origin: rec.GetOrigin(),
				Referrers: uint32(len(rec.GetReferrers())), Deleted: rec.GetDeleted(), Expired: catalog.Expired(raw),
				PinnedUntil: catalog.PinnedUntil(raw),
			}
			if desired.HeldReason(raw, rec) != "" {
				image.Digest, image.Held, image.Deleted = catalog.TagDigest(rec), newestRelease(raw), false
			}
			if i < len(counts) && !image.GetDeleted() && !image.GetExpired() {
				image.Delivered, image.Sites = counts[i].delivered, counts[i].sites
			}
			images = append(images, image)
		}
	}
	slices.SortFunc(images, func(x, y *adminv1.ImagesResponse) int { return strings.Compare(x.GetRef(), y.GetRef()) })
	return images
}

// count is at how many sites a ref is, and at how many it should be.
type count struct{ delivered, sites uint32 }

// count counts the sites of some refs. Only the root knows them. left is how many states may still be counted.
func (o *Overview) count(list []*catalogv1.Record, left *int) (out []count) {
	if !o.Node.IsRoot() {
		return nil
	}
	refs := make([]catalog.Ref, len(list))
	for i, rec := range list {
		refs[i] = catalog.RefOf(rec)
	}
	view := o.Node.Health(refs...)
	for i, rec := range list {
		if *left -= len(view.Sites); *left < 0 {
			return out
		}
		var c count
		for _, h := range view.Sites {
			if h.GetRegistryType() == "none" {
				continue
			}
			switch o.siteState(view, h, refs[i], rec, nil).GetState() {
			case "unsubscribed", "expired":
				continue
			case "delivered":
				c.delivered++
			}
			c.sites++
		}
		out = append(out, c)
	}
	return out
}
