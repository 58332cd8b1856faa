// Command seeds runs seeds of the simulation, each in a process of its own, so that a seed repeats its run. It is
// "make sim". Its arguments are the seeds, how often each one runs, and flags for the test.
//
// "seeds shrink" is "make sim-shrink". Its arguments are one seed that fails, the largest number of runs, and flags for the test.
package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/fanout-io/fanout/internal/testing/sim/marks"
)

// artifacts has the logs of the runs that failed.
const artifacts = "_artifacts"

// largeBatch is the number of seeds that must reach all required marks.
const largeBatch = 100

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "sim:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	shrinks := len(args) > 0 && args[0] == "shrink"
	if shrinks {
		args = args[1:]
	}
	if len(args) < 2 {
		return errors.New("usage: seeds [shrink] SEEDS RUNS [FLAG...]")
	}
	list, err := parseSeeds(args[0])
	if err != nil {
		return err
	}
	if shrinks && len(list) > 1 {
		return errors.New("name one seed to shrink, such as SEED=7")
	}
	runs, err := strconv.Atoi(args[1])
	if err != nil || runs < 1 {
		return errors.New("RUNS must be at least 1")
	}
	dir, err := os.MkdirTemp("", "fanout-sim-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	p, err := build(ctx, dir)
	if err != nil {
		return err
	}
	commit, _ := output(ctx, "git", "describe", "--always", "--dirty")
	fmt.Printf("commit %s, %s\n", commit, runtime.Version())

	if shrinks {
		return p.shrink(ctx, list[0], runs, args[2:])
	}
	return p.runBatch(ctx, list, runs, args[2:])
}

