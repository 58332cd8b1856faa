package sim

import (
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// The workloads of this file push more builds than subscribe.keep allows, while a site needs an older one.

// pipeline builds, promotes and pins the images of one repository, one step after another.
type pipeline struct {
	*sim
	r    *rand.Rand
	repo string
}

// promoteAndBuild promotes a build to a channel or to a version. More builds follow it.
func promoteAndBuild(s *sim, r *rand.Rand) action {
	p := pipeline{s, r, pick(r, "app/shop", "app/cart", stagedProject+"shop")}
	channel, builds := pick(r, "live", "live", "stable", ""), 1+r.IntN(3)
	back := r.IntN(4) == 0 && channel != "" && s.holds == 0
	what := fmt.Sprintf("promote a build of %s to the channel %q, roll the next back: %v, and push %d more", p.repo, channel, back, builds)
	return action{what: what, locks: []string{p.repo}, do: func() {
		if channel == "" {
			p.promoteAs(p.build(), p.nextVersion())
		} else {
			p.promoteAs(p.build(), p.channel(channel))
		}
		if back {
			p.promoteAndRollBack(p.channel(channel))
		}
		p.deliverBuilds(builds)
	}}
}

// pinAndBuild pins an image whose tag stays, and which some cities have removed already. More builds follow it.
func pinAndBuild(s *sim, r *rand.Rand) action {
	p := pipeline{s, r, pick(r, "app/shop", "app/cart", "app/mail")}
	before, after, ends := r.IntN(3), 1+r.IntN(3), r.IntN(3) == 0
	what := fmt.Sprintf("pin a build of %s after %d newer ones, push %d more, and unpin it: %v", p.repo, before, after, ends)
	return action{what: what, locks: []string{p.repo}, do: func() {
		old := p.build()
		p.deliverBuilds(before)
		unpin := s.pin(old)
		p.deliverBuilds(after)
		if ends {
			unpin()
		}
	}}
}

// buildBehindBudget pushes builds while a city gets their records at once, and their content late. One of its members
// may restart meanwhile.
func buildBehindBudget(s *sim, r *rand.Rand) action {
	p, cities := pipeline{s, r, pick(r, "app/shop", "app/cart", "app/mail")}, s.cities()
	if slices.ContainsFunc(cities, func(g *group) bool { return g.keep > 0 }) {
		cities = slices.DeleteFunc(cities, func(g *group) bool { return g.keep == 0 })
	}
	g, kbit, builds := pick(r, cities...), pick[int64](r, 0, 0, 64), 2+r.IntN(2)
	t, crashes := pick(r, g.sites...), r.IntN(2) == 0
	what := fmt.Sprintf("push %d builds of %s while %s has %d kbit/s, and kill %s: %v", builds, p.repo, g.path, kbit, t.name, crashes)
	return action{what: what, locks: []string{p.repo, g.path + " budget"}, do: func() {
		p.build()
		lift := s.limitLink(g, kbit)
		p.deliverBuilds(builds)
		if crashes && s.tryLock(t.name) {
			s.disturb(g)()
			t.crash(false)
			t.boot()
			s.unlock(t.name)
		}
		s.sleep(between(r, 0, 20*time.Second))
		lift()
	}}
}

// limitLink gives the link to a group a budget, until lift is called.
func (s *sim) limitLink(g *group, kbit int64) (lift func()) {
	return s.setBudget(&catalogv1.Budget{Name: path.Base(g.path), Groups: []string{g.path}, Link: allDay(kbit)})
}

const versionPrefix = "1."

func (p pipeline) nextVersion() *ref {
	return p.ref(fmt.Sprint(p.repo, ":", versionPrefix, p.nextPlace()))
}

func (p pipeline) channel(name string) *ref {
	f := p.ref(p.repo + ":" + name)
	p.locked(func() { f.live = true })
	return f
}

// asNewest makes a change after which a tag is the newest of its repository, unless a clock has jumped.
func (p pipeline) asNewest(f *ref, change func()) {
	p.locked(func() { f.version = 0 })
	change()
	place := p.nextPlace()
	p.locked(func() {
		if !p.hq().jumped {
			f.version = place
		}
	})
	p.sleep(between(p.r, time.Second, 4*time.Second)) // Harbor's times are whole seconds
}

// build pushes the next version.
func (p pipeline) build() *ref {
	f := p.nextVersion()
	p.asNewest(f, func() { p.pushOrPublish(p.r, f, p.newImage(p.r, f, pick(p.r, 1<<10, 60<<10))) })
	return f
}

// deliverBuilds pushes versions for all groups. In a staged repository, each one needs a promotion for that.
func (p pipeline) deliverBuilds(n int) {
	for range n {
		if f := p.build(); strings.HasPrefix(p.repo, stagedProject) {
			p.promoteAs(f, f)
		}
	}
}

// newID returns an ID for a rollout. With one, its request is safe to repeat.
func (p pipeline) newID() (id string) {
	for range 10 {
		id += string(rune('a' + p.r.IntN(26)))
	}
	return id
}

// promoteAs gives the image of a build to a tag in all groups, and returns the ID of the rollout.
func (p pipeline) promoteAs(build, target *ref) (id string) {
	id = p.newID()
	req := &adminv1.StartRolloutRequest{Refs: []string{build.name}, RolloutId: id}
	p.expect(target, p.current(build), p.groups...)
	if strings.HasPrefix(target.tag, versionPrefix) {
		p.makeLastVersion(target)
	}
	roll := func() {
		p.awaitPhase(p.promote(req), "succeeded")
		p.settle(target)
	}
	if target == build {
		roll()
	} else {
		req.As = target.tag
		p.asNewest(target, roll)
	}
	return id
}

// makeLastVersion notes that a version becomes live. The one before it stays for a rollback, and the others may go.
func (p pipeline) makeLastVersion(version *ref) {
	place := p.nextPlace()
	p.mu.Lock()
	defer p.mu.Unlock()
	previous := 0
	for _, f := range p.refs {
		if f.repo == p.repo && f != version {
			previous = max(previous, f.promoted)
		}
	}
	for _, f := range p.refs {
		if f.repo == p.repo && f.promoted > 0 {
			f.live = f.promoted == previous
		}
	}
	version.live, version.promoted = true, place
}

// promoteAndRollBack moves a channel to a new build and back. The channel then has no certain place in the order.
func (p pipeline) promoteAndRollBack(channel *ref) {
	before := p.current(channel)
	id := p.promoteAs(p.build(), channel)
	p.locked(func() { channel.version = 0 })
	p.expect(channel, before, p.groups...)
	p.steer(id, "rollback", "rolling-back", "rolled-back")
	p.awaitPhase(id, "rolled-back")
	p.settle(channel)
}
