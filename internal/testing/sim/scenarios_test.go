package sim

import (
	"encoding/hex"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// scenario runs a fixed script with the checks of the simulation.
func scenario(t *testing.T, f func(*sim)) {
	t.Parallel()
	simulate(t, 1, "go test ./internal/testing/sim -artifacts -run "+t.Name()+unseeded, f)
}

// TestHundredGroups_Long runs headquarters, 9 provinces and 90 cities.
func TestHundredGroups_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	scenario(t, func(s *sim) {
		hq := s.addGroup(nil, "hq", groupSpec{registries: 2, witness: true})
		for p := range 9 {
			spec := groupSpec{registries: 1, rate: 10 * world.Mbit, delay: 20 * time.Millisecond}
			if p < 2 {
				spec.registries = 3
			}
			province := s.addGroup(hq, fmt.Sprint("p", p), spec)
			for c := range 10 {
				s.addGroup(province, fmt.Sprintf("p%dc%d", p, c),
					groupSpec{registries: 1, rate: 2 * world.Mbit, delay: 10 * time.Millisecond})
			}
		}
		s.start()
		r, web := rand.New(rand.NewPCG(1, 1)), s.ref("app/web:latest")
		cutOff, crashed := hq.children[0].uplink, hq.children[1]

		cutOff.Silence()
		s.publish(r, web, s.newImage(r, web, 400<<10))
		s.until("the image is on its way to the second province", func() error {
			return unless(crashed.uplink.Forward.Bytes() > 300<<10, "it is not")
		})
		root := s.root(crashed)
		s.disturb(crashed)()
		root.crash(true)
		s.sleep(time.Minute) // longer than a link may be silent
		if hq.children[0].children[0].sites[0].shows(web) != "" || crashed.children[0].sites[0].shows(web) == "" {
			s.fail("the image must be below the crashed root, and not behind the partition")
		}
		s.publish(r, web, s.newImage(r, web, 10<<10))
		cutOff.Heal()
		root.boot()
		s.converge()
	})
}

// TestSignatureReturnsBeforeTheTag: a registry has lost an image that the agent remembers. It refuses the tag and names
// the missing layers, but not the signature.
func TestSignatureReturnsBeforeTheTag(t *testing.T) {
	scenario(t, func(s *sim) {
		city := s.addGroup(s.addGroup(nil, "hq", groupSpec{registries: 1}), "city", groupSpec{registries: 1}).sites[0]
		s.start()
		r, first, second := rand.New(rand.NewPCG(1, 1)), s.ref("app/web:v1"), s.ref("app/web:v2")
		img := &image{repo: first.repo, blobs: map[string][]byte{}}
		img.top = img.add(registrytest.NewImage(1, []byte("layer")))
		img.sign()
		s.publish(r, first, s.register(img))
		s.converge()

		city.wipe()
		city.registry.Start()
		s.publish(r, second, img)
		s.converge()
	})
}

// rivals are two pushes of a new tag at the two registries of headquarters.
type rivals struct {
	*sim
	tag           *ref
	a, b          *site
	first, second *image
}

// missFirstRival starts headquarters, and pushes the first image to a while its agent is down.
func missFirstRival(s *sim) rivals {
	at := withRegistry(s.addGroup(nil, "hq", groupSpec{registries: 2, witness: true}).sites)
	s.start()
	r, f := rand.New(rand.NewPCG(1, 1)), s.ref("app/web:v1")
	x := rivals{s, f, at[0], at[1], s.newImage(r, f, 1<<10), s.newImage(r, f, 1<<10)}
	s.expectRivals(f, x.first, x.second)
	x.a.crash(false)
	x.a.push(f, x.first)
	s.sleep(time.Minute)
	return x
}

func (x rivals) published(img *image) {
	x.until("the catalog has "+short(img.top.Digest), func() error { return x.inCatalog(x.tag, img.top.Digest) })
}

