package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// In each scenario here, two features meet on one image.

// startChain starts a secured headquarters, a province and a city.
func startChain(s *sim, repo string) (province, city *group, p pipeline) {
	s.certificates = 24 * time.Hour
	province = s.addGroup(s.addGroup(nil, "hq", groupSpec{registries: 1}), "province", groupSpec{registries: 1})
	city = s.addGroup(province, "city", groupSpec{registries: 1})
	s.start()
	return province, city, newPipeline(s, repo)
}

// TestRestoreKeepsLiveAndPinnedImages: after the backup, a live image loses its version to a purge, and a promoted image is
// pinned.
func TestRestoreKeepsLiveAndPinnedImages(t *testing.T) {
	scenario(t, func(s *sim) {
		_, _, p := startChain(s, stagedProject+"web")
		saved := s.backUp()
		pinned, live := p.build(), p.build()
		p.promoteAs(pinned, "stable")
		s.pin(pinned)
		p.promoteAs(live, "live")
		s.purge(live.firstTag, live)
		s.converge()

		defer s.disturb(s.hq())()
		s.destroyHeadquarters()
		s.restore(saved)
		s.converge()
	})
}

// TestOtherEpochIsNotSynced: the groups of an unsigned tree do not follow a restored headquarters by themselves. Their
// revisions belong to another history, and they lack its new push.
func TestOtherEpochIsNotSynced(t *testing.T) {
	scenario(t, func(s *sim) {
		hq := s.addGroup(nil, "hq", groupSpec{registries: 1, embedded: true}) // with another registry, it would publish nothing
		province := s.addGroup(hq, "province", groupSpec{registries: 1})
		city := s.addGroup(province, "city", groupSpec{registries: 1})
		s.start()
		p, saved := newPipeline(s, "app/web"), s.backUp()
		p.deliverBuilds(3)
		s.converge()

		defer s.disturb(s.hq())()
		s.destroyHeadquarters()
		s.restore(saved)
		p.build()
		for range 60 {
			for _, g := range []*group{province, city} {
				if s.reportedSynced(g.sites...) == nil {
					s.fail("explained: %s is synced without the last push", g.path)
				}
			}
			s.sleep(time.Second)
		}
	})
}

// TestUndoAfterTheOtherTagHasMoved: an image loses one tag while another one shows it. That one moves after a sweep.
func TestUndoAfterTheOtherTagHasMoved(t *testing.T) {
	scenario(t, func(s *sim) {
		_, _, p := startChain(s, "app/web")
		img, latest := p.build(), s.ref("app/web:latest")
		s.push(p.r, latest, img)
		s.converge()
		deleted := s.unpublish(img.firstTag)
		s.sleep(2 * time.Minute)
		s.push(p.r, latest, s.newImage(p.r, latest, 1<<10))
		s.converge()
		for _, site := range s.sites {
			site.collect(0)
		}
		s.undo(img.firstTag, deleted)
		s.converge()
	})
}

// TestRestoreBringsNoPurgedImageBack: one province has missed a purge, and returns a record with that image.
func TestRestoreBringsNoPurgedImageBack(t *testing.T) {
	scenario(t, func(s *sim) {
		s.certificates = 24 * time.Hour
		hq := s.addGroup(nil, "hq", groupSpec{registries: 1})
		north, south := s.addGroup(hq, "north", groupSpec{registries: 1}), s.addGroup(hq, "south", groupSpec{registries: 1})
		s.start()
		p, saved := newPipeline(s, "app/web"), s.backUp()
		leaked := p.build()
		s.converge()
		defer s.disturb(hq)()
		south.uplink.Cut()
		s.unpublish(leaked.firstTag)
		s.purge(s.ref(leaked.pinName()), leaked)
		s.convergeAt(north.sites)

		s.destroyHeadquarters()
		south.uplink.Heal()
		s.restore(saved)
		s.converge()
	})
}

// TestUnpinAtAMemberThatIsBehind: a member whose disk is full has missed a pin. It must not take the digest for the tag.
func TestUnpinAtAMemberThatIsBehind(t *testing.T) {
	scenario(t, func(s *sim) {
		hq := s.addGroup(nil, "hq", groupSpec{registries: 3})
		s.start()
		img := newPipeline(s, "app/web").build()
		s.converge()
		defer s.disturb(hq)()
		behind := hq.sites[(slices.Index(hq.sites, s.root(hq))+1)%3]
		free := behind.host.FillDisk(needsSpace["the raft log"].MatchString)
		behind.broken.Store(true)
		s.pin(img)
		behind.broken.Store(false)

		pin := s.ref(img.pinName())
		time.AfterFunc(time.Second, free)
		s.carryOut(s.expect(pin, "", hq), "unpin", func() bool { return false },
			send(behind.alone(), (*process).Unpublish, &adminv1.UnpublishRequest{Ref: pin.argument()}))
		s.converge()
	})
}

