package integration

import (
	"bytes"
	"compress/gzip"
	"flag"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/crane"
	"github.com/google/go-containerregistry/pkg/name"
	ggcr "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
)

var (
	deltasDir  = flag.String("deltas.dir", "", "BenchmarkDeltas and BenchmarkHistory: the directory that testdata/updates.sh has filled")
	deltasMbit = flag.Float64("deltas.mbit", 10, "BenchmarkDeltas and BenchmarkHistory: the rate of each link in Mbit/s")
	deltasMode = flag.String("deltas.mode", "auto", "BenchmarkDeltas and BenchmarkHistory: the agents' key delta: auto, always or never")
)

// BenchmarkDeltas measures what real updates cost on the links from headquarters to a province and on to a city.
// Its sub-benchmarks are PAIR/BUILDER:
//
//	integration/testdata/updates.sh /tmp/updates
//	go test ./integration -run '^$' -bench '^BenchmarkDeltas$/./docker' -benchtime 1x -timeout 2h \
//		-args -deltas.dir /tmp/updates
func BenchmarkDeltas(b *testing.B) {
	checkDeltaFlags(b)
	blobs, err := filepath.Glob(filepath.Join(*deltasDir, "*", "new.*.gz"))
	if err != nil || len(blobs) == 0 {
		b.Fatalf("%s has no updates: run testdata/updates.sh for it", *deltasDir)
	}
	costs := map[string][]updateCost{}
	for _, blob := range blobs {
		dir, builder := filepath.Dir(blob), strings.Split(filepath.Base(blob), ".")[1]
		b.Run(filepath.Base(dir)+"/"+builder, func(b *testing.B) {
			base := filepath.Join(dir, "old."+builder+".gz")
			ref, layers := "team/app:2", []string{blob}
			switch filepath.Base(dir) {
			case "other_repo":
				ref = "team/billing:1"
			case "new_step":
				layers = []string{base, blob}
			}
			old, next := updateImage(b, base), updateImage(b, layers...)
			var cost updateCost
			for b.Loop() {
				cost = newUpdateLine(b, old).update(ref, next)
			}
			b.ReportMetric(0, "ns/op") // most of that is the setup
			b.ReportMetric(float64(cost.layer), "B/layer")
			b.ReportMetric(float64(cost.links[0]), "B/to-province")
			b.ReportMetric(float64(cost.links[1]), "B/to-city")
			b.ReportMetric(cost.factor(), "layer/sent")
			b.ReportMetric(cost.seconds, "s/update")
			costs[builder], costs["all"] = append(costs[builder], cost), append(costs["all"], cost)
		})
	}
	for _, builder := range slices.Sorted(maps.Keys(costs)) {
		c := costs[builder]
		fmt.Printf("median of %d updates, %s: %.2f layer/sent, %.2f s/update\n", len(c), builder,
			medianOf(c, updateCost.factor), medianOf(c, func(c updateCost) float64 { return c.seconds }))
	}
}

func checkDeltaFlags(b *testing.B) {
	switch {
	case *deltasDir == "":
		b.Skip("this benchmark needs -deltas.dir: see testdata/updates.sh")
	case os.Geteuid() != 0:
		b.Skip("this benchmark makes network namespaces, which needs root")
	case *deltasMbit <= 0:
		b.Fatal("-deltas.mbit must be above 0")
	case !slices.Contains([]string{"auto", "always", "never"}, *deltasMode):
		b.Fatal("-deltas.mode must be auto, always or never")
	}
}

// updateCost is the result of one update.
type updateCost struct {
	layer   int64    // the size of the top layer
	links   [2]int64 // all bytes that arrived at the province and at the city, with the headers of their packets
	seconds float64  // from the start of the push until the city shows the image
}

// factor returns the size of the layer divided by the bytes on the busier link.
func (c updateCost) factor() float64 { return float64(c.layer) / float64(max(c.links[0], c.links[1])) }

// updateLayers spares updateImage from hashing a file again.
var updateLayers = map[string]ggcr.Layer{}

// updateImage returns an image whose layers are gzip files, byte for byte.
func updateImage(b *testing.B, files ...string) ggcr.Image {
	img, err := mutate.ConfigFile(empty.Image, &ggcr.ConfigFile{
		OS: "linux", Architecture: "amd64", RootFS: ggcr.RootFS{Type: "layers"},
		Config: ggcr.Config{Env: []string{"PATH=/usr/bin:/bin"}, Cmd: []string{"app"}},
	})
	for _, file := range files {
		if err == nil && updateLayers[file] == nil {
			updateLayers[file], err = tarball.LayerFromFile(file)
		}
		if err == nil {
			img, err = mutate.Append(img, mutate.Addendum{Layer: updateLayers[file], History: ggcr.History{CreatedBy: "COPY /out /"}})
		}
	}
	if err != nil {
		b.Fatal(err)
	}
	return img
}

func newDeltaLine(b *testing.B) *line {
	l := newLine(b, wan{*deltasMbit, 20 * time.Millisecond, 0}, "delta: "+*deltasMode)
	l.attach()
	return l
}

