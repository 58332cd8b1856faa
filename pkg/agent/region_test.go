package agent

import (
	"slices"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/view"
)

// TestRegion_RolloutsAndVersions: a province follows two rollouts and a rollback, and names the version at each site.
func TestRegion_RolloutsAndVersions(t *testing.T) { inWorld(t, testRegionRolloutsAndVersions) }

func testRegionRolloutsAndVersions(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "sz-a", group: "hq/gd/sz"})
	hq, gd := sites["hq-a"], sites["gd-a"]
	hq.waitDeliveredEverywhere("app/web:2.4.0", hq.push("app/web:2.4.0", image(1<<10, 1)))
	next := image(2<<10, 1)
	for _, ref := range []string{"app/web:2.5", "app/web:2.5.0-rc.1", "app/web:2.5.0", "app/web:main"} {
		hq.waitDeliveredEverywhere(ref, hq.push(ref, next))
	}
	gd.waitRollouts()
	first := hq.promote("app/web:2.4.0", "live", `{name: all, groups: ["**"]}`)
	first.waitPhase("succeeded", 1)
	second := hq.promote("app/web:main", "live", `{name: canary, groups: [hq/gd/sz]}`,
		`{name: rest, groups: ["**"], gates: {before: [{approval: {}}]}}`)
	gd.waitRollouts(second.id+" 2.5.0 map[hq/gd:held hq/gd/sz:delivered]", first.id+" 2.4.0 map[hq/gd:delivered hq/gd/sz:superseded]")

	w, err := getDocument[view.Where](gd, "where?ref=app/web:live")
	must(t, err)
	images, err := getDocument[view.Images](gd, "images?contains=live")
	must(t, err)
	got := []string{w.Version, w.HeldVersion, w.Sites[0].Version, w.Sites[1].Version, images.Images[0].Version, images.Images[0].HeldVersion}
	if !slices.Equal(got, slices.Repeat([]string{"2.4.0", "2.5.0"}, 3)) {
		t.Errorf("the versions are %q", got)
	}

	second.steer("rollback")
	sites["sz-a"].waitServes("app/web:live", w.Digest)
	hq.stop()
	gd.waitRollouts(second.id+" 2.5.0 map[hq/gd:held hq/gd/sz:held]", first.id+" 2.4.0 map[hq/gd:delivered hq/gd/sz:delivered]")
}

// TestRegion_LastSeen: while a province is down, headquarters tells what its city had, however often the tag moves. After a
// restart, it does not claim that the city has nothing.
func TestRegion_LastSeen(t *testing.T) { inWorld(t, testRegionLastSeen) }

func testRegionLastSeen(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "sz-a", group: "hq/gd/sz"})
	hq, had := sites["hq-a"], image(1<<10, 1)
	for _, ref := range []string{"app/web:1.0.0", "app/web:live"} {
		hq.waitDeliveredEverywhere(ref, hq.push(ref, had))
	}
	sites["gd-a"].stop()
	hq.waitSiteState("sz-a", "unreachable")
	for i := range 12 {
		hq.push("app/web:live", image(2<<10+i, 1))
		time.Sleep(5 * time.Second)
	}
	hq.push("app/web:new", had)
	line := func(words ...string) func(view.Site) error {
		return func(s view.Site) error {
			return checkContains(view.SitesText(view.Style{}, []view.Site{s}, nil), words...)
		}
	}
	hq.waitRefStatus("app/web:live", "sz-a", line("waiting", hq.digestOf("app/web:1.0.0")[:19]+" → ", "had 1.0.0 at 20"))
	hq.waitRefStatus("app/web:new", "sz-a", line("none → "))

	hq.stop()
	hq.start()
	hq.waitRefStatus("app/web:live", "sz-a", line("unknown → "))
}