// TestRollbackAtAFrozenCityWithKeep: a later build pushes the rolled-back tag out of subscribe.keep, before the city hears of
// that build. The city still serves the release.
func TestRollbackAtAFrozenCityWithKeep(t *testing.T) {
	scenario(t, func(s *sim) {
		city, p := startWithKeep(s, groupSpec{registries: 1, keep: 1, delay: 500 * time.Millisecond}, stagedProject+"web")
		bad := p.build()
		release := p.promoteAs(bad, bad.firstTag.tag)
		thaw := s.freeze(city, time.Minute, false)
		release.rollBack()
		s.sleep(10 * time.Second)
		p.deliverBuilds(1)
		thaw()
		s.until("the city has gone back", func() error {
			state := release.stored()
			isBehind := func(g *catalogv1.RolloutGroup) bool { return catalog.LeftBehind(state, g) }
			return unless(!slices.ContainsFunc(state.GetGroups(), isBehind), "the groups are %v", state.GetGroups())
		})
	})
}

// TestWipeWhileADeletionIsFrozen: a verification finds the wipe before a sweep does. The pin returns until the thaw, and its
// deletion does not count as delivered.
func TestWipeWhileADeletionIsFrozen(t *testing.T) {
	scenario(t, func(s *sim) {
		_, city, p := startChain(s, "app/web")
		img, at := p.build(), city.sites[0]
		pin := s.ref(img.pinName())
		s.pin(img)
		s.converge()
		s.sleep(time.Minute) // a sweep writes the marker
		s.freeze(city, time.Hour, false)
		s.unpublish(pin)
		s.sleep(time.Second)
		at.lose("", true, 0)
		s.command(city, "verify", send(city, all((*process).Verify), &adminv1.VerifyRequest{Repair: true}))
		s.until("the pin is back", func() error { return unless(at.shows(pin) != "", "it is not") })
		for range 30 {
			s.sleep(time.Second)
			s.deliveredExceptAt(pin, at)
		}
	})
}

// TestWipeWhileARollbackIsFrozen: the rollback of a new tag leaves a record without referrers. The frozen tag still returns
// with its signature.
func TestWipeWhileARollbackIsFrozen(t *testing.T) {
	scenario(t, func(s *sim) {
		_, city, p := startChain(s, "app/web")
		r, version, at := rand.New(rand.NewPCG(1, 1)), s.ref("app/web:1.0"), city.sites[0]
		img := s.register(s.drawImage(r, version, 1<<10).sign())
		s.publish(r, version, img)
		release := p.promoteAs(img, "live")
		s.converge()
		s.sleep(time.Minute) // a sweep writes the marker
		s.unpublish(version)
		s.converge()
		s.freeze(city, time.Hour, false)
		release.rollBack()
		s.sleep(time.Second)
		at.lose("", true, 0)
		s.until("the tag is back", func() error { return unless(at.shows(s.ref("app/web:live")) != "", "it is not") })
		s.must(at.lacks(img))
	})
}

// TestThawBeforeTheFreezeIsBack: a frozen city loses its data, and is thawed while its link is down.
func TestThawBeforeTheFreezeIsBack(t *testing.T) {
	scenario(t, func(s *sim) {
		_, city, p := startChain(s, "app/web")
		thaw := s.freeze(city, 5*time.Second, true)
		city.uplink.Cut()
		time.AfterFunc(20*time.Second, city.uplink.Heal)
		city.sites[0].lose(wholeDataDir, false, 0)
		thaw()
		p.build()
		s.converge()
	})
}

// TestRestoreAfterARolloutHasEndedHalfway: a fix supersedes a release at its canary, and is rolled back. The canary keeps the
// release through a restore, and no other group gets it until a person decides.
func TestRestoreAfterARolloutHasEndedHalfway(t *testing.T) {
	scenario(t, func(s *sim) {
		_, city, p := startChain(s, "app/web")
		p.promoteAs(p.build(), "live")
		saved := s.backUp()
		var last *rollout
		for range 2 {
			img := p.build()
			last = s.newRollout(p.r, city).add(img, img.firstTag, "live")
			last.promote(&adminv1.StartRolloutRequest{Plan: fmt.Appendf(nil, plan, 1, "", city.path), Supersede: true})
			s.sleep(5 * time.Second)
		}
		last.rollBack()
		s.converge()

		defer s.disturb(s.hq())()
		s.destroyHeadquarters()
		s.restore(saved)
		s.sleep(30 * time.Second)
		s.awaitFollowers()
		s.convergeAt(s.sites[1:])
		s.cleanUp(p.r)
	})
}