// newUpdateLine returns three sites that have an image as team/app:1.
func newUpdateLine(b *testing.B, old ggcr.Image) *line {
	l := newDeltaLine(b)
	l.preload(old)
	return l
}

// preload gives all sites an image as team/app:1.
func (l *line) preload(old ggcr.Image) {
	// The old image would need minutes on the links, so each registry gets it directly, headquarters last.
	for _, pid := range slices.Backward(l.pids[:]) {
		l.pushIn(pid, "team/app:1", old)
	}
	// Links in use have carried other images, from which the agents know their rates. This one takes a second.
	l.push("team/other:1", int64(min(l.wan.mbit*1e6/8, 64<<20)), 1)
	l.ctl("publish team/app:1 team/other:1 --wait --timeout 5m")
	if l.b.Failed() {
		l.b.FailNow()
	}
}

func (l *line) pushIn(pid int, ref string, img ggcr.Image) {
	if err := crane.Push(img, "127.0.0.1:5000/"+ref, crane.WithTransport(transportIn(pid))); err != nil {
		l.b.Fatal(err)
	}
}

// update pushes an image to headquarters, and measures its delivery.
func (l *line) update(ref string, img ggcr.Image) updateCost {
	digest, err := img.Digest()
	if err != nil {
		l.b.Fatal(err)
	}
	manifest, err := img.Manifest()
	if err != nil {
		l.b.Fatal(err)
	}
	top := manifest.Layers[len(manifest.Layers)-1]
	cost := updateCost{layer: top.Size}
	began, before := time.Now(), [2]int64{l.arrived[0].Load(), l.arrived[1].Load()}
	l.pushIn(l.pids[0], ref, img)
	cost.seconds = l.await(began, ref, digest.String())
	// The province may finish after the city, and its bytes count too.
	l.ctl("publish " + ref + " --wait --timeout 10m")
	for i, arrived := range l.arrived {
		cost.links[i] = arrived.Load() - before[i]
	}
	for _, pid := range l.pids[1:] {
		if err := verifyBlobIn(pid, strings.Split(ref, ":")[0]+"@"+top.Digest.String()); err != nil {
			l.b.Fatal(err)
		}
	}
	return cost
}

// verifyBlobIn reads a blob from the registry in a namespace. The client checks the digest.
func verifyBlobIn(pid int, ref string) error {
	blob, err := name.NewDigest("127.0.0.1:5000/" + ref)
	if err != nil {
		return err
	}
	return verifyBlob(blob, remote.WithTransport(transportIn(pid)))
}

// BenchmarkDeltaMemory updates a layer of 4 GiB by a delta, and reports the maximum memory of the agents at both ends,
// which includes their registries.
func BenchmarkDeltaMemory(b *testing.B) {
	if strings.HasPrefix(os.TempDir(), "/dev/shm") {
		b.Skip("this benchmark writes 30 GiB: set TMPDIR to a directory on a disk")
	}
	b.Setenv("GOGC", "100") // as in production
	for b.Loop() {
		sites := start(b, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd", extra: "delta: always\n"})
		hq, gd := sites["hq-a"], sites["gd-a"]
		for version := range 2 {
			layer, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) { return hugeLayer(version), nil })
			if err != nil {
				b.Fatal(err)
			}
			img, err := mutate.AppendLayers(empty.Image, layer)
			if err != nil {
				b.Fatal(err)
			}
			ref := fmt.Sprintf("bench/model:%d", version)
			digest := push(b, hq, ref, img)
			within(b, 20*time.Minute, "delivery", func() error { return checkServes(b, gd, ref, digest) })
		}
		if gd.metric(`fanout_delta_layers_total{result="rebuilt"}`) != 1 {
			b.Fatal("the layer did not come as a delta")
		}
		b.ReportMetric(gd.metric(`fanout_transfer_link_bytes_total{reason="delta"}`)/(1<<20), "MiB-delta")
		b.ReportMetric(float64(hq.peakMemory())/(1<<20), "MiB-maker")
		b.ReportMetric(float64(gd.peakMemory())/(1<<20), "MiB-receiver")
	}
}

// hugeLayer returns a version of a gzip file of 4 GiB. Members of text alternate with random ones, of which each version
// changes one in 64.
func hugeLayer(version int) io.ReadCloser {
	var text bytes.Buffer
	z := gzip.NewWriter(&text)
	for i := range 60_000 {
		fmt.Fprintf(z, "value%x = %d\n", i*i, i%1000/999*version)
	}
	_ = z.Close()
	r, w := io.Pipe()
	go func() {
		z, _ := gzip.NewWriterLevel(w, gzip.NoCompression)
		var err error
		for i := 0; i < 512 && err == nil; i++ {
			seed := [32]byte{byte(i), byte(i >> 8)}
			if i%64 == 0 {
				seed[2] = byte(version)
			}
			z.Reset(w)
			_, err = io.CopyN(z, rand.NewChaCha8(seed), 8<<20)
			_ = z.Close()
			_, _ = w.Write(text.Bytes())
		}
		w.CloseWithError(err)
	}()
	return r
}
