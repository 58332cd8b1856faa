package local

import (
	"context"
	"maps"
	"strings"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// cachedBlobSizes returns the sizes of an image's blobs, by digest. It reads manifests only from the store's
// cache. If they are not cached, the result is empty.
func (r *Registry) cachedBlobSizes(digest string) map[string]int64 {
	getCached := func(_ context.Context, digest string) (registry.Manifest, error) {
		m, err := r.Store.Manifest(digest)
		return registry.Manifest(m), err
	}
	closure, _ := r.Platforms.Survey(context.Background(), getCached, &registry.Descriptor{Digest: digest})

	sizes := map[string]int64{}
	for _, b := range closure.Blobs {
		sizes[b.GetDigest()] = b.GetSize()
	}
	return sizes
}

// HeldBytes returns the number of bytes in a project that only holds keep from garbage collection. A hold is an
// extra tag that the agent puts on an image for that purpose.
func (r *Registry) HeldBytes(snap *catalog.Snapshot, project string) (total int64) {
	// Collect the blobs of all images that are held in the project. The private holds are in fanout's own
	// repository, so they are left out.
	holds, _ := r.Holds(false /* private */)
	held := map[string]int64{}
	repos := map[string]bool{}
	for key := range holds {
		repo, digest, _ := strings.Cut(key, "@")
		if naming.ProjectOf(r.Store.Name(repo)) == project {
			repos[repo] = true
			maps.Copy(held, r.cachedBlobSizes(digest))
		}
	}

	// Leave out the blobs that the delivered tags of these repositories need anyway. Base is the digest that
	// this site last delivered for a ref.
	for repo := range repos {
		for rec := range snap.Repository(repo) {
			if st, _ := r.Stored(catalog.RefOf(rec)); st.Base != "" {
				for blob := range r.cachedBlobSizes(st.Base) {
					delete(held, blob)
				}
			}
		}
	}

	for _, size := range held {
		total += size
	}
	return total
}

// BytesToMount returns the number of bytes that will be mounted from the private hold of an image (its copy in
// registry.HeldRepository) into repo when a tag moves to the image. It returns 0 if the image has no private
// hold.
func (r *Registry) BytesToMount(repo, digest string) (total int64) {
	if digest == "" || !r.isHeldPrivately(repo, digest) {
		return 0
	}

	for blob, size := range r.cachedBlobSizes(digest) {
		if has, _ := r.Store.HasBlob(repo, blob); !has {
			total += size
		}
	}
	return total
}
