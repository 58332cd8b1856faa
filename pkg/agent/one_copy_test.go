package agent

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// spooledBytes returns the size of all files in the site's spool.
func (s *site) spooledBytes() (size int64) {
	_ = filepath.Walk(s.dataPath("store/spool"), func(_ string, info fs.FileInfo, err error) error {
		if err == nil && !info.IsDir() {
			size += info.Size()
		}
		return nil
	})
	return size
}

// waitCarried waits until a link has carried more bytes downward.
func waitCarried(t *testing.T, link *world.Link, bytes int64) {
	t.Helper()
	goal := link.Forward.Bytes() + bytes
	until(t, "the link has carried a part of the image", func() bool { return link.Forward.Bytes() >= goal })
}

// The layer is eight times as large as the spools, and each disk has room for only one copy of it.
func TestOneCopy_CutsThrough(t *testing.T) { inWorld(t, testOneCopyCutsThrough) }

func testOneCopyCutsThrough(t *testing.T) {
	const size, smallSpool = 8 * mib, "limits: {spool: 1MiB}\n"
	provinceDisk, cityDisk := &smallDisk{size: 14 * mib}, &smallDisk{size: 14 * mib}
	sites := start(t, spec{name: "hq-a", group: "hq"},
		spec{name: "gd-a", group: "hq/gd", extra: smallSpool, edit: provinceDisk.mount},
		spec{name: "sz-a", group: "hq/gd/sz", extra: smallSpool, edit: cityDisk.mount})
	hq, province, city := sites["hq-a"], sites["gd-a"], sites["sz-a"]
	city.waitServes("app/first:1", hq.push("app/first:1", image(1<<10, 1)))

	upper, lower := hq.linkTo(province), province.linkTo(city)
	upper.Shape(mib/2, 10*time.Millisecond)
	carriedAbove, carriedBelow := startLinkMeter(t, upper), startLinkMeter(t, lower)
	digest := hq.push("ai/model:1", image(size, 1))
	waitCarried(t, lower, size/2)
	if province.checkGone("ai/model:1") != nil {
		t.Error("the city has waited until the province had the whole layer")
	}

	for _, s := range []*site{province, city} {
		s.waitServes("ai/model:1", digest)
		if kept := s.spooledBytes(); kept != 0 {
			t.Errorf("%s keeps %d bytes in its spool", s.name, kept)
		}
	}
	carriedAbove(size, 0)
	carriedBelow(size, 0)
	for _, d := range []*smallDisk{provinceDisk, cityDisk} {
		d.requireReserveKept(t)
		if uploaded := d.uploaded.Load(); uploaded > chatter {
			t.Errorf("a site has uploaded %d bytes to itself", uploaded)
		}
	}
}

// A layer that is larger than the spool continues after each kind of interruption, on a disk with room for one copy.
func TestOneCopy_Resumes(t *testing.T) {
	for name, interrupt := range map[string]func(*site, *world.Link){
		"the agent is killed": func(city *site, _ *world.Link) {
			city.kill()
			city.start()
		},
		"the link is down for long": func(_ *site, link *world.Link) {
			link.Cut()
			time.Sleep(5 * time.Minute)
			link.Heal()
		},
	} {
		subtestInWorld(t, name, func(t *testing.T) {
			const size = 12 * mib
			hq, city, _ := startSmallCity(t, "limits: {spool: 1MiB}\n")
			link := hq.linkTo(city)
			link.Shape(mib, 10*time.Millisecond)
			carried := startLinkMeter(t, link)

			digest := hq.push("ai/model:1", image(size, 1))
			waitCarried(t, link, 3*size/4)
			interrupt(city, link)
			city.waitServes("ai/model:1", digest)
			carried(size, 2*mib)
		})
	}
}

// The disk has room for only one of two images. The second must not take the space of the first while the link is down.
func TestOneCopy_RivalKeepsTheProgress(t *testing.T) { inWorld(t, testOneCopyRivalKeepsTheProgress) }