// listed checks that the push to a site is listed as a conflict and held. A person then keeps the later push.
func (x rivals) listed(at *site, loser *image) {
	x.until("the conflict is listed, and the loser is held", func() error {
		losers := x.losers(x.tag)
		held := false
		for ref, digest := range at.registry.Tags() {
			held = held || digest == loser.top.Digest && strings.HasPrefix(ref, "fanout/held:")
		}
		return errors.Join(unless(held, "it is not held"),
			unless(slices.Equal(losers, []string{loser.top.Digest}), "%v are listed", losers))
	})
	_, err := ask(x.hq(), (*process).SettleConflict,
		&adminv1.SettleConflictRequest{Ref: x.tag.name, Keep: x.second.top.Digest})
	x.must(err)
	x.until("all registries have the later push", x.equal)
}

// TestMissedPushIsFoundAfterItsRival: the earlier push does not replace the later one, which is published.
func TestMissedPushIsFoundAfterItsRival(t *testing.T) {
	scenario(t, func(s *sim) {
		x := missFirstRival(s)
		x.b.push(x.tag, x.second)
		x.published(x.second)
		x.a.boot()
		x.listed(x.a, x.first)
	})
}

// TestMissedPushIsFoundBeforeItsRival: the earlier push is published first. It does not count as later because
// it was found later.
func TestMissedPushIsFoundBeforeItsRival(t *testing.T) {
	scenario(t, func(s *sim) {
		x := missFirstRival(s)
		witness := s.hq().sites[2]
		witness.crash(false) // without a majority, b can't publish
		s.sleep(time.Minute)
		x.b.push(x.tag, x.second)
		s.sleep(time.Minute)
		x.b.registry.Stop()
		s.sleep(time.Minute)
		witness.boot()
		x.a.boot()
		x.published(x.first)
		x.b.registry.Start()
		x.listed(x.b, x.second)
	})
}

// TestLargeUpdateThroughSmallSpool: before it considers a delta, a site requests the start of the layer to measure its
// link. That request must end although its other streams wait for room in the window.
func TestLargeUpdateThroughSmallSpool(t *testing.T) {
	scenario(t, func(s *sim) {
		hq := s.addGroup(nil, "hq", groupSpec{registries: 1})
		s.addGroup(hq, "city", groupSpec{registries: 1, spool: 1 << 20, rate: 4 * world.Mbit, delay: 20 * time.Millisecond})
		s.start()
		r, web := rand.New(rand.NewPCG(1, 1)), s.ref("app/web:latest")
		for _, size := range []int{40 << 10, 3 << 20} { // the first is too small to show the rate
			img := &image{repo: web.repo, blobs: map[string][]byte{}}
			img.top = img.add(registrytest.NewImage(r.Uint64(), registrytest.Bytes(r.Uint64(), size)))
			s.publish(r, web, s.register(img))
			s.converge()
		}
	})
}

// TestTagThatComesBackIsNotDeliveredYet: a deletion lets an older tag into subscribe.keep of a city that is cut off.
// The city has not reported that it lacks the tag. What it has kept all along stays delivered.
func TestTagThatComesBackIsNotDeliveredYet(t *testing.T) {
	scenario(t, func(s *sim) {
		city := s.addGroup(s.addGroup(nil, "hq", groupSpec{registries: 1}), "city", groupSpec{registries: 1, keep: 2})
		city.trims = true
		s.start()
		r, tags := rand.New(rand.NewPCG(1, 1)), []*ref{s.ref("app/web:1"), s.ref("app/web:2"), s.ref("app/web:3")}
		for _, f := range tags {
			s.publish(r, f, s.newImage(r, f, 1<<10))
			s.sleep(2 * time.Second)
		}
		s.converge()
		city.uplink.Cut()
		s.unpublish(tags[1])
		for f, want := range map[*ref]string{tags[0]: "unknown", tags[2]: "delivered"} {
			where, err := ask(s.hq(), all((*process).Where), &adminv1.WhereRequest{Ref: f.name, Reported: true})
			s.must(err)
			if got := where[0].GetSites()[1]; got.GetState() != want {
				s.fail("explained: %s must be %s: %v", f, want, got)
			}
		}
	})
}