// TestPublishBeforeAWave: a promotion to a tag begins before its pipeline has confirmed the last push.
func TestPublishBeforeAWave(t *testing.T) {
	scenario(t, func(s *sim) {
		hq := s.addGroup(nil, "hq", groupSpec{registries: 1})
		province := s.addGroup(hq, "province", groupSpec{registries: 1})
		s.start()
		p, f := newPipeline(s, "app/web"), s.ref("app/web:live")
		s.push(p.r, f, s.newImage(p.r, f, 1<<10))
		next := p.build()
		provinceFirst := strings.Replace(fmt.Sprintf(plan, 1, "", province.path), "[hq, ", "[", 1)
		s.newRollout(p.r, province).add(next, next.firstTag, f.tag).promote(&adminv1.StartRolloutRequest{Plan: []byte(provinceFirst)})
		s.sleep(5 * time.Second)
		progress, err := ask(hq, all((*process).Publish), &adminv1.PublishRequest{Ref: f.name})
		s.must(err)
		done := progress[len(progress)-1]
		s.must(unless(done.GetCopies() == 1, "durable: publish does not count the registry: %v", done))
	})
}

// TestRestoreWhileKeptTagsChange: a city is away while newer builds replace its own, and the backup has none of them. One of
// its tags was still on its way.
func TestRestoreWhileKeptTagsChange(t *testing.T) {
	scenario(t, func(s *sim) {
		s.certificates = 24 * time.Hour
		province := s.addGroup(s.addGroup(nil, "hq", groupSpec{registries: 1}), "province", groupSpec{registries: 1})
		city := s.addGroup(province, "city", groupSpec{registries: 1, keep: 1})
		city.trims = true
		s.start()
		p, saved := newPipeline(s, "app/web"), s.backUp()
		p.build()
		s.converge()
		defer s.disturb(city)()
		city.sites[0].registry.Stop()
		p.build()
		city.uplink.Cut()
		p.build()

		defer s.disturb(s.hq())()
		s.destroyHeadquarters()
		s.restore(saved)
		s.sleep(30 * time.Second)
		city.uplink.Heal()
		s.awaitFollowers()
		city.sites[0].registry.Start()
		s.converge()
	})
}

// TestRefillKeepsToTheBudget: headquarters loses its registry while the link to the only other copy is shut.
func TestRefillKeepsToTheBudget(t *testing.T) {
	scenario(t, func(s *sim) {
		hq := s.addGroup(nil, "hq", groupSpec{registries: 1})
		province := s.addGroup(hq, "province", groupSpec{registries: 1})
		s.start()
		img, t := newPipeline(s, "app/web").build(), hq.sites[0]
		s.converge()
		lift := s.limitLink(province, 0)
		s.sleep(time.Minute)
		defer s.disturb(hq)()
		s.must(unless(t.wipe(), "the registry is not wiped"))
		t.registry.Start()
		if s.sleep(2 * time.Minute); t.shows(img.firstTag) != "" {
			s.fail("%s has returned over a link that is shut", img)
		}
		lift()
		s.converge()
	})
}

// TestThawBetweenFreezeAndCatalog: a city that has lost its data has its freeze back, and then loses its link again.
func TestThawBetweenFreezeAndCatalog(t *testing.T) {
	scenario(t, func(s *sim) {
		_, city, p := startChain(s, "app/web")
		for range 5 {
			p.build()
		}
		thaw, t := s.freeze(city, 5*time.Second, true), city.sites[0]
		defer s.disturb(city)()
		city.uplink.Cut()
		t.lose(wholeDataDir, false, 0)
		city.uplink.Shape(64*world.Kbit, 100*time.Millisecond)
		city.uplink.Heal()
		for t.catalog().Freeze() == nil {
			s.sleep(time.Millisecond)
		}
		city.uplink.Cut()
		s.must(unless(t.catalog().Position().GetEpoch() == "", "the city has its catalog already"))
		time.AfterFunc(20*time.Second, city.uplink.Heal)
		thaw()
		p.build()
		s.converge()
	})
}