func testOneCopyRivalKeepsTheProgress(t *testing.T) {
	const size = 12 * mib
	hq, city, _ := startSmallCity(t, "")
	link := hq.linkTo(city)
	link.Shape(mib, 10*time.Millisecond)
	carried := startLinkMeter(t, link)

	digest := hq.push("ai/first:1", image(size, 1))
	waitCarried(t, link, size/2)
	hq.push("ai/second:1", image(size, 1))
	waitCarried(t, link, size/4)
	link.Cut()
	time.Sleep(5 * time.Minute)
	link.Heal()

	city.waitServes("ai/first:1", digest)
	carried(size, 2*mib)
}

// The rest of an image that was unpublished makes room for the next one.
func TestOneCopy_UnneededPartGoes(t *testing.T) { inWorld(t, testOneCopyUnneededPartGoes) }

func testOneCopyUnneededPartGoes(t *testing.T) {
	const size = 12 * mib
	hq, city, _ := startSmallCity(t, "")
	link := hq.linkTo(city)
	link.Shape(mib, 10*time.Millisecond)

	hq.push("ai/first:1", image(size, 1))
	waitCarried(t, link, 3*size/4)
	hq.unpublish("ai/first:1")

	city.waitServes("ai/second:1", hq.push("ai/second:1", image(size, 1)))
	if kept := city.spooledBytes(); kept != 0 {
		t.Errorf("the spool keeps %d bytes", kept)
	}
}

// Where files can't move, only a site from which others fetch keeps a second copy.
func TestOneCopy_SeparateMounts(t *testing.T) { inWorld(t, testOneCopySeparateMounts) }

func testOneCopySeparateMounts(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"},
		spec{name: "gd-a", group: "hq/gd", edit: separateMounts}, spec{name: "sz-a", group: "hq/gd/sz", edit: separateMounts})
	layer := registrytest.Bytes(1, mib)
	digest := sites["hq-a"].push("app/web:1", registrytest.NewImage(1, layer))
	sites["hq-a"].waitDeliveredEverywhere("app/web:1", digest)

	if !sites["gd-a"].hasSpooled(layer) || sites["sz-a"].hasSpooled(layer) {
		t.Error("the province should keep a second copy, and the city should not")
	}
}

// A delivery reaches a layer of its plan only after another one has moved that layer out of the spool.
func TestOneCopy_LayerArrivesAfterThePlan(t *testing.T) {
	inWorld(t, testOneCopyLayerArrivesAfterThePlan)
}

func testOneCopyLayerArrivesAfterThePlan(t *testing.T) {
	const size, others = 256 << 10, 3 * wait.ParallelSteps
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "c", group: "hq/c", extra: "delta: never\n"})
	hq, city := sites["hq-a"], sites["c"]
	link := hq.linkTo(city)
	link.Shape(mib, 10*time.Millisecond)
	carried := startLinkMeter(t, link)

	var layers [][]byte
	for i := range others {
		layers = append(layers, registrytest.Bytes(uint64(i), size-1))
	}
	shared := registrytest.Bytes(others, size) // the largest layer comes last
	large := hq.push("app/large:1", registrytest.NewImage(1, append(layers, shared)...))
	waitCarried(t, link, size)
	small := hq.push("app/small:1", registrytest.NewImage(2, shared))

	city.waitServes("app/small:1", small)
	city.waitServes("app/large:1", large)
	if fetched, _ := city.metric(`fanout_transfer_resent_bytes_total{reason="evicted"}`); fetched > 0 {
		t.Errorf("%v bytes were fetched again", fetched)
	}
	carried((others+1)*size, size/2)
}

// The sites below get a layer from any repository of their province, whatever its name is there.
func TestOneCopy_RenamedRepository(t *testing.T) { inWorld(t, testOneCopyRenamedRepository) }