// runBatch runs seeds on all cores, and prints the marks that they have reached.
func (p program) runBatch(ctx context.Context, list []uint64, runs int, flags []string) error {
	var failed atomic.Int64
	var mu sync.Mutex // guards total
	total := marks.Counts{}
	var g errgroup.Group
	g.SetLimit(runtime.GOMAXPROCS(0))
	for _, seed := range list {
		g.Go(func() error {
			reached, err := p.runSeed(ctx, seed, runs, flags)
			if err != nil && ctx.Err() == nil {
				failed.Add(1)
				fmt.Printf("FAIL  seed %d: %v\n", seed, err)
			}
			mu.Lock()
			defer mu.Unlock()
			total.Merge(reached)
			return ctx.Err()
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	if len(total) > 0 {
		total.Print(os.Stdout)
	}
	return judge(len(list), int(failed.Load()), total)
}

// judge returns the result of a batch, given the marks of the seeds that have passed.
func judge(seeds, failed int, reached marks.Counts) error {
	var errs []error
	if failed > 0 {
		errs = append(errs, fmt.Errorf("%d of %d seeds failed", failed, seeds))
	}
	if missed := reached.Missed(); seeds >= largeBatch && len(missed) > 0 {
		errs = append(errs, fmt.Errorf("no seed has reached %q: find out what keeps the draws from that", missed))
	}
	return errors.Join(errs...)
}

// program is the compiled test.
type program struct {
	path    string
	repeats bool // it has the overlay
}

// buildFlags may differ from those of other builds, since the overlay makes Go compile everything again.
var buildFlags = []string{
	// Protobuf varies its messages with a hash of the program, so that must not depend on the directory.
	"-trimpath",
	// These save time. go-redis is a large library that distribution imports, and that is never called.
	"-gcflags=all=-dwarf=false", "-gcflags=github.com/redis/...=-dwarf=false -N -l", "-ldflags=-w",
}

// build compiles the test into a directory, with the overlay if that fits the installed Go.
func build(ctx context.Context, dir string) (program, error) {
	p := program{path: filepath.Join(dir, "sim.test")}
	goroot, err := output(ctx, "go", "env", "GOROOT")
	if err != nil {
		return p, err
	}
	overlay, err := writeOverlay(goroot, dir)
	if err == nil {
		_, err = output(ctx, "go", slices.Concat([]string{"build"}, buildFlags, []string{"-overlay=" + overlay, "os"})...)
	}
	if p.repeats = err == nil; !p.repeats {
		overlay = ""
		fmt.Printf("A seed does not repeat its run, because the overlay does not fit this Go: %v\n", err)
	}
	test := []string{"-vet=off", "-overlay=" + overlay, "-o", p.path, "./internal/testing/sim"}
	_, err = output(ctx, "go", slices.Concat([]string{"test", "-c"}, buildFlags, test)...)
	return p, errors.Join(err, os.MkdirAll(artifacts, 0o755))
}

// runSeed runs a seed, and compares the logs of its runs. It keeps them if something is wrong, or with -sim.verbose.
// It returns the marks of a seed that passes.
func (p program) runSeed(ctx context.Context, seed uint64, runs int, flags []string) (marks.Counts, error) {
	marksFile := fmt.Sprintf("%s.marks-%d", p.path, seed)
	var first []byte
	var files []string
	for n := range runs {
		file, err := filepath.Abs(filepath.Join(artifacts, fmt.Sprintf("seed-%d-run-%d.log", seed, n+1)))
		if err != nil {
			return nil, err
		}
		log, out, err := p.runOnce(ctx, seed, file, marksFile, flags)
		if err != nil {
			return nil, fmt.Errorf("%w, hash %.6x\n%s", err, sha256.Sum256(log), out)
		}
		if slices.Contains(flags, "-sim.verbose") {
			fmt.Printf("%s", out)
		} else {
			files = append(files, file)
		}
		if n == 0 {
			first = log
		} else if p.repeats && !bytes.Equal(first, log) {
			return nil, fmt.Errorf("%s differs from the first run %s", file, difference(first, log))
		}
	}
	for _, file := range files {
		_ = os.Remove(file)
	}
	reached, err := marks.Load(marksFile)
	if err != nil {
		return nil, err
	}
	hash := "without the overlay: runs are not compared"
	if p.repeats {
		hash = fmt.Sprintf("hash %.6x", sha256.Sum256(first))
	}
	fmt.Printf("ok    seed %d, %d kinds of actions, %d pairs, %s\n", seed, reached.Reached(marks.Action), reached.Reached(marks.Pair), hash)
	return reached, nil
}

// runOnce runs a seed in a process of its own. It returns the log and the output, also if the run fails.
func (p program) runOnce(ctx context.Context, seed uint64, logFile, marksFile string, flags []string) (log, out []byte, _ error) {
	_ = os.Remove(logFile) // a run that crashes writes none
	args := []string{"-test.run=^TestSim$", "-test.v", fmt.Sprint("-sim.seed=", seed), "-sim.log=" + logFile, "-sim.marks=" + marksFile}
	cmd := exec.CommandContext(ctx, p.path, append(args, flags...)...)
	cmd.Env = append(os.Environ(), "GOMAXPROCS=1", fmt.Sprint("SIM_SEED=", seed))
	out, failure := cmd.CombinedOutput()
	log, err := os.ReadFile(logFile)
	return log, out, cmp.Or(failure, err)
}

// difference shows the first line in which two logs differ.
func difference(a, b []byte) string {
	for n := 1; ; n++ {
		x, restA, moreA := bytes.Cut(a, []byte("\n"))
		y, restB, moreB := bytes.Cut(b, []byte("\n"))
		if !bytes.Equal(x, y) || !moreA || !moreB {
			return fmt.Sprintf("in line %d:\n- %s\n+ %s", n, x, y)
		}
		a, b = restA, restB
	}
}

func output(ctx context.Context, name string, args ...string) (string, error) {
	out, err := exec.CommandContext(ctx, name, args...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s %s: %w\n%s", name, args[0], err, out)
	}
	return strings.TrimSpace(string(out)), nil
}

func parseSeeds(text string) (list []uint64, err error) {
	for part := range strings.SplitSeq(text, ",") {
		from, to, isRange := strings.Cut(part, "-")
		if !isRange {
			to = from
		}
		first, err1 := strconv.ParseUint(from, 10, 63)
		last, err2 := strconv.ParseUint(to, 10, 63)
		if err1 != nil || err2 != nil || last < first || last-first > 100_000 {
			return nil, fmt.Errorf("%q is not a seed or a range of at most 100,000 seeds, such as 7 or 1-100", part)
		}
		for seed := first; seed <= last; seed++ {
			list = append(list, seed)
		}
	}
	slices.Sort(list)
	return slices.Compact(list), nil
}