// TestOldTagGoesAfterTheParentLostItsData: the parent returns without a repository that only its city subscribes to. The
// city loses those records for a moment, and needs that of its old tag again to remove the tag.
func TestOldTagGoesAfterTheParentLostItsData(t *testing.T) {
	scenario(t, func(s *sim) {
		hq := s.addGroup(nil, "hq", groupSpec{registries: 1})
		province := s.addGroup(hq, "province", groupSpec{registries: 1})
		city := s.addGroup(province, "city", groupSpec{registries: 1, secrets: true, keep: 1})
		city.trims = true
		s.start()
		r, old, next := rand.New(rand.NewPCG(1, 1)), s.ref("secret/keys:1"), s.ref("secret/keys:2")
		s.publish(r, old, s.newImage(r, old, 1<<10))
		s.converge()
		city.uplink.Cut()
		province.sites[0].lose(wholeDataDir, false, 2*time.Second)
		s.publish(r, next, s.newImage(r, next, 1<<10))
		s.sleep(10 * time.Second)
		city.uplink.Heal()
		s.converge()
	})
}

// TestProvinceBehindItsCity: a city has followed its fallback parent, and returns to a province that is still cut off. The
// city reports nothing pending, but that is about newer records than those of the province.
func TestProvinceBehindItsCity(t *testing.T) {
	scenario(t, func(s *sim) {
		province := s.addGroup(s.addGroup(nil, "hq", groupSpec{registries: 1}), "province", groupSpec{registries: 1})
		city := s.addGroup(province, "city", groupSpec{registries: 1, fallback: true}).sites[0]
		s.start()
		r, f := rand.New(rand.NewPCG(1, 1)), s.ref("app/web:1")
		s.publish(r, f, s.newImage(r, f, 1<<10))
		s.converge()
		province.sites[0].crash(false)
		s.unpublish(f)
		s.until("the city has deleted the tag", func() error { return unless(city.shows(f) == "", "it has not") })
		province.uplink.Cut()
		province.sites[0].boot()
		s.sleep(time.Minute)
		where, err := ask(province, all((*process).Where), &adminv1.WhereRequest{Ref: f.name, Reported: true})
		s.must(err)
		if got := where[0].GetSites()[1]; got.GetState() != "unknown" {
			s.fail("explained: the province can't know this: %v", got)
		}
	})
}

// TestLowerKeepThatHeadquartersCannotStore: a city removes a tag while the raft log of headquarters hangs.
func TestLowerKeepThatHeadquartersCannotStore(t *testing.T) {
	scenario(t, func(s *sim) {
		province := s.addGroup(s.addGroup(nil, "hq", groupSpec{registries: 1}), "province", groupSpec{registries: 1})
		city := s.addGroup(province, "city", groupSpec{registries: 1, keep: 2})
		city.trims = true
		s.start()
		r, older := rand.New(rand.NewPCG(1, 1)), s.ref("app/web:1")
		for _, f := range []*ref{older, s.ref("app/web:2")} {
			s.publish(r, f, s.newImage(r, f, 1<<10))
			s.sleep(2 * time.Second)
		}
		s.converge()
		defer s.hq().sites[0].hangDisk()()
		s.locked(func() { city.keep = 1 })
		city.sites[0].stop()
		city.sites[0].boot()
		s.sleep(10 * time.Second)
		where, _ := ask(s.hq(), all((*process).Where), &adminv1.WhereRequest{Ref: older.name, Reported: true})
		if city.sites[0].shows(older) != "" || len(where) == 0 || where[0].GetSites()[2].GetState() != "unknown" {
			s.fail("explained: the city has %q, and headquarters says %v", city.sites[0].shows(older), where)
		}
	})
}

