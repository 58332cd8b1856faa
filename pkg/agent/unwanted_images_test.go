package agent

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// slowRate is the rate of the link below headquarters in slowTree, in bytes per second.
const slowRate = 32 << 10

// slowShapes are the trees that slowTree starts.
var slowShapes = []string{"direct", "province", "members"}

// slowTree starts headquarters, and sites behind a slow link. near are those that fetch over that link, and
// far are those at the end of the tree.
func slowTree(t *testing.T, shape string, below spec) (hq *site, near, far []*site) {
	groups := map[string][]string{"direct": {"hq/p"}, "province": {"hq/p", "hq/p/c"}, "members": {"hq/p", "hq/p", "hq/p"}}[shape]
	specs := []spec{{name: "hq", group: "hq"}}
	for i, group := range groups {
		below.name, below.group = fmt.Sprint("site", i), group
		specs = append(specs, below)
	}
	sites := start(t, specs...)
	for _, sp := range specs[1:] {
		if sp.group == "hq/p" {
			near = append(near, sites[sp.name])
		}
		if sp.group == groups[len(groups)-1] {
			far = append(far, sites[sp.name])
		}
	}
	hq = sites["hq"]
	hq.applyBudget(fmt.Sprintf("{groups: [hq/p], link: [{rate: %dkbps}]}", slowRate*8/1000))
	time.Sleep(5 * time.Second)
	return hq, near, far
}

// A data set was pushed by mistake. However the team reacts, it stops using the link, and a correction does not wait for it.
func TestUnwantedImageLeavesTheLink(t *testing.T) {
	const ref = "shop/web:main"
	for _, shape := range slowShapes {
		for _, reaction := range []string{"push", "unpublish", "delete", "next version"} {
			subtestInWorld(t, shape+"/"+reaction, func(t *testing.T) {
				hq, near, far := slowTree(t, shape, spec{extra: "subscribe: {keep: 1}\n"})
				hq.waitDeliveredEverywhere(ref, hq.push(ref, image(1<<10, 1)))
				mistake := hq.push(ref, image(200*slowRate, 1))
				time.Sleep(20 * time.Second)

				began := time.Now()
				if fixed := map[string]string{"push": ref, "next version": "shop/web:next"}[reaction]; fixed != "" {
					fix := hq.push(fixed, image(20<<10, 1))
					for _, s := range far {
						s.waitServes(fixed, fix)
					}
				} else if reaction == "delete" {
					must(t, hq.registry.DeleteManifest(t.Context(), "shop/web", mistake))
				} else {
					hq.unpublish(ref)
				}
				if took := time.Since(began); took > 10*time.Second {
					t.Errorf("the correction took %v", took)
				}
				time.Sleep(70 * time.Second) // a flight lingers for those who have followed it
				if n := sumMetric("fanout_transfer_active_flights", near...); n > 0 {
					t.Errorf("%v blobs still use the link", n)
				}
			})
		}
	}
}

// pipeline pushes builds of shop/web.
type pipeline struct {
	main, commits bool // which tags a build gets
	layers        int  // 0 means 2
	builds        []string
}

// push pushes a build that takes the slow link some seconds. Each is a little larger than the one before it.
func (p *pipeline) push(hq *site, seconds int) {
	layers := max(p.layers, 2)
	img := image(seconds*slowRate/layers+len(p.builds), layers)
	if p.commits {
		hq.push(fmt.Sprint("shop/web:g", len(p.builds)), img)
	}
	if p.main {
		hq.push("shop/web:main", img)
	}
	p.builds = append(p.builds, img.Manifest.Digest)
}

// at returns the number of the build that main shows at a site, or without main that of the newest one. It is -1 for none.
func (p *pipeline) at(s *site) int {
	newest := -1
	for ref, digest := range s.faulty.Tags() {
		if ref == "shop/web:main" || !p.main && strings.HasPrefix(ref, "shop/web:") {
			newest = max(newest, slices.Index(p.builds, digest))
		}
	}
	return newest
}

