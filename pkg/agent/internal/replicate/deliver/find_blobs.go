package deliver

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
)

// The store lists the blobs that this agent has put. The registry may have more: from a seed disk, from
// another tool, or from before the agent lost its data. So a delivery asks the registry before it fetches a
// blob.

// findBlobs asks the registry for each blob of the image in the repository repo, and adds the blobs that exist
// to the store. It skips a blob that the store already records for repo or for the destination, progress.repo.
func (d *delivery) findBlobs(ctx context.Context, repo string) error {
	var unknown []string
	for _, digest := range slices.Sorted(maps.Keys(d.blobSizes)) {
		has, err := d.isBlobRecorded(digest, d.progress.repo, repo)
		if err != nil {
			return err
		}
		if !has {
			unknown = append(unknown, digest)
		}
	}
	return d.askForBlobs(ctx, repo, unknown)
}

// askForBlobs asks the registry which of the given blobs the repository has, and adds those to the store.
func (d *delivery) askForBlobs(ctx context.Context, repo string, digests []string) error {
	var mu sync.Mutex
	found := map[string]int64{}
	err := wait.Each(ctx, len(digests), func(ctx context.Context, i int) error {
		digest := digests[i]
		size, err := d.deliverer.Registry.FindBlob(ctx, repo, digest, d.blobSizes[digest])
		if damaged, ok := errors.AsType[*causes.DamagedError](err); ok {
			d.progress.damaged.Store(damaged) // withDamage reports it if the delivery fails
		}

		switch {
		case local.IsUnrepairedDamage(err):
			return err
		case errors.Is(err, registry.ErrNotFound),
			errors.Is(err, registry.ErrUnauthorized),
			errors.Is(err, registry.ErrDenied):
			// The blob is missing, or the agent may not ask for it. The upload will reveal a missing permission.
			return d.forgetUnconfirmed(repo, digest)
		case registry.IsInternal(err) && d.canMount(digest):
			// A mount on a full disk leaves an empty link file, which causes this error. Treat the blob as
			// missing, so that a new mount replaces the file.
			return nil
		case err != nil:
			return err
		}

		mu.Lock()
		defer mu.Unlock()
		found[digest] = size
		return nil
	})
	if err != nil {
		return err
	}

	return d.deliverer.Store.AddSizedBlobs(repo, found)
}

// canMount reports whether the store lists the blob in any repository, and no damage was seen in the blob.
func (d *delivery) canMount(digest string) bool {
	repos, _ := d.deliverer.Store.BlobRepositories(digest)
	return len(repos) > 0 && !d.deliverer.Registry.IsSuspect(digest)
}

// forgetUnconfirmed handles a blob that the registry did not confirm. It removes the blob from the store if
// damage was seen in it, or if the store lists it with another size.
func (d *delivery) forgetUnconfirmed(repo, digest string) error {
	size, known, err := d.deliverer.Store.BlobSize(repo, digest)
	hasOtherSize := known && size != d.blobSizes[digest]
	if !hasOtherSize && !d.deliverer.Registry.IsSuspect(digest) {
		return err
	}
	return d.deliverer.Store.Forget(repo, digest)
}

// isBlobRecorded reports whether the store lists the blob in one of the repositories. It returns false for a
// blob that is listed with another size, or in which damage was seen.
func (d *delivery) isBlobRecorded(digest string, repos ...string) (bool, error) {
	for _, repo := range repos {
		if has, err := d.deliverer.Registry.IsBlobRecorded(repo, digest, d.blobSizes[digest]); has || err != nil {
			return has, err
		}
	}
	return false, nil
}
