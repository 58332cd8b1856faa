package expiry

import (
	"cmp"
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

// tidy removes from the store the data about images that are gone: the states of their refs, their cached
// manifests, and their entries in the index of the registry's content.
//
// The index and the manifests are only caches. If an entry is removed just when it is needed again, that costs
// only one more request.
func (c *Collector) tidy(ctx context.Context) error {
	snap := c.Node.Catalog()
	if !desired.IsComplete(snap) {
		return nil
	}
	if err := c.Refs.ForgetPruned(snap); err != nil {
		return err
	}
	used := usedDigests{c.Store.Store, maphash.MakeSeed(), map[uint64]bool{}}
	err := c.Refs.Each(func(_ catalog.Ref, st refs.Stored) bool {
		used.add(st.Base)
		return ctx.Err() == nil
	})
	if err = cmp.Or(err, used.addRecords(ctx, snap, 0), ctx.Err()); err != nil {
		return err
	}
	for part, more := 0, true; more && part < maxIndexBatches && c.Registry != nil && !c.Comparing(); part++ {
		if more, err = c.tidyIndex(ctx, used.has); err != nil {
			return err
		}
	}

	// Checking the index takes time, so add the records that have arrived meanwhile.
	latest := c.Node.Catalog()
	addedThrough := snap.Position().GetRevision()
	if at := latest.Position(); at.GetEpoch() != snap.Position().GetEpoch() || at.GetScope() != snap.Position().GetScope() {
		addedThrough = 0
	}
	if err := used.addRecords(ctx, latest, addedThrough); err != nil {
		return err
	}
	if c.OnDemand != nil {
		for _, rec := range c.OnDemand() {
			used.addRecord(rec)
		}
	}

	return c.Store.DropManifests(used.has)
}

// usedDigests is the set of the manifests and blobs that belong to some images, as far as the cached manifests
// list them. It stores only hashes of the digests, since there may be millions.
type usedDigests struct {
	store *store.Store
	seed  maphash.Seed
	// hashes has a key for each digest in the set. The value is true for a manifest that was read, and false
	// for a blob.
	hashes map[uint64]bool
}

func (u usedDigests) hash(digest string) uint64 { return maphash.String(u.seed, store.Stored(digest)) }

func (u usedDigests) has(digest string) bool {
	_, ok := u.hashes[u.hash(digest)]
	return ok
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
	for open := slices.Clone(digests); len(open) > 0; open = open[1:] {
		if u.hashes[u.hash(open[0])] {
			continue
		}
		u.hashes[u.hash(open[0])] = true
		m, _ := u.store.PeekManifest(open[0])
		p, _ := registry.ParseManifest(registry.Manifest(m)) // nothing is known under one that can't be read
		for _, child := range p.Children {
			open = append(open, child.GetDigest())
		}
		for _, b := range slices.Concat(p.Blobs, p.Foreign) {
			if h := u.hash(b.GetDigest()); !u.hashes[h] {
				u.hashes[h] = false
			}
		}
	}
}

// tidyIndex checks the next batch of the store's index. It removes the entries of the blobs and manifests that
// are not in use and that the registry no longer has. The other entries stay, because content that the
// registry still has can be mounted instead of fetched. It reports whether another batch should follow.
func (c *Collector) tidyIndex(ctx context.Context, inUse func(string) bool) (more bool, _ error) {
	places, err := c.Store.Places(c.indexCursor, indexBatchSize, inUse)
	if err != nil {
		return false, err
	}

	pace := wait.NewPace(indexBatchSize, c.Config.Sweep.Interval, nil)
	gone := map[string][]string{}
	for _, place := range places {
		if err = pace.Wait(ctx, 1); err != nil {
			break
		}
		if err = c.checkExists(ctx, place); errors.Is(err, registry.ErrUnavailable) {
			break
		}
		if errors.Is(err, registry.ErrNotFound) {
			gone[place.Repository] = append(gone[place.Repository], place.Digest)
		}
		c.indexCursor = place.Digest
		err = nil
	}
	if err == nil && len(places) < indexBatchSize {
		c.indexCursor = ""
	}

	forgotten := 0
	for name, digests := range gone {
		forgotten += len(digests)
		err = errors.Join(err, c.Store.ForgetAll(name, digests...))
	}
	return c.indexCursor != "" && forgotten > indexBatchSize/2, err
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
