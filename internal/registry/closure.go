package registry

import (
	"context"
	"fmt"
	"slices"
)

// These are the limits of a closure, which is a manifest with everything that it refers to. See Closure.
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

// VisitFunc is called for a manifest after it was called for all of the manifest's children. desc is the
// descriptor that referred to the manifest, and p is its parsed content.
type VisitFunc func(desc *Descriptor, m Manifest, p Parsed) error

// Walk visits root and every manifest below it once, children before parents. The children of an index are the
// manifests that it lists. Walk verifies the digest of each manifest that get returns, and also its size if
// the descriptor has one. It does not go from a signature or another referrer to its subject, or back.
func Walk(ctx context.Context, get GetFunc, root *Descriptor, visit VisitFunc) error {
	var allPlatforms PlatformSelector
	return allPlatforms.Walk(ctx, get, root, visit)
}

// walker holds the state of one walk. PlatformSelector.Walk creates it.
type walker struct {
	get      GetFunc
	visit    VisitFunc
	selector PlatformSelector

	// seen contains the digests of the manifests that the walk has reached. A manifest is added before its
	// children are walked, so that a cycle ends.
	seen map[string]bool
	// totalBytes is the size of all manifests that were read so far.
	totalBytes int64
}

// walk reads and verifies the manifest of desc, walks its selected children, and then visits it. depth is the
// number of indexes above the manifest.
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

	manifest, err := w.getVerified(ctx, desc)
	if err != nil {
		return err
	}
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

// getVerified returns the manifest of desc, after checking that it has the digest and the size that desc states.
func (w *walker) getVerified(ctx context.Context, desc *Descriptor) (Manifest, error) {
	if err := ctx.Err(); err != nil {
		return Manifest{}, err
	}
	digest := desc.GetDigest()
	manifest, err := w.get(ctx, digest)
	if err != nil {
		return Manifest{}, err
	}

	if !hasDigest(manifest.Content, digest) {
		return Manifest{}, fmt.Errorf("manifest %s: got content with digest %s: %w", digest,
			DigestOf(manifest.Content), ErrDigest)
	}
	if desc.GetSize() > 0 && desc.GetSize() != int64(len(manifest.Content)) {
		return Manifest{}, fmt.Errorf("manifest %s: has %d bytes and is named with %d: %w", digest,
			len(manifest.Content), desc.GetSize(), ErrInvalid)
	}
	manifest.Digest = digest
	return manifest, nil
}

// Closure is a manifest together with all manifests and blobs below it. It does not include referrers.
type Closure struct {
	// Manifests lists the manifests, children before parents.
	Manifests []Manifest
	// Blobs lists the blobs that the manifests need, each digest once.
	Blobs []*Descriptor
	// Foreign lists the foreign layers that are not also in Blobs, each digest once. Clients can fetch a
	// foreign layer from a URL, so the registry need not have it.
	Foreign []*Descriptor
	// ManifestBytes is the total size of the manifests.
	ManifestBytes int64
	// LeftOut lists the digests of the manifests that an index names for platforms that were not selected.
	LeftOut []string
}

// Collect returns the closure of root for all platforms, with the content of each manifest. Use
// PlatformSelector.Survey if you don't need that content.
func Collect(ctx context.Context, get GetFunc, root *Descriptor) (Closure, error) {
	return collect(ctx, PlatformSelector{}, get, root, true /* keepContent */)
}

// Survey returns the closure of root for the selected platforms. The returned manifests have no Content, since
// that could add up to MaxClosureBytes. So only one manifest is in memory at a time.
func (s PlatformSelector) Survey(ctx context.Context, get GetFunc, root *Descriptor) (Closure, error) {
	return collect(ctx, s, get, root, false /* keepContent */)
}

// collect returns the closure of root for the selected platforms. Its manifests have their Content only if
// keepContent is true.
func collect(ctx context.Context, selector PlatformSelector, get GetFunc, root *Descriptor,
	keepContent bool) (Closure, error) {
	builder := closureBuilder{
		keepContent: keepContent,
		blobSizes:   map[string]int64{},
		seenForeign: map[string]bool{},
	}
	if err := selector.Walk(ctx, get, root, builder.addManifest); err != nil {
		return Closure{}, err
	}

	// A layer that is foreign in one manifest may be an ordinary blob in another. The registry must then have
	// it.
	closure := builder.closure
	closure.Foreign = slices.DeleteFunc(closure.Foreign, func(layer *Descriptor) bool {
		_, isAlsoBlob := builder.blobSizes[layer.Digest]
		return isAlsoBlob
	})
	return closure, nil
}

// closureBuilder builds a Closure from the manifests that a walk visits.
type closureBuilder struct {
	closure     Closure
	keepContent bool
	// blobSizes has the size of each entry of closure.Blobs, by digest.
	blobSizes map[string]int64
	// seenForeign has the digests of closure.Foreign.
	seenForeign map[string]bool
}

// addManifest is a VisitFunc that adds a manifest, with those of its blobs that the closure does not have yet.
func (b *closureBuilder) addManifest(_ *Descriptor, m Manifest, parsed Parsed) error {
	b.closure.ManifestBytes += int64(len(m.Content))
	if !b.keepContent {
		m.Content = nil
	}
	b.closure.Manifests = append(b.closure.Manifests, m)
	b.closure.LeftOut = append(b.closure.LeftOut, parsed.LeftOut...)

	for _, blob := range parsed.Blobs {
		size, seen := b.blobSizes[blob.Digest]
		if seen && size != blob.Size {
			return fmt.Errorf("blob %s has two sizes, %d and %d: %w", blob.Digest, size, blob.Size, ErrInvalid)
		}
		if !seen {
			b.blobSizes[blob.Digest] = blob.Size
			b.closure.Blobs = append(b.closure.Blobs, blob)
		}
	}

	for _, layer := range parsed.Foreign {
		if !b.seenForeign[layer.Digest] {
			b.seenForeign[layer.Digest] = true
			b.closure.Foreign = append(b.closure.Foreign, layer)
		}
	}
	return nil
}
