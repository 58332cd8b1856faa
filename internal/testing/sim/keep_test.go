package sim

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"
)

// This file checks what subscribe.keep may remove. It knows only what clients have done and what registries show. A site
// has certainly heard of a promotion or a pin if it shows the tag that came with it.

// An agent may still count an image that has left its registry, for these times.
const (
	// concurrentRemoval is for a deletion that the agent carries out while it trims another tag.
	concurrentRemoval = 100 * time.Millisecond
	// unnoticedLoss is for a fault, which only the next sweep finds.
	unnoticedLoss = 2 * time.Minute
)

// checkRemoval is called when an agent with subscribe.keep has removed a tag that is no pin. s.mu is held.
func (t *site) checkRemoval(f *ref) {
	s, digest := t.s, t.lastShown(f)
	newer, keep, keeper := t.newerImages(f, digest), s.leastKeep(t.group), t.keeperOf(digest)
	fmt.Fprintf(s, "%s %s removes %s, and has %v\n", time.Now().UTC().Format(clock), t.name, f, shorts(newer))
	switch {
	case t.mayDelete(f):
		f.countsUntil[t] = time.Now().Add(concurrentRemoval)
	case f.live:
		s.violated("does no harm: %s has removed %s, which is live", t.name, f)
	case f.promoted > 0 && !t.hasVersionAfter(f):
		s.violated("does no harm: %s has removed %s before the next promoted version has arrived", t.name, f)
	case keeper != nil && len(t.ahead(f)) == 0:
		s.violated("does no harm: %s has removed %s, whose image it keeps for %s", t.name, f, keeper)
	case keep == 0 || len(newer) < keep:
		s.violated("does no harm: %s has removed %s with keep: %d, but only %d newer images can be pulled there",
			t.name, f, keep, len(newer))
	}
}

// lastShown returns the last image that the site has shown under a tag, even if the tag is gone. s.mu is held.
func (t *site) lastShown(f *ref) string {
	for _, digest := range slices.Backward(f.shown[t]) {
		if digest != "" {
			return digest
		}
	}
	return ""
}

// ahead returns the values that clients have given a tag after the one that the site has reached. s.mu is held.
func (t *site) ahead(f *ref) []string { return f.values[t.group][f.reached[t]+1:] }

// mayDelete reports whether a person has deleted a tag after the value that the site has reached. s.mu is held.
func (t *site) mayDelete(f *ref) bool { return slices.Contains(t.ahead(f), "") }

// loses notes that a fault is about to remove a tag from the site's registry. s.mu is held.
func (t *site) loses(f *ref) {
	if t.shows(f) != "" {
		f.lost[t], f.countsUntil[t] = true, time.Now().Add(unnoticedLoss)
	}
}

// keeperOf returns a pin or a live tag by which the site shows an image, and which nobody has changed since. It returns
// nil if there is none. s.mu is held.
func (t *site) keeperOf(digest string) *ref {
	for _, f := range t.s.allRefs() {
		if (f.isPin() || f.live) && t.shows(f) == digest && len(t.ahead(f)) == 0 {
			return f
		}
	}
	return nil
}

// counts returns the image that a tag gives the site for subscribe.keep, if any. s.mu is held.
func (t *site) counts(f *ref) (digest string, ok bool) {
	if img := t.s.images[t.shows(f)]; img != nil && t.lacks(img) == nil {
		return img.top.Digest, true
	}
	return t.lastShown(f), time.Now().Before(f.countsUntil[t])
}

// hasVersionAfter reports whether the site has a version that was promoted after another one. s.mu is held.
func (t *site) hasVersionAfter(f *ref) bool {
	return slices.ContainsFunc(t.s.allRefs(), func(other *ref) bool {
		if other.repo != f.repo || other.promoted <= f.promoted {
			return false
		}
		_, ok := t.counts(other)
		return ok
	})
}

