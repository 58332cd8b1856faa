package overview

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/pasted"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/region"
	sitestatus "github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
)

const (
	// maxCounted limits the work of counting sites for one list of images. It bounds the product of the numbers
	// of images and of sites. If the list is longer, only the newest images are counted.
	maxCounted = 200_000
	// countBatch is the number of images whose sites are counted together.
	countBatch = 100
)

// Newest returns the records of a repository, sorted by age with the newest first.
func Newest(records iter.Seq[*catalogv1.Record]) []*catalogv1.Record {
	return slices.SortedFunc(records, catalog.CompareAge)
}

// publishOrder is the key by which images are sorted by the time of their publication.
type publishOrder struct {
	ref      catalog.Ref
	at       time.Time
	revision uint64
}

func publishOrderOf(rec *catalogv1.Record) publishOrder {
	return publishOrder{catalog.RefOf(rec), rec.GetPublishedAt().AsTime(), rec.GetRevision()}
}

// compare orders the most recently changed image first.
func (x publishOrder) compare(y publishOrder) int {
	return cmp.Or(y.at.Compare(x.at), cmp.Compare(y.revision, x.revision), x.ref.Compare(y.ref))
}

// selection describes the records that a request for images selects.
type selection struct {
	// ctx ends the iteration over the records early.
	ctx  context.Context
	snap *catalog.Snapshot
	// pattern selects the repositories. "**" selects all of them.
	pattern string
	// isSelected selects records within these repositories. In this file, "raw" is a record as the catalog stores
	// it, with the images for all groups.
	isSelected func(*catalogv1.Record) bool
}

// byName yields the selected records in the order of "repository:tag".
func (s selection) byName(yield func(*catalogv1.Record) bool) {
	// The colon matters: "app-x:1" sorts before "app:1", although "app" sorts before "app-x".
	byRef := func(x, y string) int { return strings.Compare(x+":", y+":") }
	for _, repository := range slices.SortedFunc(s.snap.Repositories(s.pattern), byRef) {
		for raw := range s.snap.Repository(repository) {
			if s.ctx.Err() != nil {
				return
			}
			if s.isSelected(raw) && !yield(raw) {
				return
			}
		}
	}
}

// newest returns up to n selected images, the most recently changed image first.
func (s selection) newest(n int) []publishOrder {
	top := newestImages{limit: n}
	if s.pattern == "**" {
		s.addLatestRevisions(&top)
	} else {
		for raw := range s.byName {
			top.add(raw)
		}
	}
	top.truncate()
	return top.images
}

// addLatestRevisions fills top without reading the whole catalog. It goes backward from the latest revision, in
// ranges that double in size, until enough selected images are found.
func (s selection) addLatestRevisions(top *newestImages) {
	end := s.snap.Position().GetRevision()
	for step := uint64(top.limit); end > 0 && len(top.images) < top.limit; step *= 2 {
		start := end - min(end, step)
		for raw := range s.snap.Since(start) {
			if raw.GetRevision() > end || s.ctx.Err() != nil {
				break
			}
			if s.isSelected(raw) {
				top.add(raw)
			}
		}
		end = start
	}
}

// recordsOf yields the records of the given images, in the order of their names.
func (s selection) recordsOf(images []publishOrder) iter.Seq[*catalogv1.Record] {
	sortedByName := slices.SortedFunc(slices.Values(images), func(x, y publishOrder) int {
		return strings.Compare(x.ref.String(), y.ref.String())
	})
	return func(yield func(*catalogv1.Record) bool) {
		for _, image := range sortedByName {
			raw, _ := s.snap.Get(image.ref)
			if !yield(raw) {
				return
			}
		}
	}
}

// newestImages collects the newest of many images, and needs memory for only twice as many as it keeps.
type newestImages struct {
	limit  int
	images []publishOrder
}

func (top *newestImages) add(raw *catalogv1.Record) {
	top.images = append(top.images, publishOrderOf(raw))
	if len(top.images) >= 2*top.limit {
		top.truncate()
	}
}

