package integration

import (
	"context"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/crane"
	ggcr "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

const (
	// The city keeps keptVersion, and its clients ask for oldVersion.
	oldVersion  = "team/app:1"
	keptVersion = "team/app:2"
	// demandTimeout ends a measured pull. It is five times what 200 MB need on one link.
	demandTimeout = 400 * time.Second
)

// BenchmarkOnDemand pulls an image that a city lacks over two links of 20 Mbit/s, through fanout and through two chained
// pull-through caches of distribution. It prints a table for each part.
func BenchmarkOnDemand(b *testing.B) {
	if os.Geteuid() != 0 {
		b.Skip("this benchmark makes network namespaces, which needs root")
	}
	if _, err := exec.LookPath("docker-registry"); err != nil {
		b.Skipf("this benchmark needs the distribution registry: %v", err)
	}
	b.Run("cold", func(b *testing.B) {
		const size, layers = 200e6, 4
		old, kept := generatedImage(b, 1, size/layers, layers), image(b, 1<<10, 1)
		for b.Loop() {
			comparePulls(b, old, kept, size, []int{1, 20})
		}
	})
	b.Run("version", func(b *testing.B) {
		base, changed := image(b, 5e6, 1), versionedLayer(b, 1)
		old, kept := withLayers(b, base, changed), withLayers(b, base, versionedLayer(b, 2))
		size, err := changed.Size()
		if err != nil {
			b.Fatal(err)
		}
		for b.Loop() {
			comparePulls(b, old, kept, size, []int{1})
		}
	})
}

// comparePulls pulls an old image in cities that have a newer one, and lack so many bytes of its layers. Each row of
// the table has its own sites and links, and all run at the same time.
func comparePulls(b *testing.B, old, kept ggcr.Image, lacking int64, clientCounts []int) {
	var runs []demandRun
	for _, clients := range clientCounts {
		for _, throughCaches := range []bool{false, true} {
			run := demandRun{line: newKernelLine(b, 20), clients: clients, throughCaches: throughCaches}
			run.prepare(old, kept)
			runs = append(runs, run)
		}
	}
	rows := make([]string, len(runs))
	var running sync.WaitGroup
	for i, run := range runs {
		running.Go(func() { rows[i] = run.measure(lacking) })
	}
	running.Wait()
	b.ReportMetric(0, "ns/op") // it would include the setup
	fmt.Printf("\nThe city lacks %.1f MB.\n", float64(lacking)/1e6)
	fmt.Printf("| through | clients | time, s | to the province, MB | to the city, MB |\n%s\n", strings.Join(rows, "\n"))
}

// newKernelLine is like newLine, but the kernel limits the links, and they have no delay. On a busy machine, this process
// can't carry the packets of eight links at their full rate.
func newKernelLine(b *testing.B, mbit float64) *line {
	l := &line{b: b, wan: wan{mbit: mbit}, dir: b.TempDir(), fanoutd: chosenAgent()}
	for i := range l.pids {
		pid, err := namespace(b, 0, "ip link set lo up; ip addr add "+lineAddr(i)+"/32 dev lo")
		if err != nil {
			b.Skipf("this benchmark makes network namespaces, which is not possible here: %v", err)
		}
		l.pids[i] = pid
	}
	const setUp = `
		ip link set %[1]s up gso_max_segs 8
		ip route add %[2]s dev %[1]s src %[3]s congctl %[4]s
		tc qdisc add dev %[1]s root tbf rate %[5]gmbit burst 64k latency 250ms`
	for lower := 1; lower < len(l.pids); lower++ {
		upper := lower - 1
		shellIn(b, l.pids[upper], "ip link add down0 type veth peer name up0 netns %d", l.pids[lower])
		shellIn(b, l.pids[upper], setUp, "down0", lineAddr(lower), lineAddr(upper), *slowCongestion, mbit)
		shellIn(b, l.pids[lower], setUp, "up0", lineAddr(upper), lineAddr(lower), *slowCongestion, mbit)
	}
	shellIn(b, l.pids[0], "%s/fanoutctl ca init --dir %s/ca --trust-domain slow.test", binaries, l.dir)
	l.agents[0] = startIn(b, l.fanoutd, l.pids[0], l.dir, "hq-a", "hq", lineAddr(0), "")
	return l
}

// demandRun is one row of comparePulls.
type demandRun struct {
	*line
	clients       int
	throughCaches bool // the province and the city run distribution instead of fanout
}

// prepare gives headquarters both images. Then it starts the province and the city, which get only the newer one.
func (r demandRun) prepare(old, kept ggcr.Image) {
	r.pushIn(r.pids[0], oldVersion, old)
	r.ctl("publish " + oldVersion)
	r.pushIn(r.pids[0], keptVersion, kept)
	r.ctl("publish " + keptVersion)
	if r.throughCaches {
		r.startCache(1)
		r.startCache(2)
	} else {
		r.ctl("apply -f " + writeOnDemandSettings(r.b))
		r.attach()
	}
	eventually(r.b, "the city serves the newer image", func() error { return r.pull(r.b.Context(), 1, keptVersion) })
	r.ctl("publish --wait " + keptVersion)
	r.waitIdle()
}

// startCache starts a pull-through cache of the registry one tier above.
func (r demandRun) startCache(tier int) {
	const format = `
version: 0.1
storage: {filesystem: {rootdirectory: %q}}
http: {addr: "0.0.0.0:5000"}
proxy: {remoteurl: "http://%s:5000"}
`
	b, dir, pid := r.b, r.b.TempDir(), r.pids[tier]
	config := filepath.Join(dir, "config.yaml")
	if err := os.WriteFile(config, fmt.Appendf(nil, format, dir, lineAddr(tier-1)), 0o600); err != nil {
		b.Fatal(err)
	}
	cmd := exec.Command("nsenter", "-t", fmt.Sprint(pid), "-n", "docker-registry", "serve", config)
	if err := cmd.Start(); err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	eventually(b, "the cache answers", func() error { return answersIn(pid, "http://127.0.0.1:5000/v2/") })
}

// carried returns the bytes that a tier has sent to the one below, with the headers of their packets.
func (r demandRun) carried(tier int) int64 {
	link := shapedLink{b: r.b, router: r.pids[tier]}
	return link.sent()
}

// waitIdle waits for a second without content on the links. A cache may still fill after its client has finished.
func (r demandRun) waitIdle() {
	total := func() int64 { return r.carried(0) + r.carried(1) }
	eventually(r.b, "the links are idle", func() error {
		before := total()
		time.Sleep(time.Second)
		if carried := total() - before; carried > chatter {
			return fmt.Errorf("they carry %d bytes a second", carried)
		}
		return nil
	})
}

func (r demandRun) pull(ctx context.Context, clients int, ref string) error {
	return pullTogether(clients, "127.0.0.1:5000/"+ref, crane.WithTransport(transportIn(r.pids[2])), crane.WithContext(ctx))
}

// measure returns the time and the bytes until the last client has the old image, with their ratios to what the
// lacking bytes need on one link.
func (r demandRun) measure(lacking int64) string {
	through := "fanout"
	if r.throughCaches {
		through = "distribution"
	}
	ctx, cancel := context.WithTimeout(r.b.Context(), demandTimeout)
	defer cancel()
	began, before := time.Now(), [2]int64{r.carried(0), r.carried(1)}
	err := r.pull(ctx, r.clients, oldVersion)
	seconds := time.Since(began).Seconds()

	took := fmt.Sprintf("%.1f (%.2f ×)", seconds, seconds/r.limit(lacking))
	switch {
	case r.throughCaches && ctx.Err() != nil:
		took = "stopped after " + took
	case err != nil:
		took = "failed after " + took
		r.b.Errorf("%d clients through %s: %v", r.clients, through, err)
	}
	row := fmt.Sprintf("| %s | %d | %s |", through, r.clients, took)
	for link := range before {
		carried := float64(r.carried(link) - before[link])
		row += fmt.Sprintf(" %.1f (%.2f ×) |", carried/1e6, carried/float64(lacking))
	}
	return row
}

// versionedLayer returns a gzip layer with 200 files of random text. Each version replaces one file in twenty.
func versionedLayer(b *testing.B, version byte) ggcr.Layer {
	files := map[string][]byte{}
	for i := range 200 {
		seed := [32]byte{byte(i)}
		if i%20 == 0 {
			seed[1] = version
		}
		content := make([]byte, 50_000)
		_, _ = rand.NewChaCha8(seed).Read(content) // it never fails
		files[fmt.Sprint("app/file", i)] = hex.AppendEncode(nil, content)
	}
	l, err := crane.Layer(files)
	if err != nil {
		b.Fatal(err)
	}
	return l
}

// BenchmarkOnDemandMemory pulls ever larger layers on demand, and reports the maximum memory of the city's agent, which
// includes its registry.
func BenchmarkOnDemandMemory(b *testing.B) {
	b.Setenv("GOGC", "") // as in production
	sizes := []int64{64, 256, 1024}
	refOf := func(size int64) string { return fmt.Sprintf("team/app:%dMiB", size) }
	for b.Loop() {
		hq := start(b, spec{name: "hq-a", group: "hq"})["hq-a"]
		hq.mustCtl("apply", "-f", writeOnDemandSettings(b))
		for i, size := range sizes {
			push(b, hq, refOf(size), generatedImage(b, byte(i), size*mib, 1))
			hq.mustCtl("publish", refOf(size))
		}
		kept := push(b, hq, keptVersion, image(b, 1<<10, 1))
		hq.mustCtl("publish", keptVersion)

		gd := prepareSite(b, hq, spec{name: "gd-a", group: "hq/gd"})
		sz := prepareSite(b, gd, spec{name: "sz-a", group: "hq/gd/sz"})
		for _, s := range []*site{gd, sz} {
			s.start()
			b.Cleanup(s.stop)
			waitServes(b, s, keptVersion, kept)
		}
		b.ReportMetric(float64(sz.peakMemory())/mib, "MiB-before")
		var peaks []float64
		for _, size := range sizes {
			before := sz.receivedBytes()
			if err := pullLayers(sz.reg+"/"+refOf(size), crane.WithTransport(remote.DefaultTransport)); err != nil {
				b.Fatal(err)
			}
			if sz.receivedBytes()-before < float64(size*mib) {
				b.Fatalf("%s did not come on demand", refOf(size))
			}
			peak := float64(sz.peakMemory()) / mib
			b.ReportMetric(peak, fmt.Sprintf("MiB-at-%dMiB", size))
			peaks = append(peaks, peak)
		}
		b.ReportMetric(peaks[len(peaks)-1]/peaks[0], "largest/smallest")
	}
}

// writeOnDemandSettings returns the path of a file with onDemandSettings.
func writeOnDemandSettings(b *testing.B) string {
	file := filepath.Join(b.TempDir(), "settings.yaml")
	if err := os.WriteFile(file, []byte(onDemandSettings), 0o600); err != nil {
		b.Fatal(err)
	}
	return file
}
