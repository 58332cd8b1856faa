package sim

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// purgeImage purges an image by a tag or by its digest. Mostly it also purges what the answer names as keeping the image.
func purgeImage(s *sim, r *rand.Rand) action {
	byDigest, thorough := r.IntN(3) == 0, r.IntN(4) > 0
	what := fmt.Sprintf("purge an image, by its digest: %v, with all its tags: %v", byDigest, thorough)
	return s.onImage(r, what, s.mostlyTagged(r), func(img *image) {
		f := s.pickTag(r, img)
		if byDigest || s.current(f) != img.top.Digest {
			f = s.ref(img.pinName())
		}
		resp := s.purge(f, img)
		if !slices.Contains(resp.GetPurged(), img.top.Digest) { // it was refused, or the tag had another image by then
			for _, digest := range resp.GetPurged() {
				var other *image
				s.locked(func() { other = s.images[digest] })
				s.watchPurge(other)
			}
			return
		}
		s.touch(img, verbPurge)
		if thorough {
			for _, name := range resp.GetKeptBy() {
				s.purge(s.ref(strings.Replace(name, "@sha256:", ":"+pinPrefix, 1)), img)
			}
		}
		s.watchPurge(img)
	})
}

// purge purges a tag or a pin that is expected to have an image. It returns nil if that is refused.
func (s *sim) purge(f *ref, img *image) (resp *adminv1.PurgeResponse) {
	defer s.lock(shared(f.purgeLock()))()
	o, began := s.expect(f, "", s.groups...), time.Now()
	s.locked(func() { o.purges = true })
	mayRefuse := func() bool {
		hadSeveralImages := len(f.rollouts) > 0 || isStaged(f.repo) && len(f.values[s.hq()]) > 2
		return hadSeveralImages || f.last(s.hq()) == "" && s.mayBeGone(img, began)
	}
	s.carryOut(o, "purge "+f.name, mayRefuse, func() (err error) {
		resp, err = ask(s.hq(), (*process).Purge, &adminv1.PurgeRequest{Ref: f.name})
		return err
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	if resp != nil && len(resp.GetPurged()) == 0 {
		s.violated("explained: the purge of %s has succeeded without an image", f)
	}
	for _, digest := range resp.GetPurged() {
		img := s.images[digest]
		wasPurged := img.purged || !img.purgeChanged.Before(began)
		if !wasPurged && len(resp.GetKeptBy()) == 0 {
			s.violated("explained: the purge of %s names nothing that keeps %s, but the image is not purged", f, img)
		}
	}
	return resp
}

// purgeLock keeps purges away from a tag.
func (f *ref) purgeLock() string { return f.name + " purge" }

// watchPurge does what "unpublish --purge --wait" does, and checks each site that counts as done.
func (s *sim) watchPurge(img *image) {
	s.until("the purge of "+img.String()+" has reached all sites", func() error {
		began := time.Now()
		answers, err := ask(s.hq(), all((*process).Where), &adminv1.WhereRequest{Ref: img.pinName()})
		s.mu.Lock()
		defer s.mu.Unlock()
		s.checkError(s.hq(), "where "+img.String(), began, err)
		if s.excused(purgeKept, !img.purged || img.pushed.After(img.purgeChanged) || img.pushes > 0) {
			return nil
		}
		if err != nil || answers[0].GetNoRoot() != "" || answers[0].GetRevision() != s.refs[img.pinName()].record.GetRevision() {
			return fmt.Errorf("there is no current answer: %v", err)
		}
		var open []error
		var unheard []*site
		for _, claim := range answers[0].GetSites() {
			t := s.site(claim.GetSite())
			mayHaveSubscribed := t.group.wavers && t.group.pathImpairedSince(began)
			switch {
			case claim.GetState() == "unsubscribed" && s.excused(demandChanges, mayHaveSubscribed):
				unheard = append(unheard, t)
			case claim.GetState() == "unsubscribed":
				t.checkPurgedTags(img)
				t.checkLacksPurged(img)
			case claim.GetState() == "delivered":
				t.checkPurgedTags(img)
			case !s.excused(leftoverTag, claim.GetPurge() == "refused" && t.hasDropped(img.repo)):
				open = append(open, fmt.Errorf("%v", claim))
			}
		}
		if open == nil {
			s.reach(purgeCompleted)
			for _, t := range unheard { // its province has had the image, too, and has reported since
				t.checkPurgedTags(img)
			}
		}
		return errors.Join(open...)
	})
}

// hasDropped reports whether the site has had a repository, and may no longer get it. s.mu is held.
func (t *site) hasDropped(repo string) bool {
	return t.group.mayHaveDropped(repo, time.Now())
}

// checkPurgedTags checks that a site shows a purged image under no tag. s.mu is held.
func (t *site) checkPurgedTags(img *image) {
	for _, f := range t.s.allRefs() {
		if f.repo == img.repo && t.registry != nil {
			t.checkWithdrawn("the purge", f, img)
		}
	}
}

// checkWithdrawn checks that the site does not show an image by a tag, after a command has reported its success there. It
// does not matter what the site subscribes to. s.mu is held.
func (t *site) checkWithdrawn(command string, f *ref, img *image) {
	isPushedAgain := t.group.parent == nil && img.pushes > 0
	if t.shows(f) != img.top.Digest || isPushedAgain {
		return
	}
	t.s.violated("explained: %s has reported success, but %s still shows %s as %s", command, t.name, f, short(img.top.Digest))
}

// checkPurged returns an error if the registry still has the manifest of a purged image. In a dropped repository
// the image stays, and checkLeftImages checks that the purge names the site. s.mu is held.
func (t *site) checkPurged() error {
	left := filter(t.s.imageList, func(img *image) bool {
		return img.purged && t.hasManifest(img) && !t.s.excused(leftoverTag, t.hasDropped(img.repo))
	})
	return unless(len(left) == 0, "%s still has the purged images %v", t.name, left)
}

// mayPurge reports whether the site may be removing an image: it is purged, or the site may not know that it has been
// pushed again. s.mu is held.
func (t *site) mayPurge(img *image) bool {
	if img == nil || img.purgeChanged.IsZero() {
		return false
	}
	return img.purged || !t.knowsRevision(img.purgeRevision)
}

// TestDroppedRepository: two repositories leave a city's subscription. Then headquarters rolls back a release in one, and
// purges an image of the other.
func TestDroppedRepository(t *testing.T) {
	scenario(t, func(s *sim) {
		province := s.addGroup(s.addGroup(nil, "hq", groupSpec{registries: 1}), "province", groupSpec{registries: 1})
		city := s.addGroup(province, "city", groupSpec{registries: 1, secrets: true})
		s.start()
		p, f := newPipeline(s, "secret/tool"), s.ref("secret/keys:latest")
		leaked := s.newImage(p.r, f, 1<<10)
		s.publish(p.r, f, leaked)
		bad := p.promoteAs(p.build(), "live")
		s.converge()

		s.locked(city.toggleSecrets)
		s.applyToCities(&catalogv1.GroupValues{Repositories: &catalogv1.Patterns{Patterns: []string{"app/**"}}}, false)
		s.awaitDemand(f, city.sites)
		bad.rollBack()
		s.purge(f, leaked)
		s.watchPurge(leaked)
	})
}
