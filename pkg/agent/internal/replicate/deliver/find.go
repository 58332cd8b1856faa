package deliver

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/causes"
	"github.com/fanout-io/fanout/pkg/store"
)

// The store knows the blobs that this agent has put. The registry may have others: from a disk, from another tool, or from
// before the agent lost its data. So a delivery asks the registry before it fetches a blob.
//
// For a small blob, that question costs a registry a good part of what the upload does. An update skips it: the store
// knows the layers that it shares with an earlier image, and the registry has just shown that its larger ones are new.

// maxUnasked bounds the bytes of those small blobs together. It is what an image can cost the link if that guess is wrong.
const maxUnasked = 256 << 10

// findBlobs asks the registry for blobs of which the store knows nothing, and stores those that a repository has.
func (d *delivery) findBlobs(ctx context.Context, repo string) error {
	unknown, err := d.unknownBlobs(repo)
	if err != nil {
		return err
	}
	small := d.countUnasked(repo, unknown)
	foundSome, err := d.askForBlobs(ctx, repo, unknown[small:])
	if foundSome && err == nil {
		_, err = d.askForBlobs(ctx, repo, unknown[:small])
	}
	return err
}

// unknownBlobs returns the blobs that the store knows neither in a repository nor in that of the delivery. The smallest
// comes first.
func (d *delivery) unknownBlobs(repo string) (unknown []string, err error) {
	bySize := func(a, b string) int { return cmp.Or(cmp.Compare(d.blobSizes[a], d.blobSizes[b]), cmp.Compare(a, b)) }
	for _, digest := range slices.SortedFunc(maps.Keys(d.blobSizes), bySize) {
		has, err := d.hasBlob(digest, d.repo, repo)
		if err != nil {
			return nil, err
		}
		if !has {
			unknown = append(unknown, digest)
		}
	}
	return unknown, nil
}

// countUnasked returns how many of the first unknown blobs need no question if all the others are missing.
func (d *delivery) countUnasked(repo string, unknown []string) (n int) {
	if len(unknown) == 0 || !d.isUpdate(unknown) {
		return 0
	}
	var bytes int64
	for ; n < len(unknown)-1; n++ { // the largest blob is always asked for
		digest := unknown[n]
		bytes += d.blobSizes[digest]
		_, hasOtherSize, _ := d.site.Store.BlobSize(repo, digest)
		if bytes > maxUnasked || hasOtherSize || d.foreign[digest] {
			break
		}
	}
	return n
}

// isUpdate reports whether the image is new here, and shares blobs with one that the store knows. Otherwise an earlier
// attempt or an unknown image may have left any of its blobs.
func (d *delivery) isUpdate(unknown []string) bool {
	first, _ := d.isFirstDelivery()
	isNew := first && d.observed != d.wanted.GetTarget().GetDigest()
	sharesBlobs := len(unknown) < len(d.blobSizes)

	// The absence of the largest blob shows nothing if it need not be fetched.
	largest := unknown[len(unknown)-1]
	elsewhere, _ := d.site.Store.BlobRepositories(largest)
	mustFetch := len(elsewhere) == 0 && !d.foreign[largest]
	return isNew && sharesBlobs && mustFetch
}

// isFirstDelivery reports whether the repository is not known to have had the target, and no delivery of it has made a plan.
func (d *delivery) isFirstDelivery() (bool, error) {
	digest := d.wanted.GetTarget().GetDigest()
	if has, err := d.site.Store.MayHold(d.repo, digest); err != nil || has || d.again {
		return false, err
	}
	begun, err := d.site.Store.Marked(d.repo, store.Begun, digest)
	return !begun && err == nil, err
}

// askForBlobs stores which of some blobs a repository has.
func (d *delivery) askForBlobs(ctx context.Context, repo string, digests []string) (foundSome bool, err error) {
	var mu sync.Mutex
	found := map[string]int64{}
	err = wait.Each(ctx, len(digests), func(ctx context.Context, i int) error {
		digest := digests[i]
		size, err := d.site.Registry.CheckBlob(ctx, repo, digest, d.blobSizes[digest])
		switch {
		case errors.As(err, new(*causes.DamagedError)):
			return err
		case errors.Is(err, registry.ErrNotFound), errors.Is(err, registry.ErrUnauthorized), errors.Is(err, registry.ErrDenied):
			return d.forgetOtherSize(repo, digest) // not there, or no permission to ask: then the upload shows it
		case err != nil:
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		found[digest] = size
		return nil
	})
	if err != nil {
		return false, err
	}
	return len(found) > 0, d.site.Store.AddSizedBlobs(repo, found)
}

// forgetOtherSize forgets a blob that the store has with another size, and that the registry did not confirm.
func (d *delivery) forgetOtherSize(repo, digest string) error {
	size, known, err := d.site.Store.BlobSize(repo, digest)
	if !known || size == d.blobSizes[digest] {
		return err
	}
	return d.site.Store.Forget(repo, digest)
}

// hasBlob reports whether one of some repositories is known to have a blob.
func (d *delivery) hasBlob(digest string, repos ...string) (bool, error) {
	for _, repo := range repos {
		if has, err := d.site.Registry.KnowsBlob(repo, digest, d.blobSizes[digest]); has || err != nil {
			return has, err
		}
	}
	return false, nil
}
