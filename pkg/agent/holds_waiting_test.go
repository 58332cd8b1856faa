package agent

import (
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/registry"
)

// Garbage collection does not take an image whose tag waits for an older one.
func TestWaitingTagIsHeld(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"},
			spec{name: "gd-a", group: "hq/gd", fake: true, harbor: true, extra: "delta: never\nsweep: {interval: 10s}\n"})
		hq, gd := sites["hq-a"], sites["gd-a"]
		link := hq.linkTo(gd)
		link.Shape(64<<10, time.Millisecond)
		link.Cut()
		hq.push("app/web:1", image(4*mib, 1))
		newer := hq.push("app/web:2", image(mib, 1))
		time.Sleep(time.Minute)
		link.Heal()
		hq.waitRefStatus("app/web:2", "gd-a", inState("waiting", "older tags"))
		time.Sleep(25 * time.Second) // two sweeps
		must(t, gd.checkGone("app/web:2"))
		gd.faulty.CollectGarbage()
		gd.waitServes("app/web:2", newer)
		if n := link.Forward.Bytes(); n > 5*mib+4*chatter {
			t.Errorf("%d bytes crossed the link", n)
		}
		gd.waitNoHolds()
	})
}

// Garbage collection between two disks does not take what the first one has brought.
func TestSeed_PartOfAnImageIsHeld(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"},
			spec{name: "gd-a", group: "hq/gd", fake: true, harbor: true, extra: "sweep: {interval: 10s}\n"})
		hq, gd := sites["hq-a"], sites["gd-a"]
		hq.applyBudget(`{groups: [hq/gd], link: [{rate: 0}]}`, gd)
		img := image(64<<10, 2)
		digest, last := hq.push("app/web:1", img), registry.DigestOf(img.Blobs[2])
		hq.waitRefStatus("app/web:1", "gd-a", inState("waiting"))
		first, _ := hq.exportSeed("hq/gd")
		second := seedDisk{last: first[last]}
		delete(first, last)
		gd.importSeed(first)
		time.Sleep(25 * time.Second) // two sweeps
		gd.faulty.CollectGarbage()
		gd.importSeed(second)
		gd.waitServes("app/web:1", digest)
		gd.waitNoHolds()
	})
}
