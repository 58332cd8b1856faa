package main

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/fanout-io/fanout/internal/testing/sim/seeds/skip"
)

// story is what the log of a run says about its actions and its end.
type story struct {
	// actions has the numbers of the actions that began, in that order. lines has their lines of the log.
	actions []int
	lines   []string
	// failure is the first line of the first failure. It is empty if no check has failed.
	failure string
}

var (
	actionLine  = regexp.MustCompile(`(?m)^[0-9:.]+ #([0-9]+) begins: .*`)
	failureLine = regexp.MustCompile(`(?m)^[0-9:.]+ FAILED: (.*)`)
)

func readStory(log []byte) story {
	var s story
	for _, match := range actionLine.FindAllSubmatch(log, -1) {
		number, _ := strconv.Atoi(string(match[1])) // the pattern has only digits
		s.actions = append(s.actions, number)
		s.lines = append(s.lines, string(match[0]))
	}
	if match := failureLine.FindSubmatch(log); match != nil {
		s.failure = string(match[1])
	}
	return s
}

// guarantee returns the name of the broken guarantee, with which a failure begins. It is empty if no check has failed.
func (s story) guarantee() string {
	name, _, _ := strings.Cut(s.failure, ":")
	return name
}

// shrink runs a seed that fails with fewer and fewer actions, at most maxRuns times. It prints the smallest run that has broken
// the same guarantee.
func (p program) shrink(ctx context.Context, seed uint64, maxRuns int, flags []string) error {
	var runs atomic.Int64
	runWith := func(flags []string) (log, out []byte, err error) {
		file := fmt.Sprintf("%s.run-%d", p.path, runs.Add(1))
		defer os.Remove(file)
		return p.runOnce(ctx, seed, file, file+".marks", flags)
	}

	log, out, err := runWith(flags)
	whole := readStory(log)
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err == nil:
		return fmt.Errorf("seed %d passes, so there is nothing to shrink: give it the DURATION and SIMFLAGS of the failed run", seed)
	case whole.failure == "":
		return fmt.Errorf("seed %d can't be shrunk, since it names no broken guarantee: %w\n%s", seed, err, out)
	}
	fmt.Printf("seed %d fails with %d actions: %s\n", seed, len(whole.actions), whole.failure)

	var failedLogs sync.Map // by the text of the skipped actions
	m := minimizer{workers: runtime.GOMAXPROCS(0), runsLeft: maxRuns - 1}
	m.fails = func(actions []int) bool {
		if ctx.Err() != nil {
			return false
		}
		log, _, err := runWith(withOnly(flags, actions))
		part := readStory(log)
		isSame := part.guarantee() == whole.guarantee()
		switch {
		case isSame:
			failedLogs.Store(skip.AllBut(actions).String(), log)
			fmt.Printf("%d actions: fails\n", len(actions))
		case err == nil:
			fmt.Printf("%d actions: passes\n", len(actions))
		case ctx.Err() == nil:
			fmt.Printf("%d actions: fails in another way: %s\n", len(actions), repeatCommand(seed, withOnly(flags, actions)))
		}
		return isSame
	}
	kept, isMinimal := m.minimize(whole.actions)

	if smallLog, ok := failedLogs.Load(skip.AllBut(kept).String()); ok {
		log = smallLog.([]byte)
		flags = withOnly(flags, kept)
	}
	file := filepath.Join(artifacts, fmt.Sprintf("seed-%d-shrunk.log", seed))
	if err := os.WriteFile(file, log, 0o600); err != nil {
		return err
	}

	small := readStory(log)
	fmt.Printf("\n%d of %d actions are left after %d runs:\n", len(small.actions), len(whole.actions), runs.Load())
	for _, line := range small.lines {
		fmt.Println(" ", line)
	}
	fmt.Printf("FAILED: %s\nlog: %s, hash %.6x\nto repeat: %s\n", small.failure, file, sha256.Sum256(log), repeatCommand(seed, flags))
	if !isMinimal || ctx.Err() != nil {
		fmt.Println(`The search has not ended. To continue it, run that command with "sim-shrink" in place of "sim".`)
	}
	return ctx.Err()
}

// withOnly returns the flags of a run that skips all other actions. It replaces an earlier -sim.skip.
func withOnly(flags []string, actions []int) []string {
	const name = "-sim.skip="
	others := slices.DeleteFunc(slices.Clone(flags), func(flag string) bool { return strings.HasPrefix(flag, name) })
	return append(others, name+skip.AllBut(actions).String())
}

// repeatCommand returns the command that repeats a run. The first flag is the one that make derives from DURATION.
func repeatCommand(seed uint64, flags []string) string {
	command := fmt.Sprint("make sim SEED=", seed)
	if len(flags) > 0 {
		if duration, ok := strings.CutPrefix(flags[0], "-sim.duration="); ok {
			command += " DURATION=" + duration
			flags = flags[1:]
		}
	}
	return fmt.Sprintf("%s SIMFLAGS='%s'", command, strings.Join(flags, " "))
}
