package sim

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// Where headquarters has several registries, a load balancer checks their agents during the schedule. Clients then use the
// masters that it offers, and masters fail in part.

const balancerCheck = 2 * time.Second

var masterFaults = []kind{
	{"fill the disk of a master", 30, fillMaster, needsNothing},
	{"stop the jobservice of a master", 25, stopJobs, needsNothing},
	{"damage a file of a master", 15, damageFile, needsHeadquarters},
}

// masters returns none unless there are several.
func (s *sim) masters() []*site {
	if s.hq().registries < 2 || s.hq().shared {
		return nil
	}
	return withRegistry(s.hq().sites)
}

func (s *sim) startBalancer() (stop func()) {
	stopped := make(chan struct{})
	balancer := &sim{runState: s.runState, interrupted: stopped}
	for _, t := range s.masters() {
		s.background.Go(func() {
			defer s.locked(func() { t.offered = false })
			for ; ; balancer.sleep(balancerCheck) {
				answer, _ := t.get(t.running(), "/readyz?for=balancer")
				s.locked(func() { t.offered = answer == "OK\n" })
			}
		})
	}
	return func() { close(stopped) }
}

// getsClients reports whether the load balancer would send a client to the site. s.mu is held.
func (t *site) getsClients() bool {
	return t.offered || !slices.ContainsFunc(t.group.sites, func(other *site) bool { return other.offered })
}

func fillMaster(s *sim, r *rand.Rand) action {
	t, lasts := pick(r, s.masters()...), between(r, time.Second, 90*time.Second)
	what := fmt.Sprintf("the disk of the registry of %s is full for %s", t.name, lasts)
	return action{what: what, locks: []string{t.registryLock()}, do: func() {
		began := time.Now()
		defer s.disturb(t.group)()
		defer t.registry.FillDisk()()
		s.sleep(lasts)
		s.mu.Lock()
		defer s.mu.Unlock()
		isOnlyFault := t.group.faults == 1 && t.group.calmFrom.Before(began)
		if !t.getsClients() {
			s.reach(fullMasterWithdrawn)
		} else if isOnlyFault && lasts > noticeTime {
			s.violated("keeps serving: %s still gets clients, although it can store nothing", t.name)
		}
	}}
}

// onExternal makes an action wait in vain at an embedded registry.
func onExternal(t *site, a action) action {
	a.ready = func() bool { return t.fake != nil }
	return a
}

func stopJobs(s *sim, r *rand.Rand) action {
	t, start := pick(r, s.masters()...), func() {}
	return onExternal(t, s.fault(r, t.group, t.name+" jobs", "the registry of "+t.name+" sends no webhooks",
		func() { start = t.fake.StopJobs() }, func() { start() }))
}

// damageFile lets a master keep a damaged file in place of a new layer. It must not show the image before a person has
// repaired that by the manual.
func damageFile(s *sim, r *rand.Rand) action {
	masters := s.masters()
	r.Shuffle(len(masters), func(i, j int) { masters[i], masters[j] = masters[j], masters[i] })
	t, origin, layer := masters[0], masters[1], registrytest.Bytes(r.Uint64(), 2<<10)
	digest, left := registry.DigestOf(layer), pick(r, 0, 1<<10)
	what := fmt.Sprintf("%s has only %d bytes of a new layer", t.name, left)
	return onExternal(t, action{what: what, locks: []string{t.registryLock(), origin.registryLock(), shared("hq data")}, do: func() {
		defer s.disturb(t.group)()
		f := s.nextVersion("app/damaged")
		img := &image{repo: f.repo, blobs: map[string][]byte{}}
		img.top = img.add(registrytest.NewImage(r.Uint64(), layer))
		t.fake.DamageFile(digest, layer[:left])
		s.locked(func() { origin.clients++ })
		o := s.expect(f, s.register(img).top.Digest, s.groups...)
		s.pushTo(origin, f, img)
		origin.awaitPush(o, img)
		s.closeOrders(o)
		s.locked(func() { origin.clients-- })
		if s.sleep(outage(r)); t.shows(f) != "" {
			s.fail("complete: %s shows %s, although its layer is damaged", t.name, f)
		}
		t.fake.RemoveFile(digest)
		s.until(t.name+" is repaired", func() error {
			_, err := ask(t.alone(), all((*process).Verify), &adminv1.VerifyRequest{Site: t.name, Repair: true})
			return unless(t.shows(f) != "", "it lacks %s: %v", f, err)
		})
	}})
}

// checkEarlierImages waits until all masters have the earlier images that a record names, unless somebody has removed them.
func (s *sim) checkEarlierImages() {
	s.until("the masters have the same digests", func() (err error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, f := range s.allRefs() {
			if slices.Contains(f.values[s.hq()][1:], "") || f.deletedByRetention {
				continue
			}
			for _, digest := range f.record.GetHistory() {
				img := s.images[digest]
				hasRemoved := func(t *site) bool { return !t.destroyed[img].IsZero() }
				if !slices.Contains(f.values[s.hq()], digest) || img.hadPurge() || slices.ContainsFunc(s.masters(), hasRemoved) {
					continue
				}
				for _, t := range s.masters() {
					err = errors.Join(err, t.lacks(img))
				}
			}
		}
		return err
	})
}

// TestFullMasterDuringARollout: a full master is refused a small image that it has skipped, and then the larger one of the same
// tag. The image of a rollout waits behind them. checkPace fails if they keep waking each other.
func TestFullMasterDuringARollout(t *testing.T) {
	scenario(t, func(s *sim) {
		hq := s.addGroup(nil, "hq", groupSpec{registries: 3, embedded: true})
		s.start()
		p, latest, full := newPipeline(s, stagedProject+"web"), s.ref("app/web:latest"), hq.sites[1]
		push := func(f *ref, size int) *image {
			img := s.newImage(p.r, f, size)
			s.push(p.r, f, img)
			s.sleep(2 * time.Second)
			return img
		}
		push(latest, 1<<10)
		s.converge()

		calm := s.disturb(hq)
		s.locked(func() { full.closed++ })
		free := full.registry.FillDisk()
		push(latest, 1<<10)
		push(latest, 200<<10)
		release := push(s.nextVersion(p.repo), 600<<10)
		x := s.newRollout(p.r, nil).add(release, release.firstTag, release.firstTag.tag)
		x.promote(&adminv1.StartRolloutRequest{})
		s.sleep(20 * time.Second)

		free()
		s.locked(func() { full.closed-- })
		calm()
		x.follow(0)
		s.converge()
	})
}
