package integration

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

// BenchmarkSecured delivers the same images in two trees: one without TLS, and one with certificates and signed
// records.
func BenchmarkSecured(b *testing.B) {
	const size, layers = 64 << 20, 4
	issue, keys := newAuthority(b), filepath.Join(b.TempDir(), "trust")
	if out, err := exec.Command(filepath.Join(binaries, "fanoutctl"), "trust", "init", "--dir", keys).CombinedOutput(); err != nil {
		b.Fatalf("%v: %s", err, out)
	}
	secured := func(name, group, trust string) spec {
		return spec{name: name, group: group, extra: tlsConfig(issue("--group", group, "--site", name)) + "trust: {root: " + keys + "/root.pub, " + trust + "}\n"}
	}
	trees := []map[string]*site{
		start(b, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"}),
		start(b, secured("hq-a", "hq", "key: "+keys+"/signing.key"), secured("gd-a", "hq/gd", "records: signed")),
	}
	var took, used [2]time.Duration
	cpu := func(sites map[string]*site) time.Duration { return sites["hq-a"].cpuTime() + sites["gd-a"].cpuTime() }
	for i := 0; b.Loop(); i++ {
		img, ref := generatedImage(b, byte(16*i), size, layers), fmt.Sprintf("bench/secured:%d", i)
		for k := range trees {
			n := (i + k) % 2 // each tree is first in half of the runs
			sites, before := trees[n], cpu(trees[n])
			digest := push(b, sites["hq-a"], ref, img)
			begin := time.Now()
			within(b, 10*time.Minute, "delivery", func() error { return checkServes(b, sites["gd-a"], ref, digest) })
			took[n] += time.Since(begin)
			used[n] += cpu(sites) - before
		}
	}
	b.ReportMetric(took[1].Seconds()/took[0].Seconds(), "time/plain")
	b.ReportMetric(used[1].Seconds()/used[0].Seconds(), "cpu/plain") // includes the push to headquarters' registry
	b.ReportMetric(float64(b.N)*layers*size/(1<<20)/took[1].Seconds(), "MiB/s")
}
