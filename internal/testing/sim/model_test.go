package sim

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

const pinPrefix = "fanout-pin."

// ref is what clients have done to a tag, and how far each site has followed. The model never asks the catalog
// what is right.
type ref struct {
	name, repo, tag string
	// values has for each group the digests that it may show, in their order. It must end with the last one. An
	// empty digest means no tag, and is the first value.
	values map[*group][]string
	// reached is the index of the earliest value that each site may still show.
	reached map[*site]int
	// shown has the digests that each site has ever shown.
	shown map[*site][]string
	// lost has the sites at which a fault has removed the tag, until the agent puts it again.
	lost map[*site]bool
	// countsUntil is until when each site may count the tag for subscribe.keep, after a person or a fault has removed it.
	countsUntil map[*site]time.Time
	// stray has the digest that each site showed when its agent last lost its data.
	stray map[*site]string
	// changing is set from the start of a change until it is in the catalog, with revision at the latest.
	changing bool
	revision uint64
	// changes counts the changes that have begun.
	changes int
	// expired is set when headquarters' registries have deleted the tag, and forgotten when all sites know that.
	expired, forgotten bool
	// onlyAtHeadquarters is set if headquarters was lost while no other group got the tag. Only the backup knows it then.
	onlyAtHeadquarters bool
	// version is the place of the tag among those of its repository; 0 if the model does not know it.
	version int
	// live is set for a channel, such as "live", and for the last two promoted versions of a repository.
	live bool
	// promoted is the place of a version among the promoted ones; 0 for all other tags.
	promoted int
	// frozen is a group that was frozen before the tag was pushed, and stays so until thaw.
	frozen *group
	thaw   time.Time
}

// ref returns the model of a tag, given as REPOSITORY:TAG.
func (s *sim) ref(name string) *ref {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.refs[name] == nil {
		f := &ref{
			name: name, values: map[*group][]string{}, reached: map[*site]int{}, shown: map[*site][]string{},
			lost: map[*site]bool{}, countsUntil: map[*site]time.Time{}, stray: map[*site]string{},
		}
		f.repo, f.tag, _ = strings.Cut(name, ":")
		for _, g := range s.groups {
			f.values[g] = []string{""}
		}
		s.refs[name] = f
	}
	return s.refs[name]
}

// allRefs returns the refs by name. s.mu is held.
func (s *sim) allRefs() []*ref {
	return slices.SortedFunc(maps.Values(s.refs), func(a, b *ref) int { return strings.Compare(a.name, b.name) })
}

// last returns what a group must show in the end. s.mu is held.
func (f *ref) last(g *group) string { return f.values[g][len(f.values[g])-1] }

// current returns what headquarters must show in the end.
func (s *sim) current(f *ref) (digest string) {
	s.locked(func() { digest = f.last(s.hq()) })
	return digest
}

// expect notes that a change begins, which gives a digest to some groups, if they subscribe to the ref.
func (s *sim) expect(f *ref, digest string, groups ...*group) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f.changing, f.expired, f.forgotten = true, false, false
	if img := s.images[digest]; img != nil {
		img.purged = false
	}
	f.changes++
	for _, g := range groups {
		if f.last(g) != digest {
			f.values[g] = append(f.values[g], digest)
		}
	}
}

func (t *site) shows(f *ref) string { return t.registry.Tag(f.repo, f.tag) }

func (f *ref) String() string { return f.name }

func (f *ref) isPin() bool { return strings.HasPrefix(f.tag, pinPrefix) }

// mayLeaveOut reports whether subscribe.keep can apply to a tag at the site. s.mu is held.
func (t *site) mayLeaveOut(f *ref) bool { return t.group.trims && !f.isPin() && !f.live }

// excused reports whether the site lacks a tag for a good reason: subscribe.keep may leave it out, or it has expired
// and the site did not have it then. s.mu is held.
func (t *site) excused(f *ref) bool {
	return t.shows(f) == "" && (t.mayLeaveOut(f) || f.expired && (len(f.shown[t]) == 0 || f.lost[t])) ||
		t.strays(f)
}