// newerImages returns the other images of a tag's repository that can be pulled by a tag at the site, except for those
// that are certainly older. s.mu is held.
func (t *site) newerImages(f *ref, digest string) []string {
	newer := map[string]bool{}
	for _, other := range t.s.refs {
		older := other.version > 0 && other.version < f.version
		if other.repo != f.repo || other.isPin() || older {
			continue
		}
		if image, ok := t.counts(other); ok {
			newer[image] = true
		}
	}
	delete(newer, digest)
	return slices.Sorted(maps.Keys(newer))
}

// leastKeep returns the lowest subscribe.keep that a group has had, or 0. The model does not know when a member learns
// of a higher one. s.mu is held.
func (s *sim) leastKeep(g *group) (least int) {
	keeps := g.ownKeeps
	if slices.Contains(keeps, 0) {
		keeps = slices.Concat(keeps, s.givenKeeps)
	}
	for _, keep := range keeps {
		if keep > 0 && (least == 0 || keep < least) {
			least = keep
		}
	}
	return least
}

// checkPullable checks that a site still has all the content of its tags. A layer or the child of an index can
// disappear without the move of a tag.
func (s *sim) checkPullable(r *rand.Rand) {
	t := pick(r, withRegistry(s.sites)...)
	s.still(func() { s.locked(t.checkPullable) })
}

// checkPullable is that check for one site. s.mu is held.
func (t *site) checkPullable() {
	t.checkRunning()
	for _, f := range t.s.allRefs() {
		img := t.s.images[t.shows(f)]
		if img == nil || t.mayDelete(f) {
			continue
		}
		if err := t.lacks(img); err != nil {
			t.s.violated("does no harm: %s can no longer be pulled: %v", f, err)
		}
	}
}

// checkKept returns an error unless the site shows what subscribe.keep asks for, and no more. An expired image takes no
// place. s.mu is held.
func (t *site) checkKept() error {
	g, repos := t.group, map[string][]*ref{}
	for _, f := range t.s.allRefs() {
		if g.trims && g.demands(f.repo) && !f.isPin() && f.last(g) != "" && !f.expired {
			repos[f.repo] = append(repos[f.repo], f)
		}
	}
	var errs []error
	for _, refs := range repos {
		keep := cmp.Or(g.keep, g.givenKeep)
		if err := t.checkKeptOf(refs, keep); err != nil {
			errs = append(errs, fmt.Errorf("%s has keep: %d, but %w", t.name, keep, err))
		}
	}
	return errors.Join(errs...)
}

// checkKeptOf checks the tags of one repository. The site must show those of the live and the pinned images, and
// those of keep images. These are the newest, if the model knows the order. s.mu is held.
func (t *site) checkKeptOf(refs []*ref, keep int) error {
	var images []string          // the newest first
	lacking := map[string]*ref{} // by image, a tag that the site does not show
	counted := map[string]*ref{} // by image, a tag that the site may show only for one of the newest images
	all := t.s.allRefs()
	slices.SortStableFunc(refs, func(a, b *ref) int { return b.version - a.version })
	for _, f := range refs {
		digest := f.last(t.group)
		if !slices.Contains(images, digest) {
			images = append(images, digest)
		}
		spared := slices.ContainsFunc(all, func(by *ref) bool { return (by.isPin() || by.live) && by.last(t.group) == digest })
		switch shown := t.shows(f) == digest; {
		case !shown && spared:
			return fmt.Errorf("lacks %s, whose image is live or pinned", f)
		case !shown:
			lacking[digest] = f
		case !spared && !t.strays(f):
			counted[digest] = f
		}
	}
	want := min(len(images), cmp.Or(keep, len(images)))
	if len(images)-len(lacking) < want || len(counted) > want {
		return fmt.Errorf("shows %v, and lacks %v", slices.Collect(maps.Values(counted)), slices.Collect(maps.Values(lacking)))
	}
	if ordered := refs[len(refs)-1].version > 0; !ordered {
		return nil
	}
	for i, digest := range images {
		if f := lacking[digest]; f != nil && i < want {
			return fmt.Errorf("lacks %s of %v", f, refs)
		}
		if f := counted[digest]; f != nil && i >= want {
			return fmt.Errorf("still shows %s of %v", f, refs)
		}
	}
	return nil
}
