package expiry

import (
	"context"
	"errors"
	"hash/maphash"
	"slices"

	"github.com/fanout-io/fanout/pkg/agent/internal/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/work"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/store"
)

// maxChecked bounds the entries of the index that the registry is asked for in one round.
const maxChecked = 10_000

// tidy removes from the store what is about images that are gone. The index and the manifests are caches, so an entry
// that is removed just when it is needed again costs only a request.
func (c *Collector) tidy(ctx context.Context) error {
	snap := c.Node.Catalog()
	if !desired.IsComplete(snap) {
		return nil
	}
	if err := c.Refs.ForgetPruned(snap); err != nil {
		return err
	}
	inUse, err := c.inUse(ctx, snap)
	if err != nil {
		return err
	}
	if c.Registry != nil && !c.Comparing() {
		if err := c.tidyIndex(ctx, inUse); err != nil {
			return err
		}
	}
	if c.Node.Catalog().Position().GetRevision() != snap.Position().GetRevision() {
		if inUse, err = c.inUse(ctx, c.Node.Catalog()); err != nil {
			return err
		}
	}
	return c.Store.DropManifests(inUse)
}

// inUse returns whether a digest lies under a record or under a tag that this site knows, as far as the stored
// manifests tell. It keeps only hashes, since there may be millions.
func (c *Collector) inUse(ctx context.Context, snap *catalog.Snapshot) (func(digest string) bool, error) {
	var open []string
	for rec := range snap.Records() {
		open = append(open, rec.GetHistory()...)
		for _, root := range desired.Roots(rec) {
			open = append(open, root.GetDigest())
		}
	}
	err := c.Refs.Each(func(_ catalog.Ref, st refs.Stored) bool {
		open = append(open, st.Base)
		return true
	})
	seed, read := maphash.MakeSeed(), map[uint64]bool{} // true for a manifest that was read
	hash := func(digest string) uint64 { return maphash.String(seed, store.Stored(digest)) }
	for len(open) > 0 && err == nil {
		digest := open[len(open)-1]
		open, err = open[:len(open)-1], ctx.Err()
		if read[hash(digest)] {
			continue
		}
		read[hash(digest)] = true
		m, _ := c.Store.Manifest(digest)
		p, _ := registry.ParseManifest(registry.Manifest(m)) // nothing is known under one that can't be read
		for _, child := range p.Children {
			open = append(open, child.GetDigest())
		}
		for _, b := range slices.Concat(p.Blobs, p.Foreign) {
			if h := hash(b.GetDigest()); !read[h] {
				read[h] = false
			}
		}
	}
	return func(digest string) bool { _, ok := read[hash(digest)]; return ok }, err
}

// tidyIndex forgets the blobs and manifests that are not in use, and that the registry no longer has. What it still has
// can be mounted instead of fetched.
func (c *Collector) tidyIndex(ctx context.Context, inUse func(string) bool) error {
	places, err := c.Store.Places(c.tidied, maxChecked, inUse)
	if err != nil {
		return err
	}
	pace := work.NewPace(maxChecked, c.Config.Sweep.Interval, nil)
	gone := map[string][]string{}
	for _, p := range places {
		if err = pace.Wait(ctx, 1); err != nil {
			break
		}
		if err = c.find(ctx, p); errors.Is(err, registry.ErrUnavailable) {
			break
		}
		if errors.Is(err, registry.ErrNotFound) {
			gone[p.Repository] = append(gone[p.Repository], p.Digest)
		}
		c.tidied, err = p.Digest, nil
	}
	if err == nil && len(places) < maxChecked {
		c.tidied = ""
	}
	for name, digests := range gone {
		err = errors.Join(err, c.Store.ForgetAll(name, digests...))
	}
	return err
}

// find returns ErrNotFound if the registry does not have what an entry of the index says.
func (c *Collector) find(ctx context.Context, p store.Place) (err error) {
	repo, _ := c.Names.CatalogName(p.Repository)
	if p.Manifest {
		_, err = c.Registry.Resolve(ctx, repo, p.Digest)
	} else {
		_, err = c.Registry.StatBlob(ctx, repo, p.Digest)
	}
	return err
}