// truncate sorts the images, the newest first, and drops those beyond the limit.
func (top *newestImages) truncate() {
	slices.SortFunc(top.images, publishOrder.compare)
	top.images = top.images[:min(top.limit, len(top.images))]
}

// Images calls send for each image that a request selects, in the order of their names. viewable is the region
// that the caller may view, or nil for all groups. size returns the size of an image. Images keeps only one
// batch of messages in memory.
//
// At the leader, a message includes how many sites of the region have the image. If the list is too long for
// that (maxCounted), only the newest images get these numbers.
func (o *Overview) Images(
	ctx context.Context, req *adminv1.ImagesRequest, viewable *region.Region, size func(*catalogv1.Record) int64,
	send func(*adminv1.ImagesResponse) error,
) error {
	selected := o.selectImages(ctx, req, viewable)
	countLimit := o.countLimit()

	// The newest images are needed if the request asks only for them, or if there are too many images to count
	// the sites of all.
	records := iter.Seq[*catalogv1.Record](selected.byName)
	var newest []publishOrder
	if n := int(req.GetNewest()); n > 0 {
		newest = selected.newest(n)
		records = selected.recordsOf(newest)
	} else if countLimit > 0 && selected.snap.Len() > countLimit {
		newest = selected.newest(countLimit)
	}
	isCounted := chooseCounted(newest, countLimit)

	// Send the records in batches.
	versions := o.Versions()
	var batch []*catalogv1.Record
	for raw := range records {
		batch = append(batch, raw)
		if len(batch) == countBatch {
			if err := o.sendImages(batch, viewable, versions, isCounted, size, send); err != nil {
				return err
			}
			batch = batch[:0]
		}
	}

	if ctx.Err() != nil {
		return status.FromContextError(ctx.Err()).Err()
	}
	return o.sendImages(batch, viewable, versions, isCounted, size, send)
}

// selectImages returns the records that a request selects, among those that the caller may view.
func (o *Overview) selectImages(ctx context.Context, req *adminv1.ImagesRequest, viewable *region.Region) selection {
	matches := pasted.Finder(req.GetContains())
	isSelected := func(raw *catalogv1.Record) bool {
		if !viewable.SubscribesTo(raw.GetRepository()) {
			return false
		}
		image := o.describeImage(raw, viewable)
		if !req.GetAll() {
			// By default, deleted tags and the tags of signatures and attestations are left out.
			if image.Deleted || catalog.SignedDigest(raw.GetTag()) != "" {
				return false
			}
		}
		return matches(image.Ref, image.Digest)
	}
	return selection{ctx: ctx, snap: o.Node.Catalog(), pattern: cmp.Or(req.GetRepository(), "**"), isSelected: isSelected}
}

// countLimit returns the maximum number of images in one list whose sites are counted.
func (o *Overview) countLimit() int {
	if !o.Node.IsRoot() {
		return 0 // only the leader has the reports of the sites
	}
	return maxCounted / max(1, len(o.Node.Health().Sites))
}

// chooseCounted returns the test for the images whose sites are counted, which are at most countLimit. If the list
// may be longer than that, newest must have its newest images.
func chooseCounted(newest []publishOrder, countLimit int) func(*catalogv1.Record) bool {
	if countLimit == 0 {
		return func(*catalogv1.Record) bool { return false }
	}
	if len(newest) < countLimit {
		return func(*catalogv1.Record) bool { return true }
	}
	oldestCounted := newest[countLimit-1]
	return func(raw *catalogv1.Record) bool { return publishOrderOf(raw).compare(oldestCounted) <= 0 }
}

