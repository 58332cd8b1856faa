package sim

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// image is an image or an index in one repository, with its signatures.
type image struct {
	made   time.Time
	repo   string
	top    registry.Manifest
	parts  []registry.Manifest // the children of an index
	signed []registry.Manifest
	blobs  map[string][]byte // by digest
	// tar is the content of the layer that pushEdits changes, before any compression.
	tar []byte
	// protections counts the reasons, besides being a ref's last value, for which the image may be needed again.
	protections int
	// touches are the actions that have taken effect on it.
	touches []verb

	// firstTag is the tag of its first push, and published when the catalog first had it.
	firstTag  *ref
	published time.Time
	// hasTrueTime means that no clock of headquarters had jumped until then.
	hasTrueTime bool
	// orders counts the orders that have given it a tag. Each of them can make it the newest image.
	orders int
	// pushes is the number of its pushes that have no result yet, and pushed is when the last one began.
	pushes int
	pushed time.Time

	// purgeOrdered is set from a purge until a later push. purged is set while no tag has the image, either.
	purgeOrdered, purged bool
	// purgeListed is the time of the last record that purges it.
	purgeListed time.Time
	// purgeChanged and purgeRevision say when purged has last changed.
	purgeChanged  time.Time
	purgeRevision uint64
}

func (img *image) String() string { return img.repo + "@" + short(img.top.Digest) }

// hadPurge reports whether a purge has ever named the image. s.mu is held.
func (img *image) hadPurge() bool { return img.purgeOrdered || !img.purgeChanged.IsZero() }

func (img *image) pinName() string {
	return img.repo + ":" + pinPrefix + strings.TrimPrefix(img.top.Digest, "sha256:")
}

// baseLayers are shared between all images and repositories.
var baseLayers = [][]byte{
	registrytest.Bytes(1, 20<<10), registrytest.Bytes(2, 90<<10), registrytest.Bytes(3, 300<<10),
}

// newImage draws an image for a ref, with a new layer of a size.
func (s *sim) newImage(r *rand.Rand, f *ref, size int) *image {
	img := s.drawImage(r, f, size)
	if r.IntN(4) == 0 {
		img.sign()
	}
	return s.register(img)
}

// drawImage is like newImage, but neither signs the image nor adds it to the model.
func (s *sim) drawImage(r *rand.Rand, f *ref, size int) *image {
	img := &image{repo: f.repo, blobs: map[string][]byte{}}
	img.top = img.add(registrytest.NewImage(r.Uint64(), pick(r, baseLayers...), registrytest.Bytes(r.Uint64(), size)))
	if r.IntN(4) == 0 {
		img.parts = []registry.Manifest{img.top, img.add(registrytest.NewImage(r.Uint64(), pick(r, baseLayers...)))}
		img.top = registrytest.NewIndex(img.parts...)
	}
	return img
}

func (img *image) signature() registrytest.Image {
	return registrytest.NewArtifact("application/x.signature", "ok", &img.top)
}

func (img *image) sign() *image {
	img.signed = append(img.signed, img.add(img.signature()))
	return img
}

// dropSignatures undoes sign. s.mu is held.
func (img *image) dropSignatures() {
	img.signed, img.blobs = nil, maps.Clone(img.blobs) // a push may be reading them
	for _, b := range img.signature().Blobs {
		delete(img.blobs, registry.DigestOf(b))
	}
}

// add adds the blobs of a part to the image, and returns the part's manifest.
func (img *image) add(part registrytest.Image) registry.Manifest {
	for _, b := range part.Blobs {
		img.blobs[registry.DigestOf(b)] = b
	}
	return part.Manifest
}

// register adds an image to the model, before it is pushed.
func (s *sim) register(img *image) *image {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.images[img.top.Digest], img.made = img, time.Now()
	s.imageList = append(s.imageList, img)
	for _, g := range s.groups {
		g.allowImage(img)
	}
	return img
}

// layerSize draws the size of a layer. The largest ones do not fit into the smallest spool.
func layerSize(r *rand.Rand) int {
	return 1 + r.IntN(pick(r, 2<<10, 2<<10, 50<<10, 50<<10, 50<<10, 600<<10, 600<<10, 1500<<10))
}

// lacks returns an error unless the site's registry has all of an image. The registry has verified the digests.
func (t *site) lacks(img *image) error { return t.lacksIn(img.repo, img) }

func (t *site) lacksIn(repo string, img *image) error {
	digests := slices.Collect(maps.Keys(img.blobs))
	for _, m := range slices.Concat(img.parts, img.signed, []registry.Manifest{img.top}) {
		digests = append(digests, m.Digest)
	}
	for _, d := range digests {
		if !t.registry.has(repo, d) {
			return fmt.Errorf("%s lacks %s of %s@%s", t.name, short(d), img.repo, short(img.top.Digest))
		}
	}
	return nil
}

// hasCopy reports whether the site's registry has all of an image, in its repository or under a hold.
func (t *site) hasCopy(img *image) bool {
	return t.lacks(img) == nil || t.lacksIn(registry.HeldRepository, img) == nil
}

// completeImages returns the images that can be pulled at the site. s.mu is held.
func (t *site) completeImages() []*image {
	return filter(t.s.imageList, func(img *image) bool { return t.lacks(img) == nil })
}

// noteDestroyed notes that a fault removes complete images from the site's registry. s.mu is held.
func (t *site) noteDestroyed(images []*image) {
	for _, user := range t.registryUsers() {
		for _, img := range images {
			user.destroyed[img] = time.Now()
		}
	}
}

// copies returns how many registries of the sites have all of an image.
func copies(img *image, sites []*site) (n int) {
	for _, t := range withRegistry(sites) {
		if t == t.registryUsers()[0] && t.hasCopy(img) {
			n++
		}
	}
	return n
}

// hasLastCopy reports whether only this registry has an image that is still needed. s.mu is held.
func (t *site) hasLastCopy() bool {
	needed := map[string]bool{}
	for _, f := range t.s.refs {
		for _, content := range catalog.Content(f.record) {
			needed[content.Descriptor.GetDigest()] = true
		}
		for _, o := range f.orders {
			needed[o.digest] = true
		}
	}
	for digest, img := range t.s.images {
		if (needed[digest] || img.protections > 0) && t.hasCopy(img) && copies(img, t.s.sites) == 1 {
			return true
		}
	}
	return false
}

// protect protects the last copy of an image, if there is one with this digest, until release is called.
func (s *sim) protect(digest string) (release func()) {
	add := func(n int) {
		s.locked(func() {
			if img := s.images[digest]; img != nil {
				img.protections += n
			}
		})
	}
	add(1)
	return func() { add(-1) }
}

func short(digest string) string {
	if digest == "" {
		return "nothing"
	}
	return digest[len("sha256:"):][:8]
}

func shorts(digests []string) (out []string) {
	for _, d := range digests {
		out = append(out, short(d))
	}
	return out
}

// isPlatform reports whether an index of a repository lists a digest. s.mu is held.
func (s *sim) isPlatform(repo, digest string) bool {
	hasDigest := func(m registry.Manifest) bool { return m.Digest == digest }
	return slices.ContainsFunc(s.imageList, func(img *image) bool { return img.repo == repo && slices.ContainsFunc(img.parts, hasDigest) })
}
