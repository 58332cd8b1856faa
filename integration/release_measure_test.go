package integration

import (
	"fmt"
	"io"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	ggcr "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// workCost is the cost of one delivery: the time until all sites show all images, the bytes towards the children on all
// links, the processor time of all agents, and the peak memory of the largest agent. An agent's figures include its
// embedded registry.
type workCost [len(workUnits)]float64

var workUnits = [...]string{"s", "link-MB", "cpu-s", "peak-MiB"}

// testbed is a running tree in which a delivery is measured.
type testbed struct {
	b       *testing.B
	agents  []*site
	links   []*atomic.Int64
	source  registryAccess
	targets []registryAccess
}

// registryAccess is the address of a registry, and the transport or the credentials for it.
type registryAccess struct {
	addr    string
	options []remote.Option
}

// parcel is an image to deliver.
type parcel struct {
	repo, tag string
	image     ggcr.Image
	digest    ggcr.Hash
}

// newParcel also hashes the layers, so that this is not part of the measured time.
func newParcel(b *testing.B, repo string, tag int, img ggcr.Image) parcel {
	digest, err := img.Digest()
	if err != nil {
		b.Fatal(err)
	}
	return parcel{repo, fmt.Sprint(tag), img, digest}
}

func (p parcel) ref() string { return p.repo + ":" + p.tag }

func (t testbed) tag(r registryAccess, p parcel) name.Tag {
	tag, err := name.NewTag(r.addr+"/"+p.ref(), name.Insecure)
	if err != nil {
		t.b.Fatal(err)
	}
	return tag
}

func (t testbed) push(parcels []parcel) {
	for _, p := range parcels {
		if err := remote.Write(t.tag(t.source, p), p.image, t.source.options...); err != nil {
			t.b.Fatal(err)
		}
	}
}

// warmUp delivers a tiny image, so that the sites have connected before a measurement begins.
func (t testbed) warmUp() {
	p := newParcel(t.b, "team/first", 1, image(t.b, 1<<10, 1))
	t.push([]parcel{p})
	t.awaitAll(p)
}

// deliver measures from the start of the first push.
func (t testbed) deliver(parcels ...parcel) workCost {
	return t.measure(parcels, func() { t.push(parcels) })
}

// measure calls begin, and waits until all targets show the images. Then it checks their content.
func (t testbed) measure(parcels []parcel, begin func()) workCost {
	bytesBefore, cpuBefore := t.counters()
	began := time.Now()
	begin()
	t.awaitAll(parcels...)
	took := time.Since(began)
	bytes, cpu := t.counters()
	var peak int64
	for _, s := range t.agents {
		peak = max(peak, s.peakMemory())
	}
	for _, r := range t.targets {
		t.verify(r, parcels)
	}
	cost := workCost{took.Seconds(), float64(bytes-bytesBefore) / 1e6, (cpu - cpuBefore).Seconds(), float64(peak) / mib}
	t.b.ReportMetric(0, "ns/op") // that includes the setup
	for i, unit := range workUnits {
		t.b.ReportMetric(cost[i], unit)
	}
	return cost
}

func (t testbed) counters() (bytes int64, cpu time.Duration) {
	for _, link := range t.links {
		bytes += link.Load()
	}
	for _, s := range t.agents {
		cpu += s.cpuTime()
	}
	return bytes, cpu
}

// awaitAll waits until all targets show some images.
func (t testbed) awaitAll(parcels ...parcel) {
	for _, r := range t.targets {
		for _, p := range parcels {
			t.await(r, p)
		}
	}
}

func (t testbed) await(r registryAccess, p parcel) {
	tag := t.tag(r, p)
	within(t.b, 10*time.Minute, "delivery of "+tag.String(), func() error {
		shown, err := remote.Head(tag, r.options...)
		if err == nil && shown.Digest != p.digest {
			err = fmt.Errorf("it shows %s", shown.Digest)
		}
		return err
	})
}

// verify reads the images from a registry. Unlike requireIntact, it reads a shared layer only once for each repository.
func (t testbed) verify(r registryAccess, parcels []parcel) {
	read := map[name.Digest]bool{}
	for _, p := range parcels {
		repo := t.tag(r, p).Context()
		img, err := remote.Image(repo.Digest(p.digest.String()), r.options...) // it verifies the digest
		if err != nil {
			t.b.Fatal(err)
		}
		manifest, err := img.Manifest()
		if err != nil {
			t.b.Fatal(err)
		}
		for _, d := range append(manifest.Layers, manifest.Config) {
			blob := repo.Digest(d.Digest.String())
			if read[blob] {
				continue
			}
			read[blob] = true
			if err := verifyBlob(blob, r.options...); err != nil {
				t.b.Fatalf("%s: %v", blob, err)
			}
		}
	}
}

// verifyBlob reads a blob. The client checks the digest.
func verifyBlob(ref name.Digest, options ...remote.Option) error {
	layer, err := remote.Layer(ref, options...)
	if err != nil {
		return err
	}
	blob, err := layer.Compressed()
	if err != nil {
		return err
	}
	defer blob.Close()
	_, err = io.Copy(io.Discard, blob)
	return err
}

// medianOf returns the median of one figure of some runs.
func medianOf[T any](runs []T, figure func(T) float64) float64 {
	var all []float64
	for _, run := range runs {
		all = append(all, figure(run))
	}
	slices.Sort(all)
	return (all[(len(all)-1)/2] + all[len(all)/2]) / 2
}
