package expiry

import (
	"context"
	"errors"
	"hash/maphash"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

const (
	// indexBatchSize is the number of entries of the store's index that are compared with the registry in one
	// batch.
	indexBatchSize = 10_000
	// maxIndexBatches is the maximum number of batches in one round. Another batch follows as long as the
	// registry has lost most entries of the previous one, so that the index shrinks faster than pushes can
	// fill it.
	maxIndexBatches = 10
)

// tidy removes from the store the data about images that are gone:
//
//   - the stored states of their refs;
//   - their cached manifests;
//   - their entries in the index, which records where the registry has each blob and manifest.
//
// It first collects all digests that are in use, and then removes the rest. It does nothing while the catalog
// is incomplete.
//
// The index and the manifests are only caches. So it is harmless to remove an entry just when it is needed
// again: that costs one more request.
func (c *Collector) tidy(ctx context.Context) error {
	snap := c.Node.Catalog()
	if !desired.IsComplete(snap) {
		return nil
	}
	if err := c.Refs.ForgetPruned(snap); err != nil {
		return err
	}

	used := usedDigests{store: c.Store.Store, seed: maphash.MakeSeed(), hashes: map[uint64]digestUse{}}
	if err := c.addImagesInUse(ctx, used, snap); err != nil {
		return err
	}
	if err := c.tidyIndexBatches(ctx, used.has); err != nil {
		return err
	}

	// Checking the index takes time, so add the records that have arrived meanwhile.
	latest := c.Node.Catalog()
	var after uint64 // From revision 0, all records are added again.
	if hasSameEpochAndScope(snap.Position(), latest.Position()) {
		after = snap.Position().GetRevision()
	}
	if err := used.addRecords(ctx, latest, after); err != nil {
		return err
	}
	if c.OnDemand != nil {
		for _, rec := range c.OnDemand() {
			used.addRecord(rec)
		}
	}

	return c.Store.DropManifests(used.has)
}

// addImagesInUse adds to used the image that this site has last set for each tag, and the images of all records.
func (c *Collector) addImagesInUse(ctx context.Context, used usedDigests, snap *catalog.Snapshot) error {
	err := c.Refs.Each(func(_ catalog.Ref, st refs.Stored) bool {
		used.add(st.Base)
		return ctx.Err() == nil
	})
	if err != nil {
		return err
	}
	if err := used.addRecords(ctx, snap, 0 /* after */); err != nil {
		return err
	}
	return ctx.Err()
}

// digestUse says whether a digest is in usedDigests, and as what.
type digestUse uint8

const (
	notUsed digestUse = iota
	usedAsBlob
	usedAsManifest // The manifest has been read, so it need not be visited again.
)

// usedDigests is the set of the manifests and blobs that belong to some images, as far as the cached manifests
// list them. It stores only hashes of the digests, since there may be millions.
type usedDigests struct {
	store  *store.Store
	seed   maphash.Seed
	hashes map[uint64]digestUse
}

// hash returns the key of a digest. store.Stored converts it to the form in which the store passes it to has.
func (u usedDigests) hash(digest string) uint64 { return maphash.String(u.seed, store.Stored(digest)) }

func (u usedDigests) has(digest string) bool {
	return u.hashes[u.hash(digest)] != notUsed
}

// addRecords adds the images of the records whose revisions are greater than after.
func (u usedDigests) addRecords(ctx context.Context, snap *catalog.Snapshot, after uint64) error {
	for rec := range snap.Since(after) {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		u.addRecord(rec)
	}
	return nil
}

// addRecord adds the current and the former images of a record.
func (u usedDigests) addRecord(rec *catalogv1.Record) {
	u.add(rec.GetHistory()...)
	for _, target := range desired.Targets(rec) {
		u.add(target.GetDigest())
	}
}

// add adds the given manifests, and all manifests and blobs to which they refer directly or indirectly.
func (u usedDigests) add(digests ...string) {
	queue := slices.Clone(digests)
	for len(queue) > 0 {
		digest := queue[0]
		queue = queue[1:]
		if u.hashes[u.hash(digest)] == usedAsManifest {
			continue
		}
		u.hashes[u.hash(digest)] = usedAsManifest

		// A manifest that can't be read is treated as empty.
		manifest, _ := u.store.PeekManifest(digest)
		parsed, _ := registry.ParseManifest(registry.Manifest(manifest))
		for _, child := range parsed.Children {
			queue = append(queue, child.GetDigest())
		}
		for _, blob := range slices.Concat(parsed.Blobs, parsed.Foreign) {
			if h := u.hash(blob.GetDigest()); u.hashes[h] == notUsed {
				u.hashes[h] = usedAsBlob
			}
		}
	}
}

// tidyIndexBatches checks up to maxIndexBatches batches of the store's index. It leaves the index alone at a
// witness, and while the registry is still being compared with the catalog.
func (c *Collector) tidyIndexBatches(ctx context.Context, inUse func(string) bool) error {
	for range maxIndexBatches {
		if c.Registry == nil || c.Comparing() {
			return nil
		}
		more, err := c.tidyNextIndexBatch(ctx, inUse)
		if err != nil || !more {
			return err
		}
	}
	return nil
}

// tidyNextIndexBatch checks the next batch of the store's index. It removes an entry if the digest is unused and the
// registry no longer has the content. Unused content that the registry still has stays in the index, so that
// it can be mounted instead of fetched.
//
// more is true if the index has further entries, and more than half of this batch was removed.
func (c *Collector) tidyNextIndexBatch(ctx context.Context, inUse func(string) bool) (more bool, _ error) {
	places, err := c.Store.Places(c.indexCursor, indexBatchSize, inUse)
	if err != nil {
		return false, err
	}

	gone, err := c.findGone(ctx, places)
	isLastBatch := len(places) < indexBatchSize
	if err == nil && isLastBatch {
		c.indexCursor = "" // The next check starts at the beginning.
	}

	// The entries that were found to be gone are removed even if the batch was cut short.
	removed := 0
	for repo, digests := range gone {
		removed += len(digests)
		err = errors.Join(err, c.Store.ForgetAll(repo, digests...))
	}
	hasFurtherEntries := c.indexCursor != ""
	return hasFurtherEntries && removed > indexBatchSize/2, err
}

// findGone asks the registry for each of the given index entries, and advances c.indexCursor. It returns the
// digests that the registry no longer has, by repository.
//
// If ctx ends or the registry is unavailable, it returns the error with what it has found so far. After any
// other error, the entry does not count as gone.
func (c *Collector) findGone(ctx context.Context, places []store.Place) (map[string][]string, error) {
	pace := wait.NewPace(indexBatchSize, c.Config.Sweep.Interval, nil /* hurry */)
	gone := map[string][]string{}
	for _, place := range places {
		if err := pace.Wait(ctx, 1); err != nil {
			return gone, err
		}

		err := c.checkExists(ctx, place)
		if errors.Is(err, registry.ErrUnavailable) {
			return gone, err
		}
		if errors.Is(err, registry.ErrNotFound) {
			gone[place.Repository] = append(gone[place.Repository], place.Digest)
		}
		c.indexCursor = place.Digest
	}
	return gone, nil
}

// checkExists asks the registry for the blob or manifest of an index entry. It returns registry.ErrNotFound if
// the registry does not have it.
func (c *Collector) checkExists(ctx context.Context, place store.Place) (err error) {
	repo, _ := c.Names.CatalogName(place.Repository)
	if place.Manifest {
		_, err = c.Registry.Resolve(ctx, repo, place.Digest)
	} else {
		_, err = c.Registry.StatBlob(ctx, repo, place.Digest)
	}
	return err
}
