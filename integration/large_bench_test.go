package integration

import (
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/crane"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

var largeGiB = flag.Int64("large.gib", 0, "BenchmarkLargeLayer: the size of the layer in GiB")

// largeLimit bounds the delivery of a large layer.
const largeLimit = time.Hour

// BenchmarkLargeLayer delivers one layer between embedded registries. Each site needs the disk space for a copy.
//
//	TMPDIR=/var/tmp go test ./integration -run '^$' -bench LargeLayer/tiers -benchtime 1x -timeout 1h -args -large.gib 8
func BenchmarkLargeLayer(b *testing.B) {
	if *largeGiB < 1 || os.Getenv("TMPDIR") == "" {
		b.Skip("this benchmark needs -large.gib, and TMPDIR on a disk")
	}

	size := *largeGiB << 30
	b.Run("tiers", func(b *testing.B) {
		for b.Loop() {
			largeLayerThroughTiers(b, size)
		}
	})
	b.Run("killed", func(b *testing.B) {
		for b.Loop() {
			largeLayerToKilledCity(b, size)
		}
	})
}

// largeLayerThroughTiers delivers a layer to a province and a city, and then lets crane copy it twice.
func largeLayerThroughTiers(b *testing.B, size int64) {
	const ref = "ai/model:1"
	production := asInProduction(chosenAgent())
	sites := start(b,
		spec{name: "hq-a", group: "hq", laid: production},
		spec{name: "gd-a", group: "hq/gd", laid: production},
		spec{name: "sz-a", group: "hq/gd/sz", laid: production},
	)
	below := map[string]*site{"province": sites["gd-a"], "city": sites["sz-a"]}

	digest := push(b, sites["hq-a"], ref, generatedImage(b, 1, size, 1))
	began := time.Now()
	for _, s := range below {
		within(b, largeLimit, "delivery", func() error { return checkServes(b, s, ref, digest) })
	}
	took := time.Since(began)

	// The counters include the start of each agent, which costs little beside a large layer.
	for name, s := range below {
		b.ReportMetric(s.cpuTime().Seconds()/float64(size>>30), name+"-cpu-s/GiB")
		b.ReportMetric(float64(s.writtenBytes())/float64(size), name+"-written/size")
		b.ReportMetric(float64(s.storedBytes())/float64(size), name+"-kept/size")
		b.ReportMetric(float64(s.peakMemory())/mib, name+"-peak-MiB")

		s.stop()
		if err := os.RemoveAll(s.dir); err != nil {
			b.Fatal(err)
		}
	}

	plain := start(b, spec{name: "x-a", group: "x", laid: production}, spec{name: "y-a", group: "y", laid: production})
	began = time.Now()
	from := sites["hq-a"]
	for _, to := range []*site{plain["x-a"], plain["y-a"]} {
		err := crane.Copy(from.reg+"/"+ref, to.reg+"/"+ref, crane.Insecure, crane.WithTransport(remote.DefaultTransport))
		if err != nil {
			b.Fatal(err)
		}
		from = to
	}

	b.ReportMetric(0, "ns/op") // that includes the setup
	b.ReportMetric(took.Seconds(), "s")
	b.ReportMetric(took.Seconds()/time.Since(began).Seconds(), "time/crane")
}

// largeLayerToKilledCity kills a city that has half of a layer, and starts it again.
func largeLayerToKilledCity(b *testing.B, size int64) {
	const ref = "ai/model:1"
	production := asInProduction(chosenAgent())
	sites := start(b,
		spec{name: "hq-a", group: "hq", laid: production, counted: true},
		spec{name: "sz-a", group: "hq/sz", laid: production},
	)
	city := sites["sz-a"]
	link := &sites["hq-a"].link.down

	digest := push(b, sites["hq-a"], ref, generatedImage(b, 1, size, 1))
	within(b, largeLimit, "half of the layer", func() error {
		if sent := link.Load(); sent < size/2 {
			return fmt.Errorf("the link has carried %d bytes", sent)
		}
		return nil
	})
	peak := city.peakMemory()
	city.kill()
	sentBeforeKill := link.Load()
	if sentBeforeKill >= size {
		b.Fatal("the layer has arrived before the kill: raise -large.gib")
	}

	city.start()
	city.waitReady()
	within(b, largeLimit, "delivery", func() error { return checkServes(b, city, ref, digest) })
	requireIntact(b, city, "ai/model", digest)

	b.ReportMetric(0, "ns/op") // that includes the setup
	b.ReportMetric(float64(sentBeforeKill)/float64(size), "sent-before-kill/size")
	b.ReportMetric(float64(link.Load())/float64(size), "sent/size")
	b.ReportMetric(float64(city.storedBytes())/float64(size), "kept/size")
	b.ReportMetric(float64(max(peak, city.peakMemory()))/mib, "peak-MiB")
}

// writtenBytes returns how many bytes the agent has written to a disk.
func (s *site) writtenBytes() int64 {
	counters, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(s.pid()), "io"))
	if err != nil {
		s.t.Fatal(err)
	}

	_, value, _ := strings.Cut(string(counters), "\nwrite_bytes:")
	var written int64
	if _, err := fmt.Sscan(value, &written); err != nil {
		s.t.Fatalf("reading write_bytes: %v", err)
	}
	return written
}

// storedBytes returns the size of all files of the site.
func (s *site) storedBytes() (total int64) {
	// The agent is running, so a file may vanish during the walk.
	_ = filepath.WalkDir(s.dir, func(_ string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return nil
		}
		if info, err := entry.Info(); err == nil {
			total += info.Size()
		}
		return nil
	})
	return total
}
