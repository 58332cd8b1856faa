package integration

import (
	"archive/tar"
	"bytes"
	"encoding/hex"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"testing"
	"time"

	ggcr "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// releaseWork is a row of BenchmarkRelease. Its function starts new agents from the given program.
type releaseWork struct {
	name                    string
	run                     func(b *testing.B, fanoutd string) workCost
	needsRoot, needsHarbors bool
}

var releaseWorks = []releaseWork{
	{name: "many", run: manySmallImages},
	{name: "unrelated", run: unrelatedImages},
	{name: "busy", run: updateOnBusyMachine, needsRoot: true},
	{name: "long", run: layerOverLongLinks, needsRoot: true},
	{name: "tiers", run: layersThroughTiers, needsRoot: true},
	{name: "harbor", run: imagesBetweenHarbors, needsHarbors: true},
}

// scaled applies -release.scale to a number or a size.
func scaled(n int) int { return max(int(float64(n)**releaseScale), 1) }

// manySmallImages delivers 100 small images to two provinces with two cities each.
func manySmallImages(b *testing.B, fanoutd string) workCost {
	return loopbackBed(b, fanoutd, spec{name: "hq-a", group: "hq", counted: true},
		spec{name: "gd-a", group: "hq/gd", counted: true}, spec{name: "hn-a", group: "hq/hn", counted: true},
		spec{name: "sz-a", group: "hq/gd/sz"}, spec{name: "fs-a", group: "hq/gd/fs"},
		spec{name: "cs-a", group: "hq/hn/cs"}, spec{name: "yy-a", group: "hq/hn/yy"},
	).deliver(smallImages(b, "team", 0)...)
}

// unrelatedImages delivers 60 images of 256 KiB to a site with a limit of 20 Mbit/s. They are in one repository and have
// nothing in common, so no delta can gain anything.
func unrelatedImages(b *testing.B, fanoutd string) workCost {
	var parcels []parcel
	for i := range scaled(60) {
		img := withLayers(b, empty.Image, textLayer(b, registrytest.Bytes(uint64(i), 256<<10)))
		parcels = append(parcels, newParcel(b, "team/app", i, img))
	}
	return loopbackBed(b, fanoutd, spec{name: "hq-a", group: "hq", counted: true},
		spec{name: "gd-a", group: "hq/gd", extra: "limits: {download: 20Mbps}\n"},
	).deliver(parcels...)
}

// updateOnBusyMachine changes 32 KiB in a layer of 8 MiB. The links have 20 Mbit/s, and each core runs four other programs.
func updateOnBusyMachine(b *testing.B, fanoutd string) workCost {
	content := registrytest.Bytes(1, scaled(8*mib))
	l, bed := lineBed(b, fanoutd, wan{20, 20 * time.Millisecond, 0})
	l.preload(withLayers(b, empty.Image, textLayer(b, content)))
	copy(content[len(content)/2:], registrytest.Bytes(2, scaled(32<<10)))
	update := newParcel(b, "team/app", 2, withLayers(b, empty.Image, textLayer(b, content)))
	for range 4 * runtime.NumCPU() {
		spin := exec.Command("sh", "-c", "while :; do :; done")
		spin.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		if err := spin.Start(); err != nil {
			b.Fatal(err)
		}
		defer func() { _ = spin.Process.Kill(); _ = spin.Wait() }()
	}
	return bed.deliver(update)
}

// layerOverLongLinks delivers 256 MiB over two links of 400 Mbit/s and 160 ms.
func layerOverLongLinks(b *testing.B, fanoutd string) workCost {
	_, bed := lineBed(b, fanoutd, wan{400, 160 * time.Millisecond, 0})
	return bed.deliver(newParcel(b, "team/app", 1, generatedImage(b, 1, int64(scaled(256*mib)), 1)))
}

// layersThroughTiers delivers 4 × 64 MiB over two links of 200 Mbit/s and 20 ms.
func layersThroughTiers(b *testing.B, fanoutd string) workCost {
	_, bed := lineBed(b, fanoutd, wan{200, 20 * time.Millisecond, 0})
	return bed.deliver(newParcel(b, "team/app", 1, generatedImage(b, 1, int64(scaled(64*mib)), 4)))
}

// imagesBetweenHarbors delivers 100 small images from one real Harbor to another. The pushes take about as long as the
// delivery and would hide it, so the time begins when the images are published.
func imagesBetweenHarbors(b *testing.B, fanoutd string) workCost {
	p := harborPairOf(b, asInProduction(fanoutd), "sweep: {interval: 1h}\npublish: {repositories: [\"fanout-app-*/**\"]}\n")
	bed := p.testbed(b)
	// Harbor keeps the blobs of earlier runs until its garbage collection, so each run needs new ones.
	parcels := smallImages(b, p.project, newSource().Uint64())
	bed.push(parcels)
	publish := []string{"publish"}
	for _, image := range parcels {
		publish = append(publish, image.ref())
	}
	return bed.measure(parcels, func() {
		if out, errs, code := p.hq.ctlWithStderr(publish...); code != 0 {
			b.Fatalf("publish: exit code %d: %s%s", code, out, errs)
		}
	})
}

// smallImages returns 100 images, ten in each repository. They share a base of 4 MiB, and add three layers of 100 KiB.
func smallImages(b *testing.B, project string, seed uint64) (parcels []parcel) {
	next := func(size int) ggcr.Layer {
		seed++
		return textLayer(b, registrytest.Bytes(seed, size))
	}
	base, count := next(4*mib), scaled(100)
	repos := max(count/10, 1)
	for i := range count {
		img := withLayers(b, empty.Image, base, next(100<<10), next(100<<10), next(100<<10))
		parcels = append(parcels, newParcel(b, fmt.Sprintf("%s/app%d", project, i%repos), i, img))
	}
	return parcels
}

// textLayer returns a layer with one file, which has the content in hexadecimal. So gzip has work to do, as with real
// files, and the layer is about as large as the content.
func textLayer(b *testing.B, content []byte) ggcr.Layer {
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	_ = w.WriteHeader(&tar.Header{Name: "app/data", Mode: 0o644, Size: int64(hex.EncodedLen(len(content)))})
	_, _ = hex.NewEncoder(w).Write(content)
	if err := w.Close(); err != nil {
		b.Fatal(err)
	}
	open := func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(archive.Bytes())), nil }
	layer, err := tarball.LayerFromOpener(open, tarball.WithCompressedCaching)
	if err != nil {
		b.Fatal(err)
	}
	return layer
}

