package sim

import (
	"fmt"
	"math/rand/v2"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// pipeline builds and promotes the images of one repository, one step after another.
type pipeline struct {
	*sim
	r    *rand.Rand
	repo string
}

// newPipeline returns a pipeline for a fixed scenario.
func newPipeline(s *sim, repo string) pipeline { return pipeline{s, rand.New(rand.NewPCG(1, 1)), repo} }

// pushBuilds pushes versions after an image, so that subscribe.keep would remove it.
func pushBuilds(s *sim, r *rand.Rand) action {
	builds := 1 + r.IntN(3)
	return s.onImage(r, fmt.Sprintf("deliver %d builds after an image", builds), anyImage, func(img *image) {
		pipeline{s, r, img.repo}.deliverBuilds(builds)
	})
}

// buildBehindBudget pushes builds while a city gets their records at once, and their content late. One of its members
// may restart meanwhile.
func buildBehindBudget(s *sim, r *rand.Rand) action {
	cities := filter(s.cities(), func(g *group) bool { return g.keep > 0 })
	if len(cities) == 0 {
		cities = s.cities()
	}
	g, kbit, builds := pick(r, cities...), pick[int64](r, 0, 0, 64), 2+r.IntN(2)
	t, crashes := pick(r, g.sites...), r.IntN(2) == 0
	what := fmt.Sprintf("push %d builds after an image while %s has %d kbit/s, and kill %s: %v", builds, g.path, kbit, t.name, crashes)
	a := s.onImage(r, what, s.givenTo(g), func(img *image) {
		lift := s.limitLink(g, kbit)
		for range builds {
			pipeline{s, r, img.repo}.build()
		}
		if crashes && s.tryLock(t.name) {
			s.disturb(g)()
			t.crash(false)
			t.boot()
			s.unlock(t.name)
		}
		s.sleep(between(r, 0, 20*time.Second))
		lift()
	})
	a.locks = []string{g.path + " budget"}
	return a
}

const versionPrefix = "1."

// nextVersion returns a tag that is higher than all earlier ones. It only ever gets one image.
func (s *sim) nextVersion(repo string) *ref {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.versions++
	return s.refLocked(fmt.Sprint(repo, ":", versionPrefix, s.versions))
}

// build pushes the next version.
func (p pipeline) build() *image {
	f := p.nextVersion(p.repo)
	img := p.newImage(p.r, f, pick(p.r, 1<<10, 60<<10))
	p.pushOrPublish(p.r, f, img)
	p.sleep(between(p.r, time.Second, 4*time.Second)) // Harbor's times are whole seconds
	return img
}

// deliverBuilds pushes versions for all groups. In a staged repository, each one needs a promotion for that.
func (p pipeline) deliverBuilds(n int) {
	for range n {
		img := p.build()
		if isStaged(p.repo) {
			p.promoteAs(img, img.firstTag.tag)
		}
	}
}

// promoteAs gives a build to a tag in all groups.
func (p pipeline) promoteAs(build *image, tag string) *rollout {
	x := p.newRollout(p.r, nil).add(build, build.firstTag, tag)
	if x.promote(&adminv1.StartRolloutRequest{}) {
		x.follow(0)
	}
	return x
}
