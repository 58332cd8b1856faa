package registry

import (
	"context"
	"fmt"
	"slices"
)

// Bounds of a closure.
const (
	// MaxDepth is the maximum nesting of indexes.
	MaxDepth = 16
	// MaxClosureManifests is the maximum number of manifests in a closure.
	MaxClosureManifests = 10_000
	// MaxClosureBytes is the maximum total size of the manifests in a closure.
	MaxClosureBytes = 256 << 20
)

// GetFunc returns a manifest by digest.
type GetFunc func(ctx context.Context, digest string) (Manifest, error)

// VisitFunc is called for a manifest after all its children. desc is the descriptor that referred to it.
type VisitFunc func(desc *Descriptor, m Manifest, p Parsed) error

// Walk visits root and every manifest below it once, children before parents. It verifies the digests of what
// get returns, and the sizes if they are known. It doesn't follow subjects and referrers.
func Walk(ctx context.Context, get GetFunc, root *Descriptor, visit VisitFunc) error {
	return PlatformSelector{}.Walk(ctx, get, root, visit)
}

type walker struct {
	get      GetFunc
	visit    VisitFunc
	selector PlatformSelector
	// seen manifests; marked before their children are walked, so that a cycle ends.
	seen       map[string]bool
	totalBytes int64
}

func (w *walker) walk(ctx context.Context, desc *Descriptor, depth int) error {
	if w.seen[desc.GetDigest()] {
		return nil
	}
	if depth > MaxDepth {
		return fmt.Errorf("manifest %s: indexes nest deeper than %d: %w", desc.GetDigest(), MaxDepth,
			ErrInvalid)
	}
	if len(w.seen) >= MaxClosureManifests {
		return fmt.Errorf("manifest %s: more than %d manifests: %w", desc.GetDigest(), MaxClosureManifests,
			ErrInvalid)
	}
	w.seen[desc.GetDigest()] = true
	if err := ctx.Err(); err != nil {
		return err
	}
	manifest, err := w.get(ctx, desc.GetDigest())
	if err != nil {
		return err
	}
	if !hasDigest(manifest.Content, desc.GetDigest()) {
		return fmt.Errorf("manifest %s: got content with digest %s: %w", desc.GetDigest(), DigestOf(manifest.Content),
			ErrDigest)
	}
	if desc.GetSize() > 0 && desc.GetSize() != int64(len(manifest.Content)) {
		return fmt.Errorf("manifest %s: has %d bytes and is named with %d: %w", desc.GetDigest(),
			len(manifest.Content), desc.GetSize(), ErrInvalid)
	}
	manifest.Digest = desc.GetDigest()
	w.totalBytes += int64(len(manifest.Content))
	if w.totalBytes > MaxClosureBytes {
		return fmt.Errorf("manifest %s: manifests exceed %d bytes together: %w", desc.GetDigest(),
			MaxClosureBytes, ErrInvalid)
	}
	parsed, err := ParseManifest(manifest)
	if err != nil {
		return err
	}
	parsed.LeftOut = w.selector.removeUnselected(manifest, &parsed)
	for _, child := range parsed.Children {
		if err := w.walk(ctx, child, depth+1); err != nil {
			return err
		}
	}
	return w.visit(desc, manifest, parsed)
}

// Closure is everything below a manifest, without its referrers.
type Closure struct {
	// Manifests, children before parents.
	Manifests []Manifest
	// Blobs, each digest once.
	Blobs []*Descriptor
	// Foreign layers that are not among Blobs, each digest once. The registry need not have them.
	Foreign []*Descriptor
	// ManifestBytes is the total size of the manifests.
	ManifestBytes int64
	// LeftOut are the manifests that an index names for platforms that were not selected.
	LeftOut []string
}

// Collect returns the closure of root.
func Collect(ctx context.Context, get GetFunc, root *Descriptor) (Closure, error) {
	return collect(ctx, PlatformSelector{}, get, root, func(m Manifest) Manifest { return m })
}

// Survey returns the closure of the selected manifests without their bytes, which may total MaxClosureBytes:
// only one manifest is in memory at a time.
func (s PlatformSelector) Survey(ctx context.Context, get GetFunc, root *Descriptor) (Closure, error) {
	return collect(ctx, s, get, root, func(m Manifest) Manifest {
		return Manifest{MediaType: m.MediaType, Digest: m.Digest}
	})
}

func collect(ctx context.Context, selector PlatformSelector, get GetFunc, root *Descriptor,
	keep func(Manifest) Manifest) (Closure, error) {
	var closure Closure
	blobSizes := map[string]int64{}
	foreign := map[string]*Descriptor{}
	err := selector.Walk(ctx, get, root, func(_ *Descriptor, m Manifest, parsed Parsed) error {
		closure.Manifests = append(closure.Manifests, keep(m))
		closure.LeftOut = append(closure.LeftOut, parsed.LeftOut...)
		closure.ManifestBytes += int64(len(m.Content))
		for _, blob := range parsed.Blobs {
			size, seen := blobSizes[blob.Digest]
			if seen && size != blob.Size {
				return fmt.Errorf("blob %s has two sizes, %d and %d: %w", blob.Digest, size, blob.Size, ErrInvalid)
			}
			if !seen {
				blobSizes[blob.Digest] = blob.Size
				closure.Blobs = append(closure.Blobs, blob)
			}
		}
		for _, layer := range parsed.Foreign {
			if foreign[layer.Digest] == nil {
				foreign[layer.Digest] = layer
				closure.Foreign = append(closure.Foreign, layer)
			}
		}
		return nil
	})
	if err != nil {
		return Closure{}, err
	}
	closure.Foreign = slices.DeleteFunc(closure.Foreign, func(layer *Descriptor) bool {
		_, needed := blobSizes[layer.Digest]
		return needed
	})
	return closure, nil
}
