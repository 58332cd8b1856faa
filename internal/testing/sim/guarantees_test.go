package sim

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// Each scenario here leads to the place where a guarantee would break, in every run. internal/tools/mutants breaks it there.

// TestThreeTiers pushes a signed index at each registry of headquarters in turn. Then it moves the tag faster than
// the sites can follow.
func TestThreeTiers(t *testing.T) {
	scenario(t, func(s *sim) {
		hq := s.addGroup(nil, "hq", groupSpec{registries: 3})
		province := s.addGroup(hq, "province", groupSpec{registries: 3, rate: 4 * world.Mbit, delay: 20 * time.Millisecond})
		s.addGroup(province, "city", groupSpec{registries: 1, rate: world.Mbit})
		s.start()
		r, f := rand.New(rand.NewPCG(1, 1)), s.ref("app/web:latest")
		push := func(at *site) *order {
			img := &image{repo: f.repo, blobs: map[string][]byte{}}
			for range 2 {
				img.parts = append(img.parts, img.add(registrytest.NewImage(r.Uint64(), registrytest.Bytes(r.Uint64(), 100<<10))))
			}
			img.top = registrytest.NewIndex(img.parts...)
			img.sign()
			o := s.expect(f, s.register(img).top.Digest, s.groups...)
			at.push(f, img)
			return o
		}
		for _, at := range hq.sites {
			o := push(at)
			s.converge()
			s.closeOrders(o)
		}
		for range 5 {
			push(hq.sites[0])
		}
		s.converge()
	})
}

// TestPublishWaitsForTheSecondCopy publishes while the other registry of headquarters is down.
func TestPublishWaitsForTheSecondCopy(t *testing.T) {
	scenario(t, func(s *sim) {
		other := s.addGroup(nil, "hq", groupSpec{registries: 2, witness: true}).sites[1]
		s.start()
		s.locked(func() { other.closed++ })
		defer s.impair(s.hq())()
		other.registry.Stop()
		time.AfterFunc(10*time.Second, other.registry.Start)
		r, f := rand.New(rand.NewPCG(1, 1)), s.ref("app/web:v1")
		s.publish(r, f, s.newImage(r, f, 1<<10))
	})
}

// TestNoOldAnswers asks a member that has missed a push, and a root that has just lost its majority.
func TestNoOldAnswers(t *testing.T) {
	scenario(t, func(s *sim) {
		hq := s.addGroup(nil, "hq", groupSpec{registries: 3})
		s.start()
		r, f, root := rand.New(rand.NewPCG(1, 1)), s.ref("app/web:latest"), s.root(hq)
		s.publish(r, f, s.newImage(r, f, 1<<10))
		s.converge()

		behind := hq.sites[(slices.Index(hq.sites, root)+1)%3]
		s.locked(func() { behind.closed++ })
		free := behind.host.FillDisk(needsSpace["the raft log"].MatchString)
		s.publish(r, f, s.newImage(r, f, 1<<10))
		ctx, cancel := s.call()
		defer cancel()
		stream, err := behind.running().Publish(ctx, &adminv1.PublishRequest{Ref: f.name})
		s.must(err)
		if progress, _ := stream.Recv(); progress.GetRevision() > 0 && progress.GetDigest() != s.current(f) {
			s.fail("durable: %s answers from a catalog that lacks an acknowledged push: %v", behind.name, progress)
		}
		free()
		s.converge()

		s.world.Link(root.name, hq.path).Silence()
		ctx, cancel = s.call()
		defer cancel()
		if _, err := all((*process).Images)(root.running(), ctx, &adminv1.ImagesRequest{}); err == nil {
			s.fail("durable: %s answers for a group whose majority it can't reach", root.name)
		}
	})
}

