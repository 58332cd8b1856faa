package agent

import (
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// dailyBuild is one of the builds of a day.
type dailyBuild struct{ day, number int }

// promotedBuild is the number of the build that becomes the release of its day.
const promotedBuild = 1

func (b dailyBuild) ref() string { return fmt.Sprintf("shop/web:%d.%d", b.day, b.number) }

// checkBuilds checks which images the site stores after a night, and returns their number. That number is not the same in
// each run: a release takes the space of a previous image if other builds have reached the spool before it.
func (s *site) checkBuilds(images map[dailyBuild]registrytest.Image, today, holdDays, builds int) (count int64) {
	s.t.Helper()
	const keep, rollbacks = 3, 3
	firstHoldsEnded := today > holdDays+1 // until then, the disk may have room for garbage
	for b, img := range images {
		age := today - b.day
		isNewest := age == 0 && b.number >= builds-keep
		isRecentRelease := b.number == promotedBuild && age <= holdDays+1
		mustStay := isNewest || (isRecentRelease && age <= rollbacks)
		mustGo := firstHoldsEnded && !isNewest && !isRecentRelease

		stored := s.storesImage(img)
		if stored {
			count++
		}
		if mustStay && !stored {
			s.t.Errorf("night %d: %s is missing", today, b.ref())
		}
		if mustGo && stored {
			s.t.Errorf("night %d: %s is still stored", today, b.ref())
		}
	}
	return count
}

// The tree has the shape of the reference tree in package integration, and the settings of deploy/fabric. A city has a small
// disk, and a link that is shut by day. Each day brings twenty builds, of which an early one is promoted.
func TestSpace_ManyBuilds_Long(t *testing.T) {
	days, holdDays, builds, size := 10, 7, 20, int64(8*mib)
	if testing.Short() {
		days, holdDays, builds, size = 4, 1, 6, 9*mib/2
	}
	inWorld(t, func(t *testing.T) {
		const buildSize, cities = 512 << 10, "subscribe: {repositories: ['shop/**'], keep: 3}"
		d := &smallDisk{size: size}
		g := prepareBesideOneHarbor(t, "hq",
			spec{name: "gd-a", group: "hq/guangdong"}, spec{name: "gd-b", group: "hq/guangdong"}, spec{name: "gd-c", group: "hq/guangdong"},
			spec{name: "sz-a", group: "hq/guangdong/shenzhen"}, spec{name: "zh-a", group: "hq/guangdong/zhuhai", edit: d.mount})
		// Rollouts end early in the night, and their holds end at noon. After whole days, a hold would end during the
		// deliveries of a night. Then it would be chance whether their last garbage collection removes its image.
		holds := time.Duration(holdDays)*(shortDay+shortNight) + shortNight + shortDay/2
		for _, s := range g.all {
			s.settings += fmt.Sprintf("holds: {staged: private, duration: %s}\n", holds)
			s.start()
		}
		for _, s := range g.all {
			s.waitReady()
		}
		hq, city := g.members[0], g.all["zh-a"]
		g.SetProject("shop", harbortest.Project{})
		g.SetWebhooks("shop", g.Webhooks("app")...)
		example, err := os.ReadFile("../../deploy/fabric/groups.yaml")
		must(t, err)
		must(t, checkContains(string(example), cities))
		hq.applyGroups(false, "{groups: ['hq/*/*'], "+cities+"}")
		hq.setPolicy(&catalogv1.Policy{Name: "shop", Repositories: []string{"shop/**"}, Delivery: "staged"})
		waves := []string{"{name: south, groups: ['hq/guangdong/**'], soak: 5s}", "{name: rest, groups: ['**']}"}

		images := map[dailyBuild]registrytest.Image{}
		push := func(b dailyBuild) string {
			images[b] = image(buildSize, 1)
			return hq.push(b.ref(), images[b])
		}
		first := dailyBuild{day: 0, number: promotedBuild}
		live := push(first)
		hq.promote(first.ref(), "live", waves...).waitEnded("succeeded")
		pulls := 0
		stopPulls := wait.Repeat(t.Context(), 3*time.Second, func() {
			pulls++
			if err := city.pull(t.Context(), "shop/web", "live"); err != nil {
				t.Errorf("pull %d of live: %v", pulls, err)
			}
		})
		defer stopPulls()

		hq.openLinkOnlyAtNight(city.group, days)
		var use, overhead []int64 // in KiB, at the end of each night; the overhead is the use without the layers
		for day := range days {
			morning, before := time.Now(), live
			var rollout startedRollout
			for build := range builds {
				time.Sleep(2 * time.Second)
				b := dailyBuild{day: day + 1, number: build}
				digest := push(b)
				if build == promotedBuild {
					live, rollout = digest, hq.promote(b.ref(), "live", waves...)
				}
			}
			if city.digestOf("shop/web:live") != before {
				t.Errorf("day %d: the link was not shut", day+1)
			}
			time.Sleep(time.Until(morning.Add(shortDay + shortNight)))
			city.waitServes("shop/web:live", live)
			rollout.waitEnded("succeeded")
			hq.waitSiteState(city.name, "synced")
			used, _ := d.measure()
			use = append(use, used>>10)
			stored := city.checkBuilds(images, day+1, holdDays, builds)
			overhead = append(overhead, (used-stored*buildSize)>>10)
		}
		stopPulls()
		t.Logf("%d pulls; KiB in use after each night: %v; peak %d of %d", pulls, use, d.peak>>10, size>>10)
		if grown := overhead[days-1] - slices.Max(overhead[:holdDays+1]); grown<<10 > buildSize {
			t.Errorf("the overhead has grown by %d KiB after the first holds had ended", grown)
		}
		d.requireReserveKept(t)
	})
}
