package purge

import (
	"context"
	"errors"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// contentSet is a set of digests of manifests and blobs. It need not contain everything to which its manifests
// refer, because a site may have only some platforms of an image, or only a part of it. The zero value is an
// empty set.
type contentSet struct {
	// manifests and blobs list the digests in the order in which they were added.
	manifests, blobs []string
	// has is true for each digest in either list.
	has map[string]bool
}

// manifestReader returns the manifest with a digest. It returns an empty manifest and no error if this site
// can't read it.
type manifestReader func(ctx context.Context, digest string) (registry.Manifest, error)

// include adds the given digests, without reading the manifests.
func (c *contentSet) include(manifests, blobs []string) {
	if c.has == nil {
		c.has = map[string]bool{}
	}

	add := func(to *[]string, digests []string) {
		for _, d := range digests {
			if !c.has[d] {
				c.has[d] = true
				*to = append(*to, d)
			}
		}
	}
	add(&c.manifests, manifests)
	add(&c.blobs, blobs)
}

// addRecursive adds the given manifests, and all manifests and blobs to which they refer directly or
// indirectly.
func (c *contentSet) addRecursive(ctx context.Context, read manifestReader, digests ...string) error {
	next := len(c.manifests)
	c.include(digests, nil /* blobs */)

	// The list grows while it is read, since the children of each manifest are appended to it.
	for ; next < len(c.manifests); next++ {
		manifest, err := read(ctx, c.manifests[next])
		if err != nil {
			return err
		}
		if parsed, err := registry.ParseManifest(manifest); err == nil {
			blobs := slices.Concat(parsed.Blobs, parsed.Foreign)
			c.include(digestsOf(parsed.Children), digestsOf(blobs))
		}
	}
	return nil
}

// notContained returns the given digests that are not in the set.
func (c *contentSet) notContained(digests []string) []string {
	return slices.DeleteFunc(slices.Clone(digests), func(d string) bool { return c.has[d] })
}

func digestsOf(list []*catalogv1.Descriptor) (digests []string) {
	for _, d := range list {
		digests = append(digests, d.GetDigest())
	}
	return digests
}

// assignedTargets returns the digests of the images that a record assigns to any group, and of their
// referrers, such as signatures. It leaves out the last image of a deleted tag.
func assignedTargets(rec *catalogv1.Record) (targets []string) {
	for _, t := range catalog.Content(rec) {
		targets = append(targets, t.Descriptor.GetDigest())
		targets = append(targets, digestsOf(t.Referrers)...)
	}
	return targets
}

// neededByCatalog returns the subset of the given digests that some record still needs. It reads only cached
// manifests. The result lists all digests as blobs, so use it only to test membership.
func (p *Purger) neededByCatalog(digests []string) *contentSet {
	asked := new(contentSet)
	needed := new(contentSet)
	asked.include(nil /* manifests */, digests)

	readCached := func(_ context.Context, digest string) (registry.Manifest, error) {
		m, _ := p.Store.Manifest(digest)
		return registry.Manifest(m), nil
	}

	for rec := range p.Node.Catalog().Records() {
		var recordContent contentSet
		_ = recordContent.addRecursive(context.Background(), readCached, assignedTargets(rec)...) // readCached never fails.
		for d := range recordContent.has {
			if asked.has[d] {
				needed.include(nil /* manifests */, []string{d})
			}
		}
	}
	return needed
}

// readManifest is a manifestReader that tries the store's cache first, and then the image's repository. It
// adds nothing to the cache. A manifest that the registry lacks, refuses or serves damaged counts as empty.
func (rm *removal) readManifest(ctx context.Context, digest string) (registry.Manifest, error) {
	if m, err := rm.Store.Manifest(digest); err == nil || rm.Registry == nil {
		return registry.Manifest(m), nil
	}

	m, err := rm.Registry.Manifest(ctx, rm.repo, digest)
	if errors.Is(err, registry.ErrPullRule) || errors.Is(err, registry.ErrInvalid) || errors.Is(err, registry.ErrDigest) {
		return registry.Manifest{}, nil
	}
	return m, ignoreAbsent(err)
}
