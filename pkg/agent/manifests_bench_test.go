package agent

import (
	"fmt"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"testing"
	"time"
)

// peakHeap measures the live heap until stop is called. stop returns its largest growth. The garbage
// collector runs often meanwhile.
func peakHeap() (stop func() uint64) {
	percent := debug.SetGCPercent(50)
	runtime.GC()
	sample := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(sample)
	before, peak := sample[0].Value.Uint64(), uint64(0)
	end := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			metrics.Read(sample)
			peak = max(peak, sample[0].Value.Uint64())
			select {
			case <-end:
				return
			case <-time.After(5 * time.Millisecond):
			}
		}
	})
	return func() uint64 {
		close(end)
		wg.Wait()
		debug.SetGCPercent(percent)
		return peak - min(before, peak)
	}
}

// BenchmarkManifests_Heap reports the memory that the delivery of one tag with many manifests takes,
// relative to their size. The process has two agents and their registries.
func BenchmarkManifests_Heap(b *testing.B) {
	for _, shape := range []struct{ n, size int }{{20, 3 << 20}, {1000, 22 << 10}} {
		b.Run(fmt.Sprintf("%dx%dKiB", shape.n, shape.size>>10), func(b *testing.B) {
			for range b.N {
				tree := runTree(b, map[string]*gate{"hq/gd": {url: embeddedRegistry(b)}}, "hq", "hq/gd")
				stop := peakHeap()
				digest, total := tree["hq"].putIndex("app/many:1", shape.n, shape.size)
				tree["hq/gd"].waitServes("app/many:1", digest)
				b.ReportMetric(float64(stop())/float64(total), "heap/manifests")
			}
		})
	}
}
