package integration

import (
	"fmt"
	"sync"
	"syscall"
	"testing"
	"time"
)

// TestProvinceWithItsCitiesDownDuringTenPushes_Long: after its return, the province has all of the images, and
// each blob crossed each link once.
func TestProvinceWithItsCitiesDownDuringTenPushes_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	sites := start(t,
		spec{name: "hq-a", group: "hq", counted: true},
		spec{name: "gd-a", group: "hq/gd", counted: true}, spec{name: "gd-b", group: "hq/gd", counted: true}, spec{name: "gd-c", group: "hq/gd", counted: true},
		spec{name: "sz-a", group: "hq/gd/sz"}, spec{name: "fs-a", group: "hq/gd/fs"},
	)
	hq := sites["hq-a"]
	down := []*site{sites["gd-a"], sites["gd-b"], sites["gd-c"], sites["sz-a"], sites["fs-a"]}
	var killing sync.WaitGroup
	for _, s := range down {
		killing.Go(s.kill)
	}
	killing.Wait()
	province := func() int64 {
		return sites["gd-a"].link.down.Load() + sites["gd-b"].link.down.Load() + sites["gd-c"].link.down.Load()
	}
	before, within := hq.link.down.Load(), province()

	shared := layer(t, 4*mib)
	blobs := int64(4 * mib)
	digests := map[string]string{}
	for i := range 10 {
		ref := fmt.Sprintf("app/web-%d:%d", i%3, i) // the shared layer is in three repositories
		digests[ref] = push(t, hq, ref, withLayers(t, image(t, 512<<10, 1), shared))
		blobs += 512 << 10
	}
	for _, s := range down {
		s.start()
	}
	for ref, digest := range digests {
		for _, s := range down {
			eventually(t, s.name+" shows "+ref, func() error { return checkServes(t, s, ref, digest) })
		}
	}
	for ref, digest := range digests {
		hq.waitDeliveredEverywhere(ref, digest)
		for _, s := range down {
			requireComplete(t, s, ref, digest)
		}
	}
	requireBytesBetween(t, "from headquarters to the province", hq.link.down.Load()-before, blobs, maxLinkBytes(blobs)+chatter)
	// To two members and two cities. Each link carries the records and heartbeats of several receivers.
	requireBytesBetween(t, "from the province's members", province()-within, 4*blobs, maxLinkBytes(4*blobs)+4*chatter)
}

// TestLargeLayerThroughThreeTiers_Long sends a layer of 512 MiB to a city. No process holds it in memory.
func TestLargeLayerThroughThreeTiers_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	const size = 512 * mib
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "sz-a", group: "hq/gd/sz"})
	hq, city := sites["hq-a"], sites["sz-a"]
	begin := time.Now()
	digest := push(t, hq, "app/large:1", generatedImage(t, 1, size, 1))
	pushed := time.Now()
	eventually(t, "the city shows it", func() error { return checkServes(t, city, "app/large:1", digest) })
	arrived := time.Now()
	requireComplete(t, city, "app/large:1", digest)
	t.Logf("made and pushed in %s, at the city %s later, read there in %s; the province's agent had %d MiB resident at most",
		pushed.Sub(begin).Round(time.Millisecond), arrived.Sub(pushed).Round(time.Millisecond), time.Since(arrived).Round(time.Millisecond), sites["gd-a"].peakMemory()/mib)
}

// TestRootSurvivesAShortStall: while one member is down, another one stalls for less than the election
// timeout. That causes no election.
func TestRootSurvivesAShortStall(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "hq-b", group: "hq"}, spec{name: "hq-c", group: "hq"})
	root := rootOf(t, sites, sites["hq-a"])
	var others []*site
	for _, s := range sites {
		if s != root {
			others = append(others, s)
		}
	}
	others[0].kill()
	for range 3 { // the machine itself may stall during one of them
		before := root.term()
		if err := others[1].cmd.Process.Signal(syscall.SIGSTOP); err != nil {
			t.Fatal(err)
		}
		time.Sleep(600 * time.Millisecond) // the stall
		if err := others[1].cmd.Process.Signal(syscall.SIGCONT); err != nil {
			t.Fatal(err)
		}
		if after := root.term(); after == before {
			return
		}
	}
	t.Error("an election each time")
}