// TestLowerKeepSparesTheLiveTag: a city gets a subscribe.keep that has room only for a build after the live release.
func TestLowerKeepSparesTheLiveTag(t *testing.T) {
	scenario(t, func(s *sim) {
		city, p := startWithKeep(s, groupSpec{registries: 1, keep: 3}, "app/web")
		p.promoteAs(p.build(), "live")
		p.deliverBuilds(2)
		s.locked(func() { city.keep = 1 })
		city.sites[0].stop()
		city.sites[0].boot()
		s.until("the city has removed one build, without an approval", s.equal)
		s.converge()
	})
}

// TestSubscriptionBeyondItsGrant: a group subscribes to everything, and is granted less. It does not wait for the rest.
func TestSubscriptionBeyondItsGrant(t *testing.T) {
	scenario(t, func(s *sim) {
		s.certificates = time.Hour
		s.addGroup(s.addGroup(nil, "hq", groupSpec{registries: 1}), "city", groupSpec{registries: 1, secrets: true})
		s.start()
		r, f := rand.New(rand.NewPCG(1, 1)), s.ref("app/web:1")
		s.publish(r, f, s.newImage(r, f, 1<<10))
		s.sleep(10 * time.Second)
		s.converge()
	})
}

// TestCrashAsAHeldTagMoves: an agent puts a tag at the end of a freeze, and dies before it can store that. The hold must
// still end.
func TestCrashAsAHeldTagMoves(t *testing.T) {
	scenario(t, func(s *sim) {
		s.holds = time.Minute
		city := s.addGroup(s.addGroup(nil, "hq", groupSpec{registries: 1}), "city", groupSpec{registries: 1}).sites[0]
		s.start()
		r, f, moved := rand.New(rand.NewPCG(1, 1)), s.ref("app/web:1"), make(chan struct{})
		city.fake.OnMove(func(name, _ string) {
			if name == f.name {
				close(moved)
			}
		})
		until := timestamppb.New(time.Now().Add(10 * time.Second))
		_, err := ask(city.group, (*process).SetFreeze, &adminv1.SetFreezeRequest{Reason: "test", Until: until})
		s.must(err)
		s.publish(r, f, s.newImage(r, f, 1<<10))
		<-moved
		city.crash(false)
		city.fake.OnMove(city.checkMove)
		s.must(unless(s.holdsEnded() != nil, "the image was not held"))
		city.boot()
		s.until("the hold has ended", s.holdsEnded)
	})
}

// TestExpiredTagAfterALossOfData: the only site with an expired tag loses its agent's data. The record must stay, or the
// tag could no longer be restored or unpublished.
func TestExpiredTagAfterALossOfData(t *testing.T) {
	scenario(t, func(s *sim) {
		s.holds, s.expires = time.Minute, true
		hq := s.addGroup(nil, "hq", groupSpec{registries: 1})
		city := s.addGroup(hq, "city", groupSpec{registries: 1, delay: 100 * time.Millisecond}).sites[0]
		s.start()
		r, f := rand.New(rand.NewPCG(1, 1)), s.ref("app/old:1")
		s.publish(r, f, s.newImage(r, f, 1<<10))
		s.converge()
		s.expire(r, f)
		s.sleep(time.Minute*3/2 - time.Since(s.began)%time.Minute) // between two questions of headquarters
		city.lose(wholeDataDir, false, 0)
		s.sleep(time.Minute)
		s.must(unless(s.is(func() bool { return catalog.Expired(f.record) }), "the record has left the catalog"))
		s.unpublish(f)
		s.converge()
	})
}

