package integration

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

var (
	releaseRounds = flag.Int("release.rounds", 0, "BenchmarkRelease: how often each version does each kind of work")
	releaseScale  = flag.Float64("release.scale", 1, "BenchmarkRelease: a factor for the number or the size of the images")
)

// BenchmarkRelease gives the same work to the checkout and to the last release, and prints a table that compares them.
// It fails only if an image does not arrive intact.
//
//	make bench-release
//	make bench-release ROWS='many|busy' SCALE=0.1 ROUNDS=1
func BenchmarkRelease(b *testing.B) {
	if *releaseRounds < 1 {
		b.Skip("this benchmark needs -release.rounds: run make bench-release")
	}
	if *releaseScale <= 0 {
		b.Fatal("-release.scale must be above 0")
	}
	commit, version := lastRelease(b)
	programs := [2]string{filepath.Join(binaries, "fanoutd"), filepath.Join(optimizedReleasePrograms(b, commit), "fanoutd")}
	var rows []string
	for i, w := range releaseWorks {
		b.Run(w.name, func(b *testing.B) {
			if reason := w.skipReason(); reason != "" {
				rows = append(rows, "| "+w.name+" | skipped: "+reason+" |")
				b.Skip(reason)
			}
			rows = append(rows, "| "+w.name+" | "+w.compare(b, programs, i)+" |")
		})
	}
	if len(rows) == 0 {
		b.Fatal("the pattern selects no row: make help lists their names")
	}
	fmt.Printf("\nEach cell is checkout ÷ %s, and then both medians. Rounds: %d. Scale: %g.\n\n",
		version, *releaseRounds, *releaseScale)
	fmt.Printf("| work | time, s | on the links, MB | processor, s | peak memory, MiB |\n|---|---|---|---|---|\n%s\n\n",
		strings.Join(rows, "\n"))
}

// lastRelease returns the last line of .ci/releases.
func lastRelease(b *testing.B) (commit, version string) {
	releases, err := os.ReadFile(filepath.Join("..", ".ci", "releases"))
	if err != nil {
		b.Fatal(err)
	}
	lines := strings.Split(strings.TrimSpace(string(releases)), "\n")
	commit, version, _ = strings.Cut(lines[len(lines)-1], " ")
	return commit, version
}

// skipReason returns why the work can't be done here, or "" if it can.
func (w releaseWork) skipReason() string {
	switch {
	case w.needsRoot && os.Geteuid() != 0:
		return "it makes network namespaces, which needs root"
	case w.needsHarbors && os.Getenv("FANOUT_TEST_HARBOR_A_URL") == "":
		return "it needs two real Harbors, see TestHarbor in integration/harbor_test.go"
	}
	return ""
}

// compare does the work with the programs of the checkout and of the release, and returns the cells of its row. The
// version that begins alternates from row to row and from round to round.
func (w releaseWork) compare(b *testing.B, programs [2]string, row int) string {
	var costs [2][]workCost
	for round := range *releaseRounds {
		for turn := range programs {
			v := (row + round + turn) % 2
			before := len(costs[v])
			// Each run is a benchmark of its own, so that its agents have stopped before the next one begins.
			passed := b.Run(fmt.Sprint([]string{"checkout-", "release-"}[v], round+1), func(b *testing.B) {
				for b.Loop() {
					costs[v] = append(costs[v], w.run(b, programs[v]))
				}
			})
			if !passed {
				return "failed"
			}
			if len(costs[v]) == before {
				return "skipped: go test -v prints the reason"
			}
		}
	}
	var cells []string
	for figure := range workUnits {
		of := func(c workCost) float64 { return c[figure] }
		checkout, release := medianOf(costs[0], of), medianOf(costs[1], of)
		cells = append(cells, fmt.Sprintf("**%.2f** (%.4g ÷ %.4g)", checkout/release, checkout, release))
	}
	return strings.Join(cells, " | ")
}
