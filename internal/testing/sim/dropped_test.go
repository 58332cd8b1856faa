package sim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// checkLacksPurged checks that a site does not have a purged image, after the purge has counted the site as one that
// it does not concern. s.mu is held.
func (t *site) checkLacksPurged(img *image) {
	if t.registry != nil && t.hasManifest(img) {
		t.s.violated("explained: the purge has reported success, but %s still has %s", t.name, img)
	}
}

// checkLeftImages checks that no purge counts a site as done that has kept the image in a dropped repository. That
// includes the purges that nobody has watched.
func (s *sim) checkLeftImages() {
	var left []*image
	s.locked(func() {
		left = filter(s.imageList, func(img *image) bool {
			hasImage := func(t *site) bool { return t.hasManifest(img) }
			return img.purged && slices.ContainsFunc(withRegistry(s.sites), hasImage)
		})
	})

	for _, img := range left {
		s.until("where answers for "+img.String(), func() error {
			began := time.Now()
			answers, err := ask(s.hq(), all((*process).Where), &adminv1.WhereRequest{Ref: img.pinName()})
			s.mu.Lock()
			defer s.mu.Unlock()
			s.checkError(s.hq(), "where "+img.String(), began, err)
			if err != nil || answers[0].GetNoRoot() != "" {
				return fmt.Errorf("there is no current answer: %v", err)
			}

			for _, claim := range answers[0].GetSites() {
				if claim.GetState() == "unsubscribed" {
					s.site(claim.GetSite()).checkLacksPurged(img)
				}
			}
			return nil
		})
	}
}

// isForgottenAt reports whether a site of a group still shows an image of the rollout by a tag that subscribe.keep
// leaves out, and that its agent has forgotten. s.mu is held.
func (x *rollout) isForgottenAt(g *group) bool {
	for _, t := range withRegistry(g.sites) {
		for _, it := range x.items {
			f := it.target
			if t.shows(f) == it.img.top.Digest && t.mayLeaveOut(f) && t.hasForgotten(f) {
				return true
			}
		}
	}
	return false
}

// TestDroppedAndForgotten: two repositories leave a city's subscription, and its agent loses its data. Then headquarters
// rolls back a release in one, and purges an image of the other.
func TestDroppedAndForgotten(t *testing.T) {
	scenario(t, func(s *sim) {
		city := s.startSecretCity()
		p, f := newPipeline(s, "secret/tool"), s.ref("secret/keys:latest")
		leaked := s.newImage(p.r, f, 1<<10)
		s.publish(p.r, f, leaked)
		bad := p.promoteAs(p.build(), "live")
		s.converge()
		s.dropSecrets(city, f)
		city.sites[0].lose(wholeDataDir, false, 0)
		s.sleep(time.Minute)

		bad.rollBack()
		s.purge(f, leaked)
		s.watchPurge(leaked)
		s.checkLeftImages()
	})
}

// TestDroppedWithoutTag: a city has an image without a tag in a repository that it drops. Then that image is purged.
func TestDroppedWithoutTag(t *testing.T) {
	scenario(t, func(s *sim) {
		city := s.startSecretCity()
		p, f := newPipeline(s, "secret/tool"), s.ref("secret/keys:latest")
		leaked := s.newImage(p.r, f, 1<<10)
		s.publish(p.r, f, leaked)
		s.converge()
		s.publish(p.r, f, s.newImage(p.r, f, 1<<10))
		s.converge()
		s.dropSecrets(city, f)

		s.purge(s.ref(leaked.pinName()), leaked)
		s.watchPurge(leaked)
		isKept := s.is(func() bool { return city.sites[0].hasManifest(leaked) })
		s.must(unless(isKept, "the city has not kept the image"))
	})
}

// startSecretCity starts headquarters, a province and a city that subscribes to secrets. It returns the city.
func (s *sim) startSecretCity() *group {
	province := s.addGroup(s.addGroup(nil, "hq", groupSpec{registries: 1}), "province", groupSpec{registries: 1})
	city := s.addGroup(province, "city", groupSpec{registries: 1, secrets: true})
	s.start()
	return city
}

// dropSecrets removes the secrets from a city's subscription, and waits until it has lost the record of f.
func (s *sim) dropSecrets(city *group, f *ref) {
	s.locked(city.toggleSecrets)
	s.applyToCities(&catalogv1.GroupValues{Repositories: &catalogv1.Patterns{Patterns: []string{"app/**"}}}, false)
	s.awaitDemand(f, city.sites)
}
