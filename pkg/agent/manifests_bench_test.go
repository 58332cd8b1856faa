package agent

import (
	"encoding/json"
	"fmt"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/fanout-io/fanout/pkg/registry"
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

// putIndex pushes an index with n children of about the given size each, and returns its digest and the
// size of all manifests.
func (l *live) putIndex(ref string, n, size int) (digest string, total int) {
	l.t.Helper()
	repo := at(ref).Repository
	r, err := name.NewRepository(l.reg+"/"+repo, name.Insecure)
	must(l.t, err)
	index := map[string]any{"schemaVersion": 2, "mediaType": registry.MediaTypeOCIIndex}
	var children []any
	for i := range n {
		d := l.putArtifact(repo, "", map[string]any{"annotations": map[string]string{"n": fmt.Sprint(i),
			"words": strings.Repeat("x", size)}}, right([]byte("layer")))
		children = append(children, map[string]any{"mediaType": d.GetMediaType(), "digest": d.GetDigest(), "size": d.GetSize()})
		total += int(d.GetSize())
	}
	index["manifests"] = children
	content, err := json.Marshal(index)
	must(l.t, err)
	must(l.t, remote.Put(r.Tag(at(ref).Tag), rawIndex(content), via(l.t)))
	return registry.DigestOf(content), total + len(content)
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
				tree["hq/gd"].shows("app/many:1", digest)
				b.ReportMetric(float64(stop())/float64(total), "heap/manifests")
			}
		})
	}
}

type rawIndex []byte

func (m rawIndex) RawManifest() ([]byte, error)        { return m, nil }
func (m rawIndex) MediaType() (types.MediaType, error) { return types.OCIImageIndex, nil }
