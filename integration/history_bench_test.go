package integration

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

var historyRegsync = flag.String("history.regsync", "", "BenchmarkHistory: the program regsync, which then copies the same pushes")

// BenchmarkHistory pushes ten releases of three services, one after another, and counts all bytes that arrive at a new city.
//
//	integration/testdata/updates.sh /tmp/updates history
//	go test ./integration -run '^$' -bench '^BenchmarkHistory$' -benchtime 1x -timeout 2h \
//		-args -deltas.dir /tmp/updates -history.regsync "$(which regsync)"
func BenchmarkHistory(b *testing.B) {
	checkDeltaFlags(b)
	history, err := os.ReadFile(filepath.Join(*deltasDir, "history.txt"))
	if err != nil {
		b.Fatalf("run testdata/updates.sh for %s: %v", *deltasDir, err)
	}
	for b.Loop() {
		l, seen, sums := newDeltaLine(b), map[string]bool{}, map[string][3]int64{}
		for push := range strings.Lines(string(history)) {
			ref, files := strings.Fields(push)[0], strings.Fields(push)[1:]
			var cost [3]int64 // the layers that are new, and the bytes of fanout and of regsync
			for i := range files {
				files[i] = filepath.Join(*deltasDir, files[i])
				if info, err := os.Stat(files[i]); err == nil && !seen[files[i]] {
					cost[0], seen[files[i]] = cost[0]+info.Size(), true
				}
			}
			img, before := updateImage(b, files...), l.arrived[1].Load()
			seconds := l.update(ref, img).seconds
			cost[1] = l.arrived[1].Load() - before
			if *historyRegsync != "" {
				l.pushIn(l.pids[1], "peer/"+ref, img)
				cost[2] = l.regsync("peer/" + ref)
			}
			fmt.Printf("%-14s new layers %9d, fanout %9d in %5.1f s, regsync %9d\n", ref, cost[0], cost[1], seconds, cost[2])
			rows := []string{"all", "later, all", "later, " + strings.Split(ref, ":")[0]}
			if strings.HasSuffix(ref, ":1") {
				rows = []string{"all", "first images"}
			}
			for _, row := range rows {
				sums[row] = [3]int64{sums[row][0] + cost[0], sums[row][1] + cost[1], sums[row][2] + cost[2]}
			}
		}
		for _, row := range slices.Sorted(maps.Keys(sums)) {
			s := sums[row]
			fmt.Printf("%-17s new layers %6.1f MB, fanout %6.1f MB, regsync %6.1f MB\n", row, float64(s[0])/1e6, float64(s[1])/1e6, float64(s[2])/1e6)
		}
	}
	b.ReportMetric(0, "ns/op")
}

// regsync copies a ref from the province to the city, and returns the bytes that have arrived there.
func (l *line) regsync(ref string) int64 {
	file, from, before := filepath.Join(l.dir, "regsync.yaml"), lineAddr(1)+":5000", l.arrived[1].Load()
	config := fmt.Sprintf(`creds: [{registry: "%[1]s", tls: disabled}, {registry: "127.0.0.1:5000", tls: disabled}]
sync: [{type: image, source: "%[1]s/%[2]s", target: "127.0.0.1:5000/%[2]s"}]
`, from, ref)
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		l.b.Fatal(err)
	}
	shellIn(l.b, l.pids[2], "%s once --config %s", *historyRegsync, file)
	return l.arrived[1].Load() - before
}