// TestDemandGrowsWhileAMemberIsAway: the last report of that member says nothing about the new repositories.
func TestDemandGrowsWhileAMemberIsAway(t *testing.T) {
	scenario(t, func(s *sim) {
		hq := s.addGroup(nil, "hq", groupSpec{registries: 1})
		province := s.addGroup(hq, "north", groupSpec{registries: 3})
		city := s.addGroup(province, "city", groupSpec{registries: 1})
		s.start()
		r, f, away := rand.New(rand.NewPCG(1, 1)), s.ref("secret/keys:1"), s.root(province)
		s.publish(r, f, s.newImage(r, f, 1<<10))
		s.converge()
		away.crash(false)
		s.locked(func() { city.secrets = true })
		city.sites[0].stop()
		city.sites[0].boot()
		s.awaitDemand(f, city.sites)
		s.sleep(5 * time.Second)
		s.deliveredExceptAt(f, away)
	})
}

// TestHoldEndsAfterALossOfData: the new agent's first sweep comes before its catalog, so a later one must find the hold.
func TestHoldEndsAfterALossOfData(t *testing.T) {
	scenario(t, func(s *sim) {
		s.holds = time.Minute
		hq := s.addGroup(nil, "hq", groupSpec{registries: 1})
		city := s.addGroup(hq, "city", groupSpec{registries: 1, delay: 100 * time.Millisecond}).sites[0]
		s.start()
		r, f := rand.New(rand.NewPCG(1, 1)), s.ref("app/web:1")
		img := s.newImage(r, f, 1<<10)
		s.publish(r, f, img)
		s.converge()
		s.unpublish(f)
		s.converge()
		s.must(unless(city.registry.has(registry.HeldRepository, img.top.Digest), "the image was not held"))
		city.lose(wholeDataDir, false, time.Minute)
		s.until("the hold has ended", s.holdsEnded)
	})
}

// TestKeepGrowsWhileAMemberIsAway: the last report of that member says nothing about the tags that it did not keep.
func TestKeepGrowsWhileAMemberIsAway(t *testing.T) {
	scenario(t, func(s *sim) {
		hq := s.addGroup(nil, "hq", groupSpec{registries: 1})
		city := s.addGroup(hq, "city", groupSpec{registries: 3, keep: 1})
		city.trims = true
		s.start()
		r, old, away := rand.New(rand.NewPCG(1, 1)), s.ref("app/web:1"), city.sites[0]
		for _, f := range []*ref{old, s.ref("app/web:2")} {
			s.publish(r, f, s.newImage(r, f, 1<<10))
			s.converge()
		}
		away.stop()
		s.locked(func() { city.keep = 0 })
		for _, member := range city.sites[1:] {
			member.stop()
			member.boot()
		}
		s.convergeAt(city.sites[1:])
		s.sleep(5 * time.Second)
		s.deliveredExceptAt(old, away)
		away.boot()
		s.converge()
		s.deliveredExceptAt(old, nil)
	})
}

// deliveredExceptAt fails unless headquarters reports a ref as delivered at all sites but one, which may be nil.
func (s *sim) deliveredExceptAt(f *ref, away *site) {
	where, err := ask(s.hq(), all((*process).Where), &adminv1.WhereRequest{Ref: f.name})
	s.must(err)
	for _, claim := range where[0].GetSites() {
		s.must(unless((claim.GetState() == "delivered") != (s.site(claim.GetSite()) == away), "explained: %v", claim))
	}
}

// TestBusyTagDuringALossOfData: an agent of headquarters returns without its data, and its registry shows an image that
// the record no longer lists. That is a conflict, and must not move the tag back.
func TestBusyTagDuringALossOfData(t *testing.T) {
	scenario(t, func(s *sim) {
		hq := s.addGroup(nil, "hq", groupSpec{registries: 3})
		s.start()
		r, f, away := rand.New(rand.NewPCG(1, 1)), s.ref("app/web:latest"), hq.sites[2]
		s.publish(r, f, s.newImage(r, f, 1<<10))
		s.converge()
		old := away.shows(f)
		var lost sync.WaitGroup
		defer lost.Wait()
		lost.Go(func() { away.lose(wholeDataDir, false, time.Minute) })
		s.sleep(5 * time.Second)
		for range rememberedImages + 1 {
			s.pushOrPublish(r, f, s.newImage(r, f, 1<<10))
		}
		s.until("the old image is listed as a conflict", func() error {
			losers := s.losers(f)
			return unless(slices.Equal(losers, []string{old}), "the losers are %v", losers)
		})
		s.converge()
	})
}

