package agent

import (
	"fmt"
	"strings"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/catalog"
)

const sweepsEachMinute = "sweep: {interval: 1m}\n"

// clusterRuns reports that a cluster runs some digests of a repository, and nothing else. It leaves time for their holds.
func clusterRuns(s *site, cluster, name string, digests ...string) {
	s.t.Helper()
	req := &adminv1.ReportClusterRequest{Cluster: cluster}
	for _, digest := range digests {
		req.Images = append(req.Images, &adminv1.ReportedImage{Name: name, Digest: digest, State: "healthy"})
	}
	eventually(s.t, "the report", func() error {
		_, err := s.admin.ReportCluster(s.t.Context(), req)
		return err
	})
	time.Sleep(2 * time.Second)
}

// runningCity has one member with an embedded registry, one with Harbor, and a witness.
type runningCity struct{ hq, embedded, harbor *site }

func startRunningCity(t *testing.T) runningCity {
	const extra = sweepsEachMinute + "holds: {duration: 1m, staged: private}\n"
	sites := start(t, spec{name: "hq", group: "hq", fake: true, extra: extra},
		spec{name: "a", group: "hq/sz", extra: extra, keys: ", gc: {interval: 20s, grace: 500ms}"},
		spec{name: "b", group: "hq/sz", extra: extra, fake: true, harbor: true},
		spec{name: "w", group: "hq/sz", extra: "registry: {type: none}\n"})
	sites["hq"].waitSiteState("a", "synced")
	return runningCity{sites["hq"], sites["a"], sites["b"]}
}

func (c runningCity) members() []*site { return []*site{c.embedded, c.harbor} }

func (c runningCity) waitServes(ref, digest string) {
	for _, s := range c.members() {
		s.waitServes(ref, digest)
	}
}

// collect lets the other holds end, and collects garbage.
func (c runningCity) collect() {
	time.Sleep(4 * time.Minute)
	c.harbor.faulty.CollectGarbage()
	c.embedded.waitCollected()
	c.embedded.waitCollected()
}

func (c runningCity) requireStays(digest string) {
	c.hq.t.Helper()
	c.collect()
	for _, s := range c.members() {
		s.requireIntact("prod/web", digest)
	}
}

func (c runningCity) requireGoes(digest string) {
	c.hq.t.Helper()
	c.collect()
	for _, s := range c.members() {
		s.waitManifestsGone("prod/web", digest)
	}
}

// pushPlatforms pushes an index, and also returns the first of its two manifests.
func pushPlatforms(hq *site, repo, tag string) (index, platform string) {
	one, other := image(100, 1), image(100, 1)
	hq.pushByDigest(repo, one)
	hq.pushByDigest(repo, other)
	return hq.pushIndex(repo, tag, one.Manifest, other.Manifest), one.Manifest.Digest
}

func TestRunningImage_OutlastsItsTag(t *testing.T) {
	for name, loseTag := range map[string]func(runningCity){
		"rollouts": func(c runningCity) {
			_, digest := releaseTwice(c.hq)
			c.waitServes("prod/web:live", digest)
		},
		"unpublish": func(c runningCity) {
			c.hq.unpublish("prod/web:live")
			c.harbor.waitGone("prod/web:live")
		},
		"expiry": func(c runningCity) {
			c.hq.deleteByRetention("prod/web:live")
			c.hq.waitRecordState("prod/web:live", "expired")
			c.embedded.deleteTag("prod/web:live")
			c.harbor.deleteByRetention("prod/web:live")
		},
		"leftovers": func(c runningCity) {
			c.hq.applyGroups(false, "{groups: [hq/sz], subscribe: {exclude: ['prod/**']}}")
			time.Sleep(time.Minute)
			must(c.hq.t, removeLeftovers(c.hq, "hq/sz", "prod/**"))
			c.harbor.waitGone("prod/web:live")
		},
	} {
		subtestInWorld(t, name, func(t *testing.T) {
			c := startRunningCity(t)
			index, platform := pushPlatforms(c.hq, "prod/web", "live")
			c.waitServes("prod/web:live", index)
			clusterRuns(c.harbor, "east", "mirror.example/another/name:live", platform)
			loseTag(c)
			c.harbor.faulty.CollectGarbage()
			for _, s := range c.members() {
				must(t, s.agent.Store.RemoveManifests(index)) // it is only a cache
				s.kill()
				s.start()
			}
			c.requireStays(index)
			clusterRuns(c.embedded, "east", "")
			c.requireGoes(index)
		})
	}
}

func TestRunningImage_KeepsItsTag(t *testing.T) { inWorld(t, testRunningKeepsItsTag) }

func testRunningKeepsItsTag(t *testing.T) {
	c := startRunningCity(t)
	c.hq.applyGroups(false, "{groups: [hq/sz], subscribe: {keep: 1}}")
	index, platform := pushPlatforms(c.hq, "prod/web", "1")
	c.waitServes("prod/web:1", index)
	clusterRuns(c.embedded, "east", "prod/web:1", platform)
	clusterRuns(c.embedded, "west", "prod/web:1", platform)
	trimmed := c.hq.pushBuilds("prod/web", "2")
	c.waitServes("prod/web:2", trimmed)
	c.waitServes("prod/web:4", c.hq.pushBuilds("prod/web", "3", "4"))
	c.embedded.waitRecordCount(2)
	c.requireGoes(trimmed)

	clusterRuns(c.embedded, "east", "prod/web:2", trimmed) // this fetches nothing
	c.hq.applyGroups(false, "{groups: [hq/sz], subscribe: {keep: 2}}")
	for _, s := range c.members() {
		s.kill()
		s.start()
		s.requireSettledTags("prod/web", "1 3 4")
		must(t, s.checkGone("prod/web:"+trimmed))
	}
	c.requireStays(index)
	c.hq.waitSiteState("b", "synced")

	clusterRuns(c.embedded, "west", "")
	c.requireGoes(index)
	c.embedded.waitRecordCount(2)
}