// Builds come faster than the link carries them. Sites get a newer one now and then, and the last one soon.
func TestBuildsFasterThanTheLink(t *testing.T) { testBuildsFasterThanTheLink(t, "province") }

func TestBuildsFasterThanTheLink_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("it pushes 200 builds")
	}
	testBuildsFasterThanTheLink(t, "direct", "members")
}

func testBuildsFasterThanTheLink(t *testing.T, shapes ...string) {
	const keep = "subscribe: {keep: 3}\n"
	for _, c := range []struct {
		name, extra  string
		tags         pipeline
		every, takes int // seconds
	}{
		{"main", "", pipeline{main: true}, 3, 8},
		{"main beyond its history", "", pipeline{main: true}, 1, 16},
		{"main and all commits", "", pipeline{main: true, commits: true}, 3, 8},
		{"main and kept commits", keep, pipeline{main: true, commits: true}, 3, 8},
		{"only kept commits", keep, pipeline{commits: true}, 3, 16},
	} {
		for _, shape := range shapes {
			subtestInWorld(t, c.name+"/"+shape, func(t *testing.T) {
				const pushing = 48 // seconds
				hq, _, far := slowTree(t, shape, spec{fake: true, extra: c.extra})
				p, limit := c.tags, 2*c.takes+10
				shown, since := slices.Repeat([]int{-1}, len(far)), make([]int, len(far))
				for second := 0; second < pushing || slices.Min(shown) < len(p.builds)-1; second++ {
					if second < pushing && second%c.every == 0 {
						p.push(hq, c.takes)
					}
					time.Sleep(time.Second)
					for i, s := range far {
						if n := p.at(s); n > shown[i] {
							shown[i], since[i] = n, second
						} else if n < shown[i] {
							t.Fatalf("%s went back from build %d to %d", s.name, shown[i], n)
						}
						if second-min(since[i], pushing) > limit {
							t.Fatalf("second %d: %s has had build %d since second %d", second, s.name, shown[i], since[i])
						}
					}
				}
			})
		}
	}
}

// After an outage, main goes before the commit tags of the builds that a site has missed, unless the registry's retention
// depends on their order. All of them arrive in the end.
func TestMovedTagOvertakesMissedBuilds(t *testing.T) {
	for _, deleted := range []string{"repair", "accept"} {
		subtestInWorld(t, deleted, func(t *testing.T) {
			const builds = 16
			hq, _, far := slowTree(t, "direct", spec{fake: true, extra: "drift: {deleted: " + deleted + "}\n"})
			city, p := far[0], pipeline{main: true, commits: true}
			commits := func() (n int) {
				for ref := range city.faulty.Tags() {
					if strings.HasPrefix(ref, "shop/web:g") {
						n++
					}
				}
				return n
			}
			hq.linkTo(city).Cut()
			for range builds {
				p.push(hq, 2)
				time.Sleep(time.Minute)
			}
			hq.linkTo(city).Heal()
			until(t, "main has arrived", func() bool { return p.at(city) == builds-1 })
			if n := commits(); deleted == "repair" && n > 3 || deleted == "accept" && n < builds-1 {
				t.Errorf("main came after %d of %d commit tags", n, builds)
			}
			until(t, "all builds have arrived", func() bool { return commits() == builds })
		})
	}
}

// An image that drops out of the newest while it travels for minutes gets its tag, and has its signature. Both go when
// its successor has arrived.
func TestDisplacedImageArrivesSigned(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, _, far := slowTree(t, "direct", spec{fake: true, extra: "subscribe: {keep: 1}\n"})
		city := far[0]
		first := hq.push("shop/web:1", image(140*slowRate, 1))
		sigRef := "shop/web:" + strings.Replace(first, ":", "-", 1) + ".sig"
		signature := hq.push(sigRef, image(100, 1))
		city.waitServes(sigRef, signature)
		second := hq.push("shop/web:2", image(150*slowRate, 1))

		time.Sleep(200 * time.Second)
		if tags := city.faulty.Tags(); tags["shop/web:1"] != first || tags[sigRef] != signature {
			t.Fatalf("the city has %v", tags)
		}
		time.Sleep(100 * time.Second)
		city.waitServes("shop/web:2", second)
		city.waitGone("shop/web:1", sigRef)
	})
}

