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

// This file checks what subscribe.keep may remove.

// An agent may still count an image that has left its registry, for these times.
const (
	// concurrentRemoval is for a deletion that the agent carries out while it trims another tag.
	concurrentRemoval = 100 * time.Millisecond
	// unnoticedLoss is for a fault, which only the next sweep finds.
	unnoticedLoss = 2 * time.Minute
)

// checkRemoval is called when an agent with subscribe.keep has removed a tag that is no pin. s.mu is held.
func (t *site) checkRemoval(f *ref) {
	s, g, digest := t.s, t.group, t.lastShown(f)
	keeper, isCurrent := t.keeperOf(digest), len(t.ahead(f)) == 0
	switch {
	case t.knowsFreeze():
		s.violated("frozen: %s has removed %s, although it knows of a freeze", t.name, f)
	case t.mayDelete(f):
		f.countsUntil[t] = time.Now().Add(concurrentRemoval)
	case t.knowsLive(f):
		s.violated("does no harm: %s has removed %s, which is live", t.name, f)
	case f.isReleasedVersion(g) && t.knowsRevision(f.liveFrom) && !t.hasVersionAfter(f):
		s.violated("does no harm: %s has removed %s before the next promoted version has arrived", t.name, f)
	case keeper != nil && isCurrent:
		s.violated("does no harm: %s has removed %s, whose image it keeps for %s", t.name, f, keeper)
	case t.runs == s.images[digest] && isCurrent:
		s.violated("what runs, stays: %s has removed %s", t.name, f)
	default:
		t.checkReplaced(f, s.images[digest])
	}
}

// checkReplaced checks that enough newer images can be pulled at a site that has removed a tag. s.mu is held.
func (t *site) checkReplaced(f *ref, removed *image) {
	s, g := t.s, t.group
	newer, keep := t.newerImages(removed), s.leastKeep(g)
	for _, next := range t.ahead(f) { // the agent judges the image of the newest record that it has
		if len(newer) < keep {
			removed = s.images[next]
			newer = t.newerImages(removed)
		}
	}
	if keep == 0 || len(newer) < keep {
		s.violated("does no harm: %s has removed %s with keep: %d, but only %d newer images can be pulled there",
			t.name, f, keep, len(newer))
		return
	}
	now := cmp.Or(g.keep, g.givenKeep)
	if now == 0 || len(newer) < now {
		s.countExcuse(lowerKeep)
	}
	if len(filter(newer, removed.isOlderThan)) < keep {
		s.countExcuse(uncertainOrder)
	}
	if len(filter(newer, func(img *image) bool { return t.lacks(img) == nil })) < keep {
		s.countExcuse(lostImageKept)
	}
}

// isOlderThan reports whether an image is certainly older than another one. Each was pushed once, as a version, since
// headquarters falls back on the versions if it has missed the pushes. Harbor's times are whole seconds. s.mu is held.
func (img *image) isOlderThan(other *image) bool {
	hasPlace := func(img *image) bool {
		return img.orders == 1 && img.hasTrueTime && img.firstTag != nil && img.firstTag.isVersion()
	}
	return hasPlace(img) && hasPlace(other) && other.made.Sub(img.published) >= time.Second
}

// sparedVersions is the number of promoted versions that stay: the last one, and the one before it.
const sparedVersions = 2

// isLive reports whether a tag is certainly a channel, or one of the last promoted versions. s.mu is held.
func (s *sim) isLive(f *ref, g *group) bool {
	if f.isVersion() {
		return f.isReleasedVersion(g) && len(s.versionsAfter(f)) < sparedVersions
	}
	return f.liveFrom > 0 && f.last(g) != "" && !f.expired[g]
}

// mayBeLive reports whether a tag has been promoted, and has not certainly been replaced. s.mu is held.
func (s *sim) mayBeLive(f *ref, g *group) bool {
	if len(f.rollouts) != 1 || !f.isVersion() {
		return len(f.rollouts) > 0
	}
	replaces := func(other *ref) bool {
		return other.isReleasedVersion(g) && !s.hq().jumped && other.rollouts[0].ordered.After(f.rollouts[0].started)
	}
	return len(filter(s.versionsAfter(f), replaces)) < sparedVersions
}

// isReleasedVersion reports whether a version has been promoted to a group, and nobody has changed it since. s.mu is held.
func (f *ref) isReleasedVersion(g *group) bool {
	isChanged := func(x *rollout) bool { return x.mayGoBack || f.ordered.After(x.ordered) }
	return f.isVersion() && f.liveFrom > 0 && f.last(g) != "" && !f.expired[g] && !slices.ContainsFunc(f.rollouts, isChanged)
}

// versionsAfter returns the other versions of a repository that may have been promoted after one. s.mu is held.
func (s *sim) versionsAfter(f *ref) []*ref {
	isLater := func(x *rollout) bool { return !x.started.IsZero() && !x.started.Before(f.rollouts[0].ordered) }
	return filter(s.allRefs(), func(other *ref) bool {
		return other != f && other.repo == f.repo && other.isVersion() && slices.ContainsFunc(other.rollouts, isLater)
	})
}

