package integration

import (
	"fmt"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/crane"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// BenchmarkOneHop delivers an image of 4 × 64 MiB from headquarters to a province, and copies the same image
// with crane between two registries of the same type.
func BenchmarkOneHop(b *testing.B) {
	const size, layers = 64 << 20, 4
	sites := start(b, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"})
	plain := start(b, spec{name: "x-a", group: "x"})["x-a"]
	var fanout, copied, used time.Duration
	var allocated, objects float64
	heap := func(what string) float64 { return sites["hq-a"].metric(what) + sites["gd-a"].metric(what) }
	const bytesMetric, objectsMetric = "go_memstats_alloc_bytes_total", "go_memstats_mallocs_total"
	for i := 0; b.Loop(); i++ {
		img := generatedImage(b, byte(16*i), size, layers)
		ref := fmt.Sprintf("bench/hop:%d", i)
		before := sites["hq-a"].cpuTime() + sites["gd-a"].cpuTime()
		heldBytes, heldObjects := heap(bytesMetric), heap(objectsMetric)
		digest := push(b, sites["hq-a"], ref, img)
		begin := time.Now()
		awaitClosely(b, sites["gd-a"], ref, digest)
		fanout += time.Since(begin)
		used += sites["hq-a"].cpuTime() + sites["gd-a"].cpuTime() - before
		allocated, objects = allocated+heap(bytesMetric)-heldBytes, objects+heap(objectsMetric)-heldObjects
		begin = time.Now()
		if err := crane.Copy(sites["hq-a"].reg+"/"+ref, plain.reg+"/"+ref, crane.Insecure, crane.WithTransport(remote.DefaultTransport)); err != nil {
			b.Fatal(err)
		}
		copied += time.Since(begin)
	}
	mib := float64(b.N) * layers * size / (1 << 20)
	b.ReportMetric(mib/fanout.Seconds(), "MiB/s")
	b.ReportMetric(mib/copied.Seconds(), "crane-MiB/s")
	b.ReportMetric(fanout.Seconds()/copied.Seconds(), "time/crane")
	b.ReportMetric(allocated/(1<<20)/(mib/1024), "MiB-allocated/GiB")
	b.ReportMetric(used.Seconds()/(mib/1024), "cpu-s/GiB") // includes the push to headquarters' registry
	b.ReportMetric(objects/(mib/1024), "allocations/GiB")
}

// awaitClosely waits until a site serves an image. It asks every 10 ms, because the pauses of within would add a tenth to
// a delivery of one second.
func awaitClosely(b *testing.B, s *site, ref, digest string) {
	deadline := time.Now().Add(waitLimit)
	for range time.Tick(10 * time.Millisecond) {
		err := checkServes(b, s, ref, digest)
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			b.Fatalf("delivery: not within %s: %v", waitLimit, err)
		}
	}
}

// BenchmarkCutThrough sends one layer through three tiers over links of a fixed rate. At best, this takes as
// long as one link needs. If each tier waited for the whole blob, it would take twice as long.
func BenchmarkCutThrough(b *testing.B) {
	const size, perSecond = 64 << 20, 16 << 20
	sites := start(b,
		spec{name: "hq-a", group: "hq", counted: true}, spec{name: "gd-a", group: "hq/gd", counted: true},
		spec{name: "sz-a", group: "hq/gd/sz"}, spec{name: "fs-a", group: "hq/gd/fs"},
	)
	sites["hq-a"].link.throttle(perSecond)
	sites["gd-a"].link.throttle(2 * perSecond) // two cities share the proxy
	var province, cities time.Duration
	for i := 0; b.Loop(); i++ {
		ref := fmt.Sprintf("bench/cut:%d", i)
		digest := push(b, sites["hq-a"], ref, generatedImage(b, byte(50+i), size, 1))
		begin := time.Now()
		within(b, 10*time.Minute, "delivery to the province", func() error { return checkServes(b, sites["gd-a"], ref, digest) })
		province += time.Since(begin)
		for _, city := range []string{"sz-a", "fs-a"} {
			within(b, 10*time.Minute, "delivery to the city", func() error { return checkServes(b, sites[city], ref, digest) })
		}
		cities += time.Since(begin)
	}
	best := float64(b.N) * size / perSecond
	b.ReportMetric(province.Seconds()/best, "province/best")
	b.ReportMetric(cities.Seconds()/best, "last-city/best")
	b.ReportMetric((cities-province).Seconds()*1000/float64(b.N), "ms-province-to-last-city")
}

// BenchmarkSmallPublish measures the time from the end of a push of some KiB until the city of a three-tier
// fabric shows it.
func BenchmarkSmallPublish(b *testing.B) {
	sites := start(b, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "sz-a", group: "hq/gd/sz"})
	var took time.Duration
	for i := 0; b.Loop(); i++ {
		ref := fmt.Sprintf("bench/small:%d", i)
		digest := push(b, sites["hq-a"], ref, image(b, 4<<10, 2))
		begin := time.Now()
		within(b, 10*time.Minute, "delivery", func() error { return checkServes(b, sites["sz-a"], ref, digest) })
		took += time.Since(begin)
	}
	b.ReportMetric(float64(took.Milliseconds())/float64(b.N), "ms/publish")
}

// BenchmarkPeakMemory sends layers of 128 MiB, 512 MiB and 2 GiB through a province, and compares the maximum
// memory of its agent, which includes the registry.
func BenchmarkPeakMemory(b *testing.B) {
	for b.Loop() {
		sites := start(b, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "sz-a", group: "hq/gd/sz"})
		var peaks []int64
		for i, size := range []int64{128 << 20, 512 << 20, 2 << 30} {
			ref := fmt.Sprintf("bench/layer:%d", i)
			digest := push(b, sites["hq-a"], ref, generatedImage(b, byte(100+i), size, 1))
			within(b, 10*time.Minute, "delivery", func() error { return checkServes(b, sites["sz-a"], ref, digest) })
			peaks = append(peaks, sites["gd-a"].peakMemory())
		}
		b.ReportMetric(float64(peaks[0])/(1<<20), "MiB-at-128MiB")
		b.ReportMetric(float64(peaks[1])/(1<<20), "MiB-at-512MiB")
		b.ReportMetric(float64(peaks[2])/(1<<20), "MiB-at-2GiB")
		b.ReportMetric(float64(peaks[2])/float64(peaks[1]), "growth-from-512MiB")
	}
}