// A budget opens the link only at night, and builds come by day. The nights' work adds up to whole images.
func TestLinkOpenOnlyAtNight(t *testing.T) { testLinkOpenOnlyAtNight(t, "direct") }

func TestLinkOpenOnlyAtNight_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("it runs 20 nights with three sites")
	}
	testLinkOpenOnlyAtNight(t, "province")
}

func testLinkOpenOnlyAtNight(t *testing.T, shape string) {
	const takes = 30 // seconds for one build
	for _, c := range []struct {
		name                          string
		tags                          pipeline
		keep, perDay, night, arrivals int
	}{
		{"short nights, main", pipeline{main: true}, 0, 1, 21, 2},
		{"short nights, main and all commits", pipeline{main: true, commits: true}, 0, 1, 21, 2},
		{"short nights, main and kept commits", pipeline{main: true, commits: true}, 3, 1, 21, 2},
		{"short nights, one kept commit", pipeline{commits: true}, 1, 1, 21, 2},
		{"long nights, kept commits", pipeline{commits: true}, 3, 4, 42, 4},
	} {
		subtestInWorld(t, c.name, func(t *testing.T) {
			hq, _, far := slowTree(t, shape, spec{fake: true, extra: fmt.Sprintf("subscribe: {keep: %d}\n", c.keep)})
			p, shown := c.tags, []int{-1}
			p.layers = 6
			// These stops name no end. Without one of its own, a city could miss a night of seconds between two probes.
			hq.stopLink("hq/p", "hq/p/c")
			for range 4 {
				for range c.perDay {
					p.push(hq, takes)
					time.Sleep(5 * time.Second)
				}
				hq.applyBudget(fmt.Sprintf("{groups: [hq/p], link: [{rate: %dkbps}]}", slowRate*8/1000))
				time.Sleep(time.Duration(c.night) * time.Second)
				hq.stopLink("hq/p", "hq/p/c")
				shown = append(shown, p.at(far[0]))
			}
			if arrivals := len(slices.Compact(slices.Clone(shown))) - 1; arrivals < c.arrivals || !slices.IsSorted(shown) {
				t.Errorf("the mornings had the builds %v, want a newer one on %d of them", shown[1:], c.arrivals)
			}
			hq.applyBudget("{groups: [hq/p], link: [{rate: 8000kbps}]}")
			until(t, "the last build has arrived", func() bool { return p.at(far[0]) == len(p.builds)-1 })
		})
	}
}

// A data set was promoted by mistake, and its rollout was aborted. The rollout of the correction does not wait for it.
func TestCorrectionOfAnAbortedRollout(t *testing.T) {
	const build, live = "prod/web:1", "prod/web:live"
	for name, as := range map[string]string{"channel": live, "own tag": build} {
		subtestInWorld(t, name, func(t *testing.T) {
			hq, near, far := slowTree(t, "province", spec{})
			hq.setStagedPolicy()
			promote := func(size int) (startedRollout, string) {
				digest := hq.push(build, image(size, 1))
				return hq.promote(build+"@"+digest, strings.TrimPrefix(as, "prod/web:"), everywhere), digest
			}
			first, good := promote(1 << 10)
			first.waitPhase("succeeded", 1)
			mistake, _ := promote(300 * slowRate)
			time.Sleep(15 * time.Second)
			mistake.steer("abort")
			time.Sleep(10 * time.Second)

			began := time.Now()
			correction, fix := promote(20 << 10)
			correction.waitPhase("succeeded", 1)
			far[0].waitServes(as, fix)
			if took := time.Since(began); took > 30*time.Second {
				t.Errorf("the correction took %v", took)
			}
			time.Sleep(70 * time.Second) // a flight lingers for those who have followed it
			if n := sumMetric("fanout_transfer_active_flights", near...); n > 0 {
				t.Errorf("%v blobs still use the link", n)
			}
			correction.steer("rollback")
			far[0].waitServes(as, good)
		})
	}
}
