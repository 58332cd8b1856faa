package main

import (
	"fmt"
	"iter"
	"slices"
	"sync"
)

// minimizer looks for a small set of actions with which a run still fails. It leaves out all actions at first, then each
// half, then each quarter, and so on. Whenever a run still fails, it continues with the actions of that run.
type minimizer struct {
	// fails reports whether a run with only these actions fails. Several goroutines call it at once.
	fails func(actions []int) bool
	// workers is the number of runs at a time.
	workers int
	// runsLeft bounds the calls of fails.
	runsLeft int
}

// cut is a range of positions in a list of actions. It may reach beyond the end.
type cut struct{ at, size int }

// trial is a list of actions after a cut.
type trial struct {
	cut     cut
	actions []int
}

// minimize returns a part of the actions with which a run has failed, or else all of them. isMinimal reports that the failure
// needs each action of the result. It is false if the runs were used up before that was known.
func (m *minimizer) minimize(actions []int) (_ []int, isMinimal bool) {
	tried := map[string]bool{}
	from := cut{size: len(actions)}
	for {
		var batch []trial
		for c := range cuts(len(actions), from) {
			rest := slices.Concat(actions[:c.at], actions[min(c.at+c.size, len(actions)):])
			if tried[fmt.Sprint(rest)] {
				continue
			}
			if m.runsLeft == 0 && len(batch) == 0 {
				return actions, false
			}
			if m.runsLeft == 0 || len(batch) == m.workers {
				break
			}

			m.runsLeft--
			tried[fmt.Sprint(rest)] = true
			batch = append(batch, trial{c, rest})
		}
		if len(batch) == 0 {
			return actions, true
		}

		if failed, ok := m.smallestFailure(batch); ok {
			actions = failed.actions
			from = failed.cut
		}
	}
}

// cuts yields the cuts of a list of n actions, beginning with from, and with smaller and smaller sizes. The single actions come
// once more at the end, since a later cut may have made an earlier action needless.
func cuts(n int, from cut) iter.Seq[cut] {
	return func(yield func(cut) bool) {
		passes := []cut{from}
		for size := from.size; size > 1; {
			size = (size + 1) / 2
			passes = append(passes, cut{size: size})
		}
		passes = append(passes, cut{size: 1})

		for _, c := range passes {
			for ; c.at < n; c.at += c.size {
				if !yield(c) {
					return
				}
			}
		}
	}
}

// smallestFailure runs all trials at once, and returns the failed one with the fewest actions. It waits for all of them, so that
// the result does not depend on which run is quicker.
func (m *minimizer) smallestFailure(batch []trial) (smallest trial, ok bool) {
	hasFailed := make([]bool, len(batch))
	var running sync.WaitGroup
	for i, t := range batch {
		running.Go(func() { hasFailed[i] = m.fails(t.actions) })
	}
	running.Wait()

	for i, t := range batch {
		isSmaller := !ok || len(t.actions) < len(smallest.actions)
		if hasFailed[i] && isSmaller {
			smallest = t
			ok = true
		}
	}
	return smallest, ok
}
