package traffic

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

const (
	// maxSampleImages limits the number of images in a class whose manifests are read. The size of the other
	// images is estimated.
	maxSampleImages = 1000
	// cacheTimePerRef is how long a result is cached for each pending ref, since more refs make a count more
	// expensive. For example, the result for 100,000 refs is cached for a minute.
	cacheTimePerRef = 600 * time.Microsecond
)

// Backlog counts the bytes that this site has not received yet, for each class of priority. It starts from the
// pending refs, which are the refs that differ from the catalog. It has to read their manifests, because the
// size of a ref is known only while it is being delivered, and because refs share blobs. It is safe for
// concurrent use.
type Backlog struct {
	Refs    *refs.Table
	Desired *desired.View
	Store   *store.Store
	// Saving returns how many of a blob's missing bytes a delta is expected to save.
	Saving func(repo, digest string, size int64) int64

	mu         sync.Mutex
	classes    []class   // the cached result
	validUntil time.Time // when classes becomes out of date
}

// image is an image or a referrer of a pending ref.
type image struct {
	*registry.Descriptor
	repository string
}

// class is the backlog of one priority.
type class struct {
	priority transferv1.Priority
	refs     uint64
	bytes    int64
}

// count returns the backlog of each class that has pending refs, the highest priority first. It uses the
// cached result while that is valid.
func (b *Backlog) count(now time.Time) (out []*adminv1.LinkBacklog) {
	b.mu.Lock()
	defer b.mu.Unlock()

	if !now.Before(b.validUntil) {
		var pending int
		b.classes, pending = b.recount()
		b.validUntil = now.Add(time.Duration(pending) * cacheTimePerRef)
	}

	for _, c := range b.classes {
		out = append(out, &adminv1.LinkBacklog{Priority: c.priority, Refs: c.refs, Bytes: c.bytes})
	}
	return out
}

// recount computes the backlog of each class, the highest priority first. It also returns the number of all
// pending refs.
func (b *Backlog) recount() (classes []class, pending int) {
	all, _ := b.Refs.PendingRefs()
	snap := b.Desired.Catalog()

	counts := map[transferv1.Priority]uint64{}
	images := map[transferv1.Priority][]image{}
	for p := range all {
		pending++
		ref := catalog.Ref{Repository: p.GetRepository(), Tag: p.GetTag()}
		rec, _ := snap.Get(ref)
		content := b.Desired.Needed(rec)
		state := p.GetState()
		isBeingDelivered := state == refs.Waiting || state == refs.Delivering || state == refs.Failed
		if len(content) == 0 || !isBeingDelivered {
			continue
		}

		priority, _ := b.Refs.Priority(ref)
		counts[priority]++
		for _, target := range content {
			images[priority] = append(images[priority], image{target.Descriptor, ref.Repository})
			for _, referrer := range target.Referrers {
				images[priority] = append(images[priority], image{referrer, ref.Repository})
			}
		}
	}

	// A blob that several classes need is counted only for the highest class.
	seen := map[string]bool{}
	for _, priority := range slices.Backward(slices.Sorted(maps.Keys(counts))) {
		bytes := b.missingBytes(images[priority], seen)
		classes = append(classes, class{priority, counts[priority], bytes})
	}
	return classes, pending
}

// missingBytes estimates how many bytes of the given images this site lacks. It skips the blobs in seen, and
// adds the blobs that it counts to seen.
func (b *Backlog) missingBytes(images []image, seen map[string]bool) int64 {
	slices.SortFunc(images, func(x, y image) int { return strings.Compare(x.GetDigest(), y.GetDigest()) })
	images = slices.CompactFunc(images, func(x, y image) bool { return x.GetDigest() == y.GetDigest() })

	// Read only the images with the lowest digests. Digests are evenly distributed, so that sample is fair, and it
	// changes little between two counts.
	sample := b.readSample(images[:min(len(images), maxSampleImages)], seen)

	// The shared blobs are probably counted already. So an unread image adds only what an average image of the sample
	// shares with no other.
	unsharedPerImage := sample.unsharedBytes / max(sample.numRead, 1)
	numUnread := int64(len(images)) - sample.numRead
	return sample.bytes + unsharedPerImage*numUnread
}

// sampleSize is what the manifests of some images reveal about their missing bytes.
type sampleSize struct {
	numRead       int64 // the images whose manifests could be read
	bytes         int64 // the missing bytes of their blobs, each counted once
	unsharedBytes int64 // the part of bytes that is in blobs which only one image has
}

// readSample adds up the missing bytes of the images' blobs. It skips the blobs in seen, and adds the others to seen.
func (b *Backlog) readSample(images []image, seen map[string]bool) (size sampleSize) {
	readStored := func(_ context.Context, digest string) (registry.Manifest, error) {
		m, err := b.Store.Manifest(digest)
		return registry.Manifest(m), err
	}

	unshared := map[string]int64{} // the missing bytes of each blob that only one image has so far
	for _, image := range images {
		// The closure lists all manifests and blobs of the image, for the platforms that this site fetches.
		closure, err := b.Desired.Platforms.Survey(context.Background(), readStored, image.Descriptor)
		if err != nil {
			continue // the image's manifests have not arrived yet, so it counts as unread
		}

		size.numRead++
		for _, blob := range closure.Blobs {
			digest := blob.GetDigest()
			if seen[digest] {
				delete(unshared, digest)
				continue
			}
			seen[digest] = true
			missing := b.missingBlobBytes(image.repository, blob)
			unshared[digest] = missing
			size.bytes += missing
		}
	}

	for _, missing := range unshared {
		size.unsharedBytes += missing
	}
	return size
}

// missingBlobBytes returns the number of a blob's bytes that are neither in the registry nor in the spool, and
// that no delta will save.
func (b *Backlog) missingBlobBytes(repo string, blob *registry.Descriptor) int64 {
	if repos, _ := b.Store.BlobRepositories(blob.GetDigest()); len(repos) > 0 {
		return 0
	}
	status, _ := b.Store.Spool().Stat(blob.GetDigest()) // zero if it is not there
	return max(blob.GetSize()-status.Received-b.Saving(repo, blob.GetDigest(), blob.GetSize()), 0)
}