// asInProduction makes a site run a program without the tests' settings for logs and garbage collection.
func asInProduction(fanoutd string) func(*site) {
	return func(s *site) {
		s.binary, s.logLevel, s.env = fanoutd, "info", []string{"GOGC=" + os.Getenv("GOGC")}
	}
}

// loopbackBed starts sites on loopback addresses. The first one is the source.
func loopbackBed(b *testing.B, fanoutd string, specs ...spec) testbed {
	for i := range specs {
		specs[i].laid = asInProduction(fanoutd)
	}
	sites := start(b, specs...)
	bed := testbed{b: b}
	var registries []registryAccess
	for _, sp := range specs {
		s := sites[sp.name]
		bed.agents, registries = append(bed.agents, s), append(registries, registryAccess{addr: s.reg})
		if sp.counted {
			bed.links = append(bed.links, &s.link.down)
		}
	}
	bed.source, bed.targets = registries[0], registries[1:]
	bed.warmUp()
	return bed
}

// lineBed starts headquarters, a province and a city in network namespaces.
func lineBed(b *testing.B, fanoutd string, w wan) (*line, testbed) {
	l := newLineOf(b, fanoutd, w)
	l.attach()
	var registries []registryAccess
	for _, pid := range l.pids {
		transport := remote.WithTransport(plainOnLoopback{transportIn(pid)})
		registries = append(registries, registryAccess{"127.0.0.1:5000", []remote.Option{transport}})
	}
	bed := testbed{b: b, agents: l.agents[:], links: l.arrived[:], source: registries[0], targets: registries[1:]}
	bed.warmUp()
	return l, bed
}
