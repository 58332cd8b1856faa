package sim

import (
	"math/rand/v2"
	"slices"
	"time"
)

// repositories are shared by all actions. Not every group subscribes to secrets, and those below stagedProject are staged.
var repositories = []string{"app/web", "app/api", "secret/keys", stagedProject + "web", stagedProject + "api"}

// recentPicks is the number of images that actions prefer. Among all images, two actions would rarely meet.
const recentPicks = 2

// onImage returns an action that picks an existing image when it begins. fits is called with s.mu held.
func (s *sim) onImage(r *rand.Rand, what string, fits func(*image) bool, do func(*image)) action {
	var img *image
	ready := func() bool {
		img = s.pickImage(r, fits)
		return img != nil
	}
	return action{what: what, ready: ready, do: func() { do(img) }}
}

// pickImage returns a published image that fits, or nil.
func (s *sim) pickImage(r *rand.Rand, fits func(*image) bool) *image {
	s.mu.Lock()
	defer s.mu.Unlock()
	usable := func(img *image) bool {
		return slices.Contains(repositories, img.repo) && !img.published.IsZero() && fits(img)
	}
	candidates := filter(s.picked, usable)
	if len(candidates) == 0 || r.IntN(3) == 0 {
		candidates = filter(s.imageList, usable)
	}
	if len(candidates) == 0 {
		return nil
	}
	img := pick(r, candidates...)
	if !slices.Contains(s.picked, img) {
		s.picked = slices.Insert(s.picked, 0, img)
		s.picked = s.picked[:min(len(s.picked), recentPicks)]
	}
	return img
}

func anyImage(*image) bool { return true }

// mostlyTagged prefers the images that headquarters shows, since commands are often refused for the others.
func (s *sim) mostlyTagged(r *rand.Rand) func(*image) bool {
	if r.IntN(4) == 0 {
		return anyImage
	}
	return s.givenTo(s.hq())
}

// givenTo selects the images that a group must show under some tag.
func (s *sim) givenTo(g *group) func(*image) bool {
	return func(img *image) bool { return g.demands(img.repo) && len(s.tagsOf(img, g)) > 0 }
}

// tagsOf returns the tags and the pin under which a group must show an image. s.mu is held.
func (s *sim) tagsOf(img *image, g *group) []*ref {
	return filter(s.allRefs(), func(f *ref) bool { return f.last(g) == img.top.Digest && !f.expired[g] })
}

// pickTag returns a tag that headquarters gives to a published image, or else one that the image has had.
func (s *sim) pickTag(r *rand.Rand, img *image) *ref {
	s.mu.Lock()
	defer s.mu.Unlock()
	had := func(f *ref) bool { return !f.isPin() && slices.Contains(f.values[s.hq()], img.top.Digest) }
	if tags := filter(s.tagsOf(img, s.hq()), had); len(tags) > 0 {
		return pick(r, tags...)
	}
	return pick(r, filter(s.allRefs(), had)...)
}

// mayBeGone reports whether an action has taken an image from headquarters' registries, or is doing so. s.mu is held.
func (s *sim) mayBeGone(img *image, since time.Time) bool {
	keepsIt := func(f *ref) bool { return f.isUntouchedSince(s.hq(), since) }
	return img.hadPurge() || !slices.ContainsFunc(s.tagsOf(img, s.hq()), keepsIt)
}

func filter[T any](list []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(list), func(x T) bool { return !keep(x) })
}
