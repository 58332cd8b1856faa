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
	get       GetFunc
	visit     VisitFunc
	selection PlatformSelector
	// seen manifests; marked before their children are walked, so that a cycle ends.
	seen  map[string]bool
	bytes int64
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
	m, err := w.get(ctx, desc.GetDigest())
	if err != nil {
		return err
	}
	if !hasDigest(m.Content, desc.GetDigest()) {
		return fmt.Errorf("manifest %s: got content with digest %s: %w", desc.GetDigest(), DigestOf(m.Content),
			ErrDigest)
	}
	if desc.GetSize() > 0 && desc.GetSize() != int64(len(m.Content)) {
		return fmt.Errorf("manifest %s: has %d bytes and is named with %d: %w", desc.GetDigest(),
			len(m.Content), desc.GetSize(), ErrInvalid)
	}
	m.Digest = desc.GetDigest()
	w.bytes += int64(len(m.Content))
	if w.bytes > MaxClosureBytes {
		return fmt.Errorf("manifest %s: manifests exceed %d bytes together: %w", desc.GetDigest(),
			MaxClosureBytes, ErrInvalid)
	}
	p, err := ParseManifest(m)
	if err != nil {
		return err
	}
	p.LeftOut = w.selection.removeUnselected(m, &p)
	for _, child := range p.Children {
		if err := w.walk(ctx, child, depth+1); err != nil {
			return err
		}
	}
	return w.visit(desc, m, p)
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

func collect(ctx context.Context, s PlatformSelector, get GetFunc, root *Descriptor,
	keep func(Manifest) Manifest) (Closure, error) {
	var c Closure
	sizes := map[string]int64{}
	foreign := map[string]*Descriptor{}
	err := s.Walk(ctx, get, root, func(_ *Descriptor, m Manifest, p Parsed) error {
		c.Manifests = append(c.Manifests, keep(m))
		c.LeftOut = append(c.LeftOut, p.LeftOut...)
		c.ManifestBytes += int64(len(m.Content))
		for _, b := range p.Blobs {
			size, seen := sizes[b.Digest]
			if seen && size != b.Size {
				return fmt.Errorf("blob %s has two sizes, %d and %d: %w", b.Digest, size, b.Size, ErrInvalid)
			}
			if !seen {
				sizes[b.Digest] = b.Size
				c.Blobs = append(c.Blobs, b)
			}
		}
		for _, f := range p.Foreign {
			if foreign[f.Digest] == nil {
				foreign[f.Digest] = f
				c.Foreign = append(c.Foreign, f)
			}
		}
		return nil
	})
	if err != nil {
		return Closure{}, err
	}
	c.Foreign = slices.DeleteFunc(c.Foreign, func(f *Descriptor) bool {
		_, needed := sizes[f.Digest]
		return needed
	})
	return c, nil
}