// knowsLive reports whether a tag that the site has shown is live, and the site has heard of its promotion. s.mu is held.
func (t *site) knowsLive(f *ref) bool {
	onlyPromoted := f.ordered.IsZero() && !f.isVersion() // so the site can't have got it in another way
	return t.s.isLive(f, t.group) && (onlyPromoted || t.knowsRevision(f.liveFrom))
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

// ahead returns the values that clients have given a tag, and that the site has yet to show. s.mu is held.
func (t *site) ahead(f *ref) []string {
	values := f.values[t.group][f.reached[t]:]
	if shown := t.lastMove(f); shown != "" && shown != values[0] {
		return values // noteSurvivors has moved the site to a value that it has missed
	}
	return values[1:]
}

// mayDelete reports whether a person has deleted a tag after the value that the site has reached. s.mu is held.
func (t *site) mayDelete(f *ref) bool { return slices.Contains(t.ahead(f), "") }

// loses notes that a fault is about to remove a tag from the site's registry. s.mu is held.
func (t *site) loses(f *ref) {
	if t.shows(f) != "" {
		f.lost[t], f.countsUntil[t] = true, time.Now().Add(unnoticedLoss)
	}
	if t.s.excused(runningWiped, t.runs != nil && t.shows(f) == t.runs.top.Digest) {
		t.runs = nil
	}
}

// keeperOf returns a pin or a live tag by which the site shows an image, and which nobody has changed since. It returns
// nil if there is none. s.mu is held.
func (t *site) keeperOf(digest string) *ref {
	for _, f := range t.s.allRefs() {
		if t.shows(f) == digest && (f.isPin() || t.knowsLive(f)) && len(t.ahead(f)) == 0 {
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
	return slices.ContainsFunc(t.s.versionsAfter(f), func(other *ref) bool {
		_, ok := t.counts(other)
		return ok
	})
}

// newerImages returns the other images of a repository that can be pulled by a tag at the site, except for those that
// are certainly older. s.mu is held.
func (t *site) newerImages(than *image) (newer []*image) {
	for _, f := range t.s.allRefs() {
		if f.repo != than.repo || f.isPin() {
			continue
		}
		digest, counts := t.counts(f)
		if img := t.s.images[digest]; counts && img != than && !img.isOlderThan(than) && !slices.Contains(newer, img) {
			newer = append(newer, img)
		}
	}
	return newer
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
		if img == nil {
			continue
		}
		if err := t.lacks(img); err != nil && !t.s.excused(purgeUnderWay, t.mayPurge(img)) {
			t.s.violated("does no harm: %s can no longer be pulled: %v", f, err)
		}
	}
	t.checkPrivate()
	t.checkOnlyAdmitted()
}

// checkPrivate checks that no staged image can be pulled before its wave, if the group wants that. s.mu is held.
func (t *site) checkPrivate() {
	if !t.group.private || t.group.parent == nil {
		return
	}
	for _, img := range t.s.imageList {
		if isStaged(img.repo) && t.registry.has(img.repo, img.top.Digest) && !t.s.wasGiven(t.group, img.top.Digest) {
			t.s.violated("least reach: %s can be pulled at %s before its wave", img, t.name)
		}
	}
}

// checkKept returns an error unless the site shows what subscribe.keep asks for, and no more. An expired image takes no
// place. s.mu is held.
func (t *site) checkKept() error {
	g, repos := t.group, map[string][]*ref{}
	for _, f := range t.s.allRefs() {
		if g.trims && g.demands(f.repo) && !f.isPin() && f.last(g) != "" && !f.expired[g] {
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

// namesOf returns the tags by which the site may know an image. An expired tag counts while the site shows it, since
// headquarters' retention does not end a release there. s.mu is held.
func (t *site) namesOf(img *image) []*ref {
	s := t.s
	staysExpired := func(f *ref) bool { return f.expired[t.group] && t.shows(f) == img.top.Digest }
	return slices.Concat(s.tagsOf(img, t.group), s.tagsOf(img, s.hq()), filter(s.allRefs(), staysExpired))
}

// checkKeptOf checks the tags of one repository. The site must show those of the live and the pinned images, and
// those of keep images. These are the newest, as far as the model knows the order. The image that its cluster runs
// stays besides, but is not fetched for that. s.mu is held.
func (t *site) checkKeptOf(refs []*ref, keep int) error {
	s, g := t.s, t.group
	images := map[*image]bool{}
	lacking := map[*image]*ref{} // a tag that the site does not show
	counted := map[*image]*ref{} // a tag that the site may show only for one of the newest images
	spares := func(by *ref) bool { return by.isPin() || s.isLive(by, g) }
	maySpare := func(by *ref) bool { return by.isPin() || s.mayBeLive(by, g) }
	for _, f := range refs {
		img := s.images[f.last(g)]
		images[img] = true
		isSpared := slices.ContainsFunc(s.tagsOf(img, g), spares)
		switch isShown := t.shows(f) == f.last(g); {
		case !isShown && isSpared:
			return fmt.Errorf("lacks %s, whose image is live or pinned", f)
		case !isShown:
			lacking[img] = f
		case isSpared, t.strays(f), img == g.deployed:
		case s.excused(uncertainRelease, slices.ContainsFunc(t.namesOf(img), maySpare)):
		case s.excused(keptAsExpired, slices.ContainsFunc(t.namesOf(img), func(by *ref) bool { return by.expired[g] })):
		default:
			counted[img] = f
		}
	}
	want := min(len(images), cmp.Or(keep, len(images)))
	if len(images)-len(lacking) < want || len(counted) > want {
		return fmt.Errorf("shows %v, and lacks %v", slices.Collect(maps.Values(counted)), slices.Collect(maps.Values(lacking)))
	}
	all := slices.Collect(maps.Keys(images))
	for img, f := range counted {
		if len(filter(all, img.isOlderThan)) >= want {
			return fmt.Errorf("still shows %s of %v", f, refs)
		}
	}
	for img, f := range lacking {
		mayBeNewer := func(other *image) bool { return other != img && !other.isOlderThan(img) }
		if len(filter(all, mayBeNewer)) < want {
			return fmt.Errorf("lacks %s of %v", f, refs)
		}
	}
	return nil
}