func testOneCopyRenamedRepository(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"},
		spec{name: "gd-a", group: "hq/gd", keys: `, names: [{match: "app/**", as: "local/**"}]`})
	hq, province := sites["hq-a"], sites["gd-a"]
	layer := registrytest.Bytes(1, mib)
	hq.waitDeliveredEverywhere("app/web:1", hq.push("app/web:1", registrytest.NewImage(1, layer)))

	server := &source.Server{Sites: province.agent.sites, Desired: province.agent.desired}
	size, err := server.StatBlob(t.Context(), "app/other", registry.DigestOf(layer))
	if err != nil || size != mib {
		t.Fatalf("the province finds %d bytes: %v", size, err)
	}
}

// A file system may refuse the move although both directories are on it. The site then copies, and stops trying.
func TestOneCopy_MoveIsRefused(t *testing.T) { inWorld(t, testOneCopyMoveIsRefused) }

func testOneCopyMoveIsRefused(t *testing.T) {
	var moves atomic.Int64
	refuseMoves := func(_ *config.Config, e *env.Env) {
		e.DiskFault = func(op string) error {
			if op != "move.rename" {
				return nil
			}
			moves.Add(1)
			return &os.LinkError{Op: "rename", Err: syscall.EXDEV}
		}
	}
	sites := start(t, spec{name: "hq-a", group: "hq"},
		spec{name: "c", group: "hq/c", extra: "limits: {spool: 1MiB}\n", edit: refuseMoves})
	hq, city := sites["hq-a"], sites["c"]
	carried := startLinkMeter(t, hq.linkTo(city))

	city.waitServes("ai/model:1", hq.push("ai/model:1", image(3*mib, 1)))
	triedFirst := moves.Load()
	city.waitServes("ai/model:2", hq.push("ai/model:2", image(3*mib, 1)))

	carried(6*mib, 0)
	if triedFirst == 0 || moves.Load() != triedFirst {
		t.Errorf("the site has tried %d moves for the first image, and %d for both", triedFirst, moves.Load())
	}
	if kept := city.spooledBytes(); kept != 0 {
		t.Errorf("the spool keeps %d bytes", kept)
	}
}

// No tag moves to a file that may not be on the disk.
func TestOneCopy_SyncFails(t *testing.T) { inWorld(t, testOneCopySyncFails) }

func testOneCopySyncFails(t *testing.T) {
	d := new(disk)
	hq, city := d.startPair(t)
	var failures atomic.Int64
	d.set(func(site, op string) error {
		if site != city.name || op != "ingest.data.sync" {
			return nil
		}
		failures.Add(1)
		return syscall.EIO
	})

	digest := hq.push("app/web:1", image(mib, 1))
	until(t, "several attempts have failed", func() bool { return failures.Load() > 4 })
	must(t, city.checkGone("app/web:1"))

	d.set(nil)
	city.waitServes("app/web:1", digest)
}

// A province has only the file in its registry. If a city finds that to be corrupt, the province fetches it again.
func TestOneCopy_CityRevealsDamage(t *testing.T) { inWorld(t, testOneCopyCityRevealsDamage) }

func testOneCopyCityRevealsDamage(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "sz-a", group: "hq/gd/sz"})
	hq, province, city := sites["hq-a"], sites["gd-a"], sites["sz-a"]
	city.waitServes("app/first:1", hq.push("app/first:1", image(1<<10, 1)))
	city.stop()

	layer := registrytest.Bytes(1, 2*mib)
	digest := hq.push("app/web:1", registrytest.NewImage(1, layer))
	province.waitServes("app/web:1", digest)
	province.replaceBlob(registry.DigestOf(layer), registrytest.Bytes(2, len(layer)))

	city.start()
	city.waitServes("app/web:1", digest)
	eventually(t, "the province has the right bytes", func() error {
		content, err := os.ReadFile(province.storagePath(blobFile(registry.DigestOf(layer))))
		if err == nil && !bytes.Equal(content, layer) {
			return fmt.Errorf("its %d bytes differ", len(content))
		}
		return err
	})
}