// mayRemove reports whether a newer tag may have taken the place of a ref in subscribe.keep. The site is then synced
// before it has removed the tag. s.mu is held.
func (t *site) mayRemove(f *ref) bool {
	return t.mayLeaveOut(f) && f.last(t.group) != "" && slices.ContainsFunc(t.s.allRefs(), func(other *ref) bool {
		return other.repo == f.repo && !other.isPin() && (other.changing || other.revision > f.revision)
	})
}

// strays reports whether subscribe.keep may leave a tag as it is, because the agent can't know that it has put it.
// All members that share the registry show that tag. s.mu is held.
func (t *site) strays(f *ref) bool {
	forgot := func(user *site) bool { return f.stray[user] != "" && f.stray[user] == t.shows(f) }
	return t.mayLeaveOut(f) && f.last(t.group) != "" && slices.ContainsFunc(t.registryUsers(), forgot)
}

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
	// keep counts the reasons, besides being a ref's last value, for which the image may be needed again.
	keep int
	// purged is set from a purge until the next push.
	purged bool
	// trial is set if a wave awaits its health.
	trial *trial
}

func (img *image) pinName() string {
	return img.repo + ":" + pinPrefix + strings.TrimPrefix(img.top.Digest, "sha256:")
}

// baseLayers are shared between all images and repositories.
var baseLayers = [][]byte{
	registrytest.Bytes(1, 20<<10), registrytest.Bytes(2, 90<<10), registrytest.Bytes(3, 300<<10),
}

// newImage draws an image for a ref, with a new layer of a size.
func (s *sim) newImage(r *rand.Rand, f *ref, size int) *image {
	img := &image{repo: f.repo, blobs: map[string][]byte{}}
	img.top = img.add(registrytest.NewImage(r.Uint64(), pick(r, baseLayers...), registrytest.Bytes(r.Uint64(), size)))
	if r.IntN(4) == 0 {
		img.parts = []registry.Manifest{img.top, img.add(registrytest.NewImage(r.Uint64(), pick(r, baseLayers...)))}
		img.top = registrytest.NewIndex(img.parts...)
	}
	if r.IntN(4) == 0 {
		img.signed = append(img.signed, img.add(registrytest.NewArtifact("application/x.signature", "ok", &img.top)))
	}
	return s.register(img)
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
func (t *site) lacks(img *image) error {
	digests := slices.Collect(maps.Keys(img.blobs))
	for _, m := range slices.Concat(img.parts, img.signed, []registry.Manifest{img.top}) {
		digests = append(digests, m.Digest)
	}
	for _, d := range digests {
		if !t.registry.has(img.repo, d) {
			return fmt.Errorf("%s lacks %s of %s@%s", t.name, short(d), img.repo, short(img.top.Digest))
		}
	}
	return nil
}

// copies returns how many registries of the sites have all of an image.
func copies(img *image, sites []*site) (n int) {
	for _, t := range withRegistry(sites) {
		if t == t.registryUsers()[0] && t.lacks(img) == nil {
			n++
		}
	}
	return n
}

// hasLastCopy reports whether only this registry has an image that is still needed. s.mu is held.
func (t *site) hasLastCopy() bool {
	needed := map[string]bool{}
	for _, f := range t.s.refs {
		for g := range f.values {
			needed[f.last(g)] = true
		}
	}
	for digest, img := range t.s.images {
		if (needed[digest] || img.keep > 0) && t.lacks(img) == nil && copies(img, t.s.sites) == 1 {
			return true
		}
	}
	return false
}

// keep protects the last copy of an image, if there is one with this digest, until release is called.
func (s *sim) keep(digest string) (release func()) {
	add := func(n int) {
		s.locked(func() {
			if img := s.images[digest]; img != nil {
				img.keep += n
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
