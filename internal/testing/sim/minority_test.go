package sim

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/testing/world"
)

// breakMinority breaks one member of each group of three, and some cities. They stay broken until all other sites have
// finished what the run has left, and have followed some more changes.
func (s *sim) breakMinority(r *rand.Rand) {
	s.until("headquarters has all its copies", func() error { return s.equalAt(s.hq().sites) })
	healthy := slices.Clone(s.sites)
	var heal []func()
	for _, g := range s.groups {
		var broken []*site
		switch {
		case slices.Contains(s.cities(), g) && r.IntN(2) == 0:
			broken = g.sites
		case len(g.sites) == 3:
			broken = []*site{pick(r, s.root(g), pick(r, g.sites...))}
		}
		for _, t := range broken {
			t.broken.Store(true)
			heal = append(heal, s.disturb(g), t.breakForGood(r), func() { t.broken.Store(false) })
			healthy = slices.DeleteFunc(healthy, func(other *site) bool { return other == t })
		}
	}
	gone := s.ref("app/minority:v1")
	for _, f := range []*ref{gone, s.ref(pick(r, movingRefs...)), s.ref("app/minority:v2")} {
		s.push(r, f, s.newImage(r, f, layerSize(r))) // publish may wait for the copy at a broken site
		s.sleep(between(r, 0, 5*time.Second))
	}
	s.unpublish(gone)
	s.convergeAt(healthy)
	for _, f := range heal {
		f()
	}
}

func (t *site) breakForGood(r *rand.Rand) (heal func()) {
	switch how := r.IntN(4); {
	case how == 0 && t.registry != nil && !t.group.shared:
		t.s.say("the registry of %s stays down", t.name)
		t.registry.Stop()
		return t.registry.Start
	case how == 1:
		link := t.s.world.Link(t.name, world.Anywhere)
		what, inject := breakage(r, link)
		t.s.say("the link from %s %s, and stays so", t.name, what)
		inject()
		return link.Heal
	case how == 2:
		t.s.say("the disk of %s stays full", t.name)
		return t.host.FillDisk(needsSpace["all files"].MatchString)
	}
	t.crash(r.IntN(2) == 0)
	return t.boot
}