// TestWrongBytesAreNotKept: for a minute, headquarters' registry returns other bytes for a layer. It is too large for
// that agent to check it itself.
func TestWrongBytesAreNotKept(t *testing.T) {
	scenario(t, func(s *sim) {
		hq := s.addGroup(nil, "hq", groupSpec{registries: 1})
		province := s.addGroup(hq, "province", groupSpec{registries: 1})
		s.addGroup(province, "city", groupSpec{registries: 1})
		s.start()
		r, f, layer := rand.New(rand.NewPCG(1, 1)), s.ref("app/web:v1"), registrytest.Bytes(1, 1<<20+1)
		img := &image{repo: f.repo, blobs: map[string][]byte{}}
		img.top = img.add(registrytest.NewImage(1, layer))
		heal := hq.sites[0].fake.AddFault(harbortest.Fault{
			Match: harbortest.On(http.MethodGet, registry.DigestOf(layer)), Status: http.StatusOK, Body: strings.Repeat("x", len(layer)),
		})
		s.publish(r, f, s.register(img))
		for range 600 {
			s.sleep(100 * time.Millisecond)
			for _, t := range s.sites {
				kept, _ := filepath.Glob(fmt.Sprintf("%s/store/spool/blobs/%s*", t.dataDir(), short(registry.DigestOf(layer))))
				if len(kept) > 0 {
					s.fail("unchanged: %s offers wrong bytes to others", t.name)
				}
			}
		}
		heal()
		s.disturb(province)()
		s.converge()
	})
}

// TestUnknownHistory: headquarters begins again with an empty catalog. The city keeps what it has, and asks for a person.
func TestUnknownHistory(t *testing.T) {
	scenario(t, func(s *sim) {
		hq := s.addGroup(nil, "hq", groupSpec{registries: 1})
		city, root := s.addGroup(hq, "city", groupSpec{registries: 1}), hq.sites[0]
		s.start()
		r, f := rand.New(rand.NewPCG(1, 1)), s.ref("app/web:v1")
		s.publish(r, f, s.newImage(r, f, 1<<10))
		s.converge()

		root.crash(false)
		s.must(os.RemoveAll(root.dataDir()))
		root.boot()
		s.sleep(time.Minute)
		trees, err := ask(city, all((*process).Tree), &adminv1.TreeRequest{})
		s.must(err)
		if g := trees[0].GetGroups()[0]; !strings.Contains(g.GetReason(), "foreign epoch") {
			s.fail("explained: the city does not say that headquarters has another history: %v", g)
		}
		s.must(s.equal())
	})
}

// TestTwoRepositoriesWithOneName: registry.names gives a repository the name of another. That one waits until the first
// is gone.
func TestTwoRepositoriesWithOneName(t *testing.T) {
	scenario(t, func(s *sim) {
		hq := s.addGroup(nil, "hq", groupSpec{registries: 1})
		city := s.addGroup(hq, "city", groupSpec{registries: 1, names: `{match: "app/old/**", as: "app/**"}`}).sites[0]
		var moves atomic.Int32
		city.fake.OnMove(func(name, _ string) {
			if name == "app/web:v1" {
				moves.Add(1)
			}
		})
		s.start()
		r, first, second := rand.New(rand.NewPCG(1, 1)), s.ref("app/old/web:v1"), s.ref("app/web:v1")
		shows := func(f *ref) error { return unless(city.shows(second) == s.current(f), "the city does not show %s", f) }
		s.publish(r, first, s.newImage(r, first, 1<<10))
		s.until("the first image has arrived", func() error { return shows(first) })

		s.publish(r, second, s.newImage(r, second, 1<<10))
		if s.sleep(time.Minute); moves.Load() > 1 {
			s.fail("unchanged: %s has overwritten %s", second, first)
		}
		s.unpublish(first)
		s.until("the second image has the name", func() error { return shows(second) })
	})
}

// TestOlderRecordFromAnotherParent: a city can't commit a record from its fallback parent yet. So it tells its province,
// which is behind, an old position, and gets an older record of the same ref. Then it commits both.
func TestOlderRecordFromAnotherParent(t *testing.T) {
	scenario(t, func(s *sim) {
		province := s.addGroup(s.addGroup(nil, "hq", groupSpec{registries: 1}), "province", groupSpec{registries: 1})
		city := s.addGroup(province, "city", groupSpec{registries: 2, fallback: true})
		s.start()
		r, f, fallback := rand.New(rand.NewPCG(1, 1)), s.ref("app/web:latest"), city.traffic.links[1]
		publish := func() { s.publish(r, f, s.newImage(r, f, 1<<10)) }
		publish()
		s.converge()
		defer s.disturb(province)()
		city.uplink.Cut()
		fallback.Cut()
		publish()
		s.sleep(time.Minute)
		province.uplink.Cut()
		publish()

		root := s.root(city)
		free := city.sites[1-slices.Index(city.sites, root)].host.FillDisk(needsSpace["the raft log"].MatchString)
		fallback.Heal()
		s.sleep(5 * time.Second)
		city.uplink.Heal()
		s.sleep(20 * time.Second) // until the city has returned to its province
		fallback.Cut()
		free()
		s.sleep(time.Minute)
		records, err := ask(city, all((*process).Images), &adminv1.ImagesRequest{})
		s.must(err)
		if len(records) != 1 || records[0].GetDigest() != s.current(f) {
			s.fail("monotonic: the city has an older record: %v", records)
		}
		province.uplink.Heal()
		s.converge()
	})
}