func TestRunningImage_KeepsItsSignature(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, city := startKeepingCity(t, 1)
		old := hq.pushBuilds("app/web", "main")
		signature := "app/web:" + catalog.SignatureTags(old)[0]
		signed := hq.push(signature, image(100, 1))
		city.waitServes(signature, signed)
		city.waitServes("app/web:main", old)
		clusterRuns(city, "east", "app/web:main", old)
		hq.pushBuilds("app/web", "main", "2")
		city.requireSettledTags("app/web", "2")
		city.waitServes(signature, signed)
		clusterRuns(city, "east", "")
		time.Sleep(5 * time.Minute)
		city.waitGone(signature)
	})
}

func TestRunningImage_IsPurged(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		c := startRunningCity(t)
		index, platform := pushPlatforms(c.hq, "prod/web", "1")
		c.waitServes("prod/web:1", index)
		must(t, c.harbor.agent.Store.RemoveManifests(index)) // so this member holds the platform alone
		clusterRuns(c.embedded, "east", "prod/web", platform)
		c.hq.purge("prod/web:1")
		for range 2 { // no sweep brings it back
			c.embedded.waitManifestsGone("prod/web", index, platform)
			c.harbor.waitManifestsGone("prod/web", index, platform)
			time.Sleep(3 * time.Minute)
		}
		c.hq.waitSiteState("b", "synced")
	})
}

func TestRunningImage_PrivateHolds(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		c := startRunningCity(t)
		pinned := c.hq.pushBuilds("prod/web", "1")
		c.waitServes("prod/web:1", pinned)
		c.hq.setStagedPolicy()
		staged := image(100, 1)
		clusterRuns(c.harbor, "east", "prod/web", pinned, staged.Manifest.Digest)
		c.hq.push("prod/web:2", staged)
		_, err := c.hq.publish(&adminv1.PublishRequest{Ref: "prod/web@" + pinned})
		must(t, err)
		time.Sleep(4 * time.Minute)
		for _, digest := range []string{pinned, staged.Manifest.Digest} {
			c.harbor.requireIntact(registry.HeldRepository, digest)
		}
		must(t, c.harbor.checkGone("prod/web:"+staged.Manifest.Digest))
	})
}

func TestRunningImage_UnderALocalName(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, gd, _ := withHarborBelow(t, "")
		gd.restartWith("type: harbor", `type: harbor, names: [{match: "app/**", as: "local/**"}]`)
		old := hq.pushBuilds("app/web", "main")
		gd.waitServes("local/web:main", old)
		gd.waitServes("local/web:main", hq.pushBuilds("app/web", "main"))
		foreign := gd.pushBuilds("local/own", "1")
		clusterRuns(gd, "east", "local/web:main", old)
		gd.faulty.CollectGarbage()
		gd.requireIntact("local/web", old)

		clusterRuns(gd, "west", "local/own:1", foreign)
		gd.deleteByRetention("local/web:" + registry.HoldPrefix + old[len("sha256:"):][:12])
		time.Sleep(time.Minute)
		gd.faulty.CollectGarbage()
		gd.requireIntact("local/web", old)
		if tags := fmt.Sprint(gd.faulty.Tags()); strings.Count(tags, registry.HoldPrefix) != 1 {
			t.Errorf("want one hold, and none in the site's own repository: %s", tags)
		}
	})
}

func TestRunningImage_LeavesTheReserve(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, city, _ := startSmallCity(t, "") // it checks the reserve
		old := hq.deliverReleases("shop/web:1", "shop/web:2", "shop/web:3")[0].Manifest.Digest
		clusterRuns(city, "east", "shop/web:1", old)
		hq.unpublish("shop/web:1")
		city.waitGone("shop/web:1")
		next := hq.push("shop/web:4", image(releaseSize, 1))
		time.Sleep(time.Minute)
		hq.waitLacksSpace("shop/web:4", "2.")
		city.requireIntact("shop/web", old)
		clusterRuns(city, "east", "")
		city.waitServes("shop/web:4", next)
	})
}

func TestRunningImage_Lapses(t *testing.T) { inWorld(t, testRunningLapses) }

func testRunningLapses(t *testing.T) {
	sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "sz", group: "hq/sz", extra: "subscribe: {keep: 1}\n"})
	hq, city := sites["hq"], sites["sz"]
	digests := map[string]string{}
	for _, tag := range []string{"1", "2", "3"} {
		digests[tag] = hq.pushBuilds("app/web", tag)
		city.waitServes("app/web:"+tag, digests[tag])
		clusterRuns(city, "runs-"+tag, "app/web", digests[tag])
	}
	clusterRuns(hq, "east", "app/web", digests["1"])
	switchOff := func(off, thenOn time.Duration) {
		city.stop()
		hq.stop()
		time.Sleep(off)
		hq.start()
		city.start()
		time.Sleep(thenOn)
	}
	const week = 7 * 24 * time.Hour
	switchOff(week, 70*time.Minute)
	city.requireSettledTags("app/web", "1 2 3")
	switchOff(2*week, 50*time.Minute)
	city.requireSettledTags("app/web", "1 2 3")
	clusterRuns(city, "runs-2", "app/web", digests["2"])
	time.Sleep(30 * time.Minute)
	city.requireSettledTags("app/web", "2 3")
	if left := hq.agent.Node.Catalog().Clusters(); len(left) > 0 {
		t.Errorf("headquarters still has %v", left)
	}
}