// sendImages sends one batch of images. It counts the sites only for the records that isCounted selects.
func (o *Overview) sendImages(
	batch []*catalogv1.Record, viewable *region.Region, versions *Versions, isCounted func(*catalogv1.Record) bool,
	size func(*catalogv1.Record) int64, send func(*adminv1.ImagesResponse) error,
) error {
	counted := slices.DeleteFunc(slices.Clone(batch), func(raw *catalogv1.Record) bool { return !isCounted(raw) })
	counts := o.countSites(viewable, counted)
	heldTags := o.HeldTags()

	for _, raw := range batch {
		image := o.describeImage(raw, viewable)
		ref := catalog.RefOf(raw)
		image.Version = versions.Of(ref, image.Digest)
		image.HeldVersion = versions.Of(ref, image.Held)
		image.Staging = heldTags.staging(raw)
		image.FollowsVersions = followsVersions(raw, image)
		image.Size = size(o.Desired.Project(raw))
		if !image.Deleted && !image.Expired {
			image.Delivered = counts[raw].delivered
			image.Ready = counts[raw].ready
			image.Failed = counts[raw].failed
			image.Sites = counts[raw].sites
		}
		if err := send(image); err != nil {
			return err
		}
	}
	return nil
}

// describeImage returns the message for a record, without its size and its numbers of sites. A record can have
// different images for different groups. The message describes the image that the top group of viewable should
// serve, or this site's group if viewable is nil.
func (o *Overview) describeImage(raw *catalogv1.Record, viewable *region.Region) *adminv1.ImagesResponse {
	projected := o.Desired.Project(raw)
	if viewable != nil {
		projected = catalog.Project(raw, viewable.Top())
	}

	image := &adminv1.ImagesResponse{
		Ref:         catalog.RefOf(projected).String(),
		Digest:      projected.GetTarget().GetDigest(),
		MediaType:   projected.GetTarget().GetMediaType(),
		Revision:    projected.GetRevision(),
		PublishedAt: projected.GetPublishedAt(),
		PublishedBy: projected.GetPublishedBy(),
		Origin:      projected.GetOrigin(),
		Referrers:   uint32(len(projected.GetReferrers())),
		Deleted:     projected.GetDeleted(),
		Expired:     catalog.Expired(raw),
		PinnedUntil: catalog.PinnedUntil(raw),
	}

	// If the newest image is staged and the group must not serve it yet, the message has both the digest that
	// the tag points to, and the held digest.
	if desired.HeldReason(raw, projected) != nil {
		image.Digest = catalog.TagDigest(projected)
		image.Held = newestReleaseDigest(raw)
		image.Deleted = false // A tag that only waits for its first image is not deleted.
	}
	return image
}

// followsVersions reports whether rollouts move the tag of a record from one version to the next.
// image must have its versions.
func followsVersions(raw *catalogv1.Record, image *adminv1.ImagesResponse) bool {
	isPromoted := desired.ChangedBy(raw) != "" || slices.ContainsFunc(raw.GetReleases(), isPromotion)
	if !isPromoted || !catalog.IsRelease(raw.GetTag()) {
		return false
	}

	hasBetterVersion := image.GetVersion() != "" || image.GetHeldVersion() != ""
	return isChannel(raw.GetTag(), hasBetterVersion)
}

// siteCount counts the sites that should have a ref. Of those, it also counts the sites at which the ref is
// delivered, at which its content is ready, and at which it fails.
type siteCount struct{ sites, delivered, ready, failed uint32 }

// countSites returns the siteCount of each record, for the sites in viewable that have a registry.
func (o *Overview) countSites(viewable *region.Region, records []*catalogv1.Record) map[*catalogv1.Record]siteCount {
	if len(records) == 0 {
		return nil
	}

	out := map[*catalogv1.Record]siteCount{}
	refs := make([]catalog.Ref, len(records))
	for i, rec := range records {
		refs[i] = catalog.RefOf(rec)
	}
	view := o.Node.Health(refs...)
	fabric := o.Fabric(view)

	var reports []*treev1.SiteHealth
	for _, h := range view.Sites {
		if !isWitness(h) && viewable.Has(h.GetGroup()) {
			reports = append(reports, sitestatus.ReportFor(view, h))
		}
	}

	for i, rec := range records {
		var c siteCount
		for _, h := range reports {
			state := fabric.At(h, refs[i], rec).State
			if state == states.Unsubscribed || state == states.Expired {
				continue // the site need not have the image
			}
			c.sites++
			if state == states.Delivered {
				c.delivered++
			}
			if state.HasContent() {
				c.ready++
			}
			if state == states.Failed {
				c.failed++
			}
		}
		out[rec] = c
	}
	return out
}