// What arrives for a spool that can't be written crosses the link again, so it must be counted.
func TestBytesForAFullDiskAreCounted(t *testing.T) {
	scenario(t, func(s *sim) {
		hq := s.addGroup(nil, "hq", groupSpec{registries: 1})
		city := s.addGroup(hq, "city", groupSpec{registries: 1}).sites[0]
		s.start()
		r, f := rand.New(rand.NewPCG(1, 1)), s.ref("app/web:v1")
		img := &image{repo: f.repo, blobs: map[string][]byte{}}
		img.top = img.add(registrytest.NewImage(1, registrytest.Bytes(1, 2<<20)))
		free := city.host.FillDisk(func(op string) bool { return op == "ingest.data.write" }) // the blob has its files already
		s.publish(r, f, s.register(img))
		s.sleep(20 * time.Second)
		free()
		s.converge()
		s.checkLinks()
	})
}

// A group of three has two voters while it replaces a member. If the next member loses its log right after that, it
// must not wait for a person as if it were in a group of two. Seed 904428 fails that way in version 0.4.0.
func TestLogsAreLostOneAfterAnother(t *testing.T) {
	scenario(t, func(s *sim) {
		province := s.addGroup(s.addGroup(nil, "hq", groupSpec{registries: 1}), "north", groupSpec{registries: 3})
		s.start()
		r, f := rand.New(rand.NewPCG(1, 1)), s.ref("app/web:v1")
		s.publish(r, f, s.newImage(r, f, 1<<10))
		s.converge()
		for range 5 {
			for _, member := range province.sites {
				member.lose(raftDB, false, between(r, 0, 4*time.Second)) // vary the timing of the outages
			}
		}
		s.converge()
	})
}

// startWithKeep starts headquarters, and a city with subscribe.keep.
func startWithKeep(s *sim, spec groupSpec, repo string) (*group, pipeline) {
	city := s.addGroup(s.addGroup(nil, "hq", groupSpec{registries: 1}), "city", spec)
	city.trims = true
	s.start()
	return city, newPipeline(s, repo)
}

// TestKeepWaitsForNewerImages: a city learns of a dozen builds while its link is shut, and its members crash.
func TestKeepWaitsForNewerImages(t *testing.T) {
	scenario(t, func(s *sim) {
		city, p := startWithKeep(s, groupSpec{registries: 2, witness: true, keep: 2}, "app/shop")
		p.deliverBuilds(2)
		s.converge()
		lift := s.limitLink(city, 0)
		s.sleep(5 * time.Second)
		p.deliverBuilds(12) // more than its partial catalog needs
		for _, member := range city.sites {
			member.crash(false)
			member.boot()
			s.sleep(30 * time.Second)
		}
		s.disturb(city)()
		lift()
		s.converge()
	})
}

// TestKeepSparesLiveTags: builds and the promotions of versions follow a promotion to a channel.
func TestKeepSparesLiveTags(t *testing.T) {
	scenario(t, func(s *sim) {
		_, p := startWithKeep(s, groupSpec{registries: 1, embedded: true, keep: 1}, "")
		for _, p.repo = range []string{"app/shop", stagedProject + "shop"} {
			p.promoteAs(p.build(), "live")
			for range 2 {
				p.promoteAs(p.build(), p.nextVersion(p.repo).tag)
				p.deliverBuilds(2)
				s.converge()
				p.promoteAs(p.build(), "live").rollBack()
			}
		}
		s.converge()
	})
}

// TestKeepSparesPinnedTags: one image is pinned while the city has its tag, and another when that tag is long gone.
func TestKeepSparesPinnedTags(t *testing.T) {
	scenario(t, func(s *sim) {
		_, p := startWithKeep(s, groupSpec{registries: 1, harbor: true, keep: 1}, "app/shop")
		gone := p.build()
		kept := p.build()
		s.pin(kept)
		s.converge()
		p.deliverBuilds(8)
		s.converge()
		s.pin(gone)
		s.converge()
		s.unpublish(s.ref(kept.pinName()))
		s.converge()
	})
}
