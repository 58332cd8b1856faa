package purge

import (
	"context"
	"errors"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// digestSet is a set of digests.
type digestSet map[string]bool

func (s digestSet) add(digests ...string) {
	for _, d := range digests {
		s[d] = true
	}
}

// notContained returns the given digests that are not in the set.
func (s digestSet) notContained(digests []string) []string {
	return slices.DeleteFunc(slices.Clone(digests), func(d string) bool { return s[d] })
}

// contentSet lists the manifests and blobs of some images, each once. It need not contain everything to which
// its manifests refer, because a site may have only some platforms of an image, or only a part of it. The zero
// value is an empty set.
type contentSet struct {
	// manifests and blobs list the digests in the order in which they were added.
	manifests, blobs []string
	// has contains the digests of both lists.
	has digestSet
}

// manifestReader returns the manifest with a digest. It returns an empty manifest and no error if this site
// can't read it.
type manifestReader func(ctx context.Context, digest string) (registry.Manifest, error)

// include adds the given digests, without reading the manifests.
func (c *contentSet) include(manifests, blobs []string) {
	if c.has == nil {
		c.has = digestSet{}
	}

	for _, d := range manifests {
		if !c.has[d] {
			c.has.add(d)
			c.manifests = append(c.manifests, d)
		}
	}
	for _, d := range blobs {
		if !c.has[d] {
			c.has.add(d)
			c.blobs = append(c.blobs, d)
		}
	}
}

// addRecursive adds the given manifests, and all manifests and blobs to which they refer directly or
// indirectly.
func (c *contentSet) addRecursive(ctx context.Context, read manifestReader, digests ...string) error {
	firstNew := len(c.manifests)
	c.include(digests, nil /* blobs */)

	// The list grows while it is read, since the children of each manifest are appended to it.
	for i := firstNew; i < len(c.manifests); i++ {
		manifest, err := read(ctx, c.manifests[i])
		if err != nil {
			return err
		}
		parsed, err := registry.ParseManifest(manifest)
		if err != nil {
			continue // An empty or invalid manifest refers to nothing.
		}
		blobs := slices.Concat(parsed.Blobs, parsed.Foreign)
		c.include(digestsOf(parsed.Children), digestsOf(blobs))
	}
	return nil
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
// manifests.
func (p *Purger) neededByCatalog(digests []string) digestSet {
	asked := digestSet{}
	asked.add(digests...)

	readCached := func(_ context.Context, digest string) (registry.Manifest, error) {
		m, _ := p.Store.Manifest(digest)
		return registry.Manifest(m), nil
	}

	needed := digestSet{}
	for rec := range p.Node.Catalog().Records() {
		var recordContent contentSet
		_ = recordContent.addRecursive(context.Background(), readCached, assignedTargets(rec)...) // readCached never fails.
		for d := range recordContent.has {
			if asked[d] {
				needed.add(d)
			}
		}
	}
	return needed
}

// readManifest is a manifestReader that tries the store's cache first, and then the image's repository. It
// adds nothing to the cache. A manifest that the registry lacks, refuses or serves damaged counts as empty.
func (rm *removal) readManifest(ctx context.Context, digest string) (registry.Manifest, error) {
	cached, cacheErr := rm.Store.Manifest(digest)
	isWitness := rm.Registry == nil // A witness has no registry to ask.
	if cacheErr == nil || isWitness {
		return registry.Manifest(cached), nil
	}

	m, err := rm.Registry.Manifest(ctx, rm.repo, digest)
	if errors.Is(err, registry.ErrPullRule) || errors.Is(err, registry.ErrInvalid) || errors.Is(err, registry.ErrDigest) {
		return registry.Manifest{}, nil
	}
	return m, ignoreAbsent(err)
}
