package sim

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"

	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// changeKeep changes subscribe.keep in the files of a city that has an image.
func changeKeep(s *sim, r *rand.Rand) action {
	g, keep := pick(r, s.cities()...), r.IntN(4)
	return s.onImage(r, fmt.Sprintf("set keep of %s to %d", g.path, keep), s.givenTo(g), func(img *image) {
		if s.is(func() bool { return g.keep != keep }) {
			s.touch(img, verbSubscribe)
		}
		s.locked(func() { g.keep, g.trims = keep, g.trims || keep > 0 })
		s.restart(g)
	})
}

// restart restarts the members of a group one by one.
func (s *sim) restart(g *group) {
	defer s.disturb(g)()
	for _, t := range g.sites {
		unlock := t.s.lock(t.name) // no interruption leaves the members with different files
		t.stop()
		t.boot()
		unlock()
	}
}

// changeRepositories adds the repository of a secret image to the subscription of a city, or removes it.
func changeRepositories(s *sim, r *rand.Rand) action {
	g := pick(r, s.cities()...)
	marker := fmt.Sprintf("secret/r%d:v1", r.Uint32()) // it shows when the change has reached a site
	isSecretImage := func(img *image) bool { return isSecret(img.repo) }
	a := s.onImage(r, "let "+g.path+" subscribe to secrets, or no longer", isSecretImage, func(img *image) {
		f, sites := s.ref(marker), slices.Concat(g.sites, g.parent.sites)
		s.pushOrPublish(r, f, s.newImage(r, f, 1<<10))
		s.awaitDemand(f, sites)
		s.until("headquarters is refilled", func() error { // the city may have the last copies
			isRefilling := s.is(func() bool { return slices.ContainsFunc(s.hq().sites, func(t *site) bool { return t.closed > 0 }) })
			return unless(!s.excused(dropDelayed, isRefilling && g.secrets), "it is not")
		})
		s.locked(func() {
			g.toggleSecrets()
			s.say("%s subscribes to secrets: %v", g.path, g.secrets)
			for _, secret := range filter(s.imageList, isSecretImage) {
				g.allowImage(secret)
				g.parent.allowImage(secret)
			}
		})
		s.touch(img, verbSubscribe)
		s.restart(g)
		s.awaitDemand(f, sites)
		s.sleep(aftermath / 2) // reports are old, and deliveries may still end
		s.until("the sites are synced", func() error { return s.reportedSynced(sites...) })
		s.locked(g.settle)
		s.locked(g.parent.settle)
	})
	a.locks = []string{g.parent.path + " demand"}
	return a
}

// toggleSecrets switches the group's subscription to secrets in the model. s.mu is held.
func (g *group) toggleSecrets() {
	g.secrets = !g.secrets
	g.wavers, g.parent.wavers = true, true
}

// applyKeep sets subscribe.keep of all cities at headquarters. A city's own setting takes precedence.
func applyKeep(s *sim, r *rand.Rand) action {
	keep, allow, city := r.IntN(4), r.IntN(2) == 0, pick(r, s.cities()...)
	what := fmt.Sprintf("apply keep: %d to all cities, and allow the removals: %v", keep, allow)
	a := s.onImage(r, what, s.givenTo(city), func(img *image) {
		if s.is(func() bool { return city.keep == 0 && city.givenKeep != keep }) {
			s.touch(img, verbSubscribe)
		}
		for _, g := range s.cities() {
			s.locked(func() { g.givenKeep, g.trims = keep, g.trims || keep > 0 })
			defer s.allowResends(g)()
		}
		s.applyToCities(&catalogv1.GroupValues{Keep: proto.Uint32(uint32(keep))}, allow)
	})
	a.locks = []string{"group documents"}
	return a
}

// manyTags is the least number of removed tags for which the manual announces that a group waits.
const manyTags = 10

// approveRemovals approves the subscription for which a group waits, if headquarters has ordered a large removal there.
func (s *sim) approveRemovals(g *group) {
	isLarge := s.is(func() bool {
		tags := filter(s.allRefs(), func(f *ref) bool { return !f.isPin() && len(f.values[g]) > 1 })
		repos := map[string]bool{} // each keeps at least one tag
		for _, f := range tags {
			repos[f.repo] = true
		}
		followsHeadquarters := g.trims && slices.Contains(g.ownKeeps, 0)
		return s.unapprovedKeep && followsHeadquarters && len(tags)-len(repos) >= manyTags
	})
	if !s.excused(removalsApproved, isLarge) {
		s.fail("explained: the subscription of %s waits, although nobody has ordered a large removal", g.path)
	}
	mayHaveEnded := func() bool { return true } // the report is older than an approval or another change
	s.attempt(g, "approve the subscription of "+g.path, mayHaveEnded,
		send(g, (*process).AllowDeletions, &adminv1.AllowDeletionsRequest{Group: g.path}))
}

func citiesRequest(values *catalogv1.GroupValues, allowRemovals bool) *adminv1.SetGroupConfigsRequest {
	return &adminv1.SetGroupConfigsRequest{Configs: &catalogv1.GroupConfigs{AllowRemovals: allowRemovals,
		Configs: []*catalogv1.GroupConfig{{Name: "cities", Groups: []string{"hq/*/*"}, Values: values}}}}
}

func (s *sim) applyToCities(values *catalogv1.GroupValues, allowRemovals bool) {
	s.locked(func() {
		s.givenKeeps = append(s.givenKeeps, int(values.GetKeep()))
		if values.GetKeep() > 0 && !allowRemovals {
			s.unapprovedKeep = true
		}
	})
	req := citiesRequest(values, allowRemovals)
	req.Configs.Configs = append(req.Configs.Configs, s.pullSettings...)
	s.command(s.hq(), "apply the settings of the cities", send(s.hq(), (*process).SetGroupConfigs, req))
}

// awaitDemand waits until those of the sites that subscribe to a secret have it, and the others have no such record.
func (s *sim) awaitDemand(f *ref, sites []*site) {
	for _, t := range sites {
		s.until(t.name+" has the records that it subscribes to", func() error {
			secrets, err := t.secrets()
			s.mu.Lock()
			defer s.mu.Unlock()
			if !t.group.demands(f.repo) {
				return errors.Join(err, unless(len(secrets) == 0, "it has %v", secrets))
			}
			return unless(slices.Contains(secrets, f.name) && (t.registry == nil || t.shows(f) != ""), "it lacks %s", f)
		})
	}
}