// TestBusyTagIsDeletedDuringALossOfData: the same happens to a city, and the tag is deleted meanwhile.
func TestBusyTagIsDeletedDuringALossOfData(t *testing.T) {
	scenario(t, func(s *sim) {
		city := s.addGroup(s.addGroup(nil, "hq", groupSpec{registries: 1}), "city", groupSpec{registries: 1}).sites[0]
		s.start()
		r, f := rand.New(rand.NewPCG(1, 1)), s.ref("app/web:latest")
		s.publish(r, f, s.newImage(r, f, 1<<10))
		s.converge()
		city.crash(true)
		s.must(os.RemoveAll(city.dataDir()))
		for range rememberedImages + 1 {
			s.publish(r, f, s.newImage(r, f, 1<<10))
		}
		s.unpublish(f)
		city.boot()
		s.converge()
	})
}

// TestOnlyTheCityHasTheBase: a province without a registry forwards one delta to both cities.
func TestOnlyTheCityHasTheBase(t *testing.T) {
	scenario(t, func(s *sim) {
		hq := s.addGroup(nil, "hq", groupSpec{registries: 1})
		province := s.addGroup(hq, "province", groupSpec{witness: true, rate: world.Mbit})
		for _, city := range []string{"city1", "city2"} {
			s.addGroup(province, city, groupSpec{registries: 1, deltas: true, rate: world.Mbit})
		}
		s.start()
		r := rand.New(rand.NewPCG(1, 1))
		for i := range uint64(2) { // the layers have nothing in common, but a delta compresses them
			f, img := s.ref(fmt.Sprint("app/web:", i)), &image{repo: "app/web", blobs: map[string][]byte{}}
			img.top = img.add(registrytest.NewImage(i, hex.AppendEncode(nil, registrytest.Bytes(i, 200<<10))))
			s.publish(r, f, s.register(img))
			s.sleep(20 * time.Second)
		}
		s.converge()
		province.sites[0].readCounters()
		var forwarded int64
		s.locked(func() { forwarded = province.traffic.resent })
		s.must(unless(forwarded > 200<<10 && forwarded < 300<<10, "the province has forwarded %d bytes, not one delta", forwarded))
	})
}

// TestHoldEndsAfterTheSubscription: a site releases its hold in a repository to which it no longer subscribes.
func TestHoldEndsAfterTheSubscription(t *testing.T) {
	scenario(t, func(s *sim) {
		s.holds = time.Minute
		city := s.addGroup(s.addGroup(nil, "hq", groupSpec{registries: 1}), "city", groupSpec{registries: 1, embedded: true, secrets: true})
		s.start()
		r, f := rand.New(rand.NewPCG(1, 1)), s.ref("secret/keys:1")
		until := timestamppb.New(time.Now().Add(10 * time.Second))
		_, err := ask(city, (*process).SetFreeze, &adminv1.SetFreezeRequest{Reason: "test", Until: until})
		s.must(err)
		s.publish(r, f, s.newImage(r, f, 1<<10))
		s.until("the image is held", func() error { return unless(s.holdsEnded() != nil, "it is not") })
		city.sites[0].stop()
		s.locked(func() { city.secrets, city.wavers = false, true })
		city.sites[0].boot()
		s.awaitDemand(f, city.sites)
		s.locked(city.settle)
		s.until("the hold has ended", s.holdsEnded)
	})
}
