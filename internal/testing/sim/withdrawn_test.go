package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// checkWithdrawn checks that no registry shows an image by a tag, after a command has reported its full success. It does
// not matter what a site subscribes to. s.mu is held.
func (s *sim) checkWithdrawn(command string, f *ref, digest string) {
	for _, t := range withRegistry(s.sites) {
		// An agent that has lost its data does not know the tags that it no longer follows.
		forgot := func(user *site) bool { return f.stray[user] == digest }
		unknown := !t.follows(f) && slices.ContainsFunc(t.registryUsers(), forgot)
		if t.shows(f) == digest && !unknown {
			s.violated("explained: %s has reported success, but %s still shows %s as %s", command, t.name, f.name, short(digest))
		}
	}
}

// checkRolledBack checks the registries if "rollout rollback --wait" would exit with 0.
func (p promotion) checkRolledBack() {
	r := p.rollout(p.id)
	notBack := func(g *catalogv1.RolloutGroup) bool { return g.GetAttempts() > 0 && g.GetPhase() != "rolled-back" }
	if r.GetPhase() != "rolled-back" || slices.ContainsFunc(r.GetGroups(), notBack) {
		return
	}
	p.say("the rollback of %s has reached all groups", p.id)
	for f, digest := range p.after {
		p.locked(func() { p.checkWithdrawn("the rollback of "+p.id, f, digest) })
	}
}

// watchPurge checks the registries as soon as "unpublish --purge --wait" would exit with 0. It gives up after two minutes.
func (s *sim) watchPurge(f *ref, img *image) {
	isOpen := func(at *adminv1.SiteRef) bool { return at.GetState() != "delivered" && at.GetState() != "unsubscribed" }
	for end := time.Now().Add(2 * time.Minute); time.Now().Before(end); s.sleep(time.Second) {
		answers, err := ask(s.hq(), all((*process).Where), &adminv1.WhereRequest{Ref: img.pinName()})
		if err != nil {
			continue
		}
		w := answers[0]
		if w.GetNoRoot() != "" || len(w.GetPurged()) == 0 || slices.ContainsFunc(w.GetSites(), isOpen) {
			continue
		}
		s.say("the purge of %s has reached all sites", f.name)
		s.locked(func() {
			if img.purged { // else it was pushed again
				s.checkWithdrawn("the purge", f, img.top.Digest)
			}
		})
		return
	}
}

// TestDroppedRepository: two repositories leave a city's subscription. Then headquarters rolls back a release in one, and
// purges an image of the other.
func TestDroppedRepository(t *testing.T) {
	scenario(t, func(s *sim) {
		province := s.addGroup(s.addGroup(nil, "hq", groupSpec{registries: 1}), "province", groupSpec{registries: 1})
		city := s.addGroup(province, "city", groupSpec{registries: 1, secrets: true})
		s.start()
		s.stageReleases()
		r, f := rand.New(rand.NewPCG(1, 1)), s.ref("secret/keys:latest")
		leaked := s.newImage(r, f, 1<<10)
		s.publish(r, f, leaked)
		bad := s.startRelease(r, []string{"web"}, province,
			&adminv1.StartRolloutRequest{Plan: fmt.Appendf(nil, plan, 1, "", province.path)})
		bad.approve()
		s.awaitPhase(bad.id, "succeeded")
		s.converge()

		s.locked(func() { city.secrets, city.wavers, province.wavers = false, true, true })
		s.applyToCities(&catalogv1.GroupValues{Repositories: &catalogv1.Patterns{Patterns: []string{"app/**"}}}, false)
		s.awaitDemand(f, city.sites)
		bad.rollBack()
		s.purge(f, leaked)
		s.watchPurge(f, leaked)
	})
}
