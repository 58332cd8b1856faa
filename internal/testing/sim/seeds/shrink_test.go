package main

import (
	"slices"
	"sync/atomic"
	"testing"
)

func numbers(n int) (list []int) {
	for number := range n {
		list = append(list, number)
	}
	return list
}

// needing returns a run that fails if it has all the needed actions.
func needing(needed ...int) func([]int) bool {
	return func(actions []int) bool {
		return !slices.ContainsFunc(needed, func(number int) bool { return !slices.Contains(actions, number) })
	}
}

func TestMinimize(t *testing.T) {
	for _, tt := range []struct {
		name    string
		actions int
		fails   func([]int) bool
		want    []int
	}{
		{"a run without actions", 0, needing(), nil},
		{"no action is needed", 60, needing(), nil},
		{"one action", 60, needing(41), []int{41}},
		{"actions far apart", 60, needing(0, 29, 59), []int{0, 29, 59}},
		{"all actions", 7, needing(numbers(7)...), numbers(7)},
		{"an action that is needed only while a later one is there", 4, func(actions []int) bool {
			return needing(1, 2)(actions) && (needing(0)(actions) || !needing(3)(actions))
		}, []int{1, 2}},
	} {
		for _, workers := range []int{1, 2, 8} {
			m := minimizer{fails: tt.fails, workers: workers, runsLeft: 100}
			got, isMinimal := m.minimize(numbers(tt.actions))
			if !slices.Equal(got, tt.want) || !isMinimal {
				t.Errorf("%s, %d workers: got %v, minimal %v; want %v", tt.name, workers, got, isMinimal, tt.want)
			}
		}
	}
}

func TestMinimize_Bounded(t *testing.T) {
	fails := needing(0, 29, 59)
	for bound := range 12 {
		var runs atomic.Int64
		m := minimizer{workers: 4, runsLeft: bound}
		m.fails = func(actions []int) bool {
			runs.Add(1)
			return fails(actions)
		}

		got, isMinimal := m.minimize(numbers(60))
		if runs.Load() != int64(bound) || isMinimal || !fails(got) {
			t.Errorf("at most %d runs: got %v after %d runs, minimal %v", bound, got, runs.Load(), isMinimal)
		}
	}
}

func TestReadStory(t *testing.T) {
	got := readStory([]byte(`00:00:01.000 #3 begins: push a new version of app/web
time=00:00:02.000 msg="#4 begins: FAILED: no line of the story"
00:00:03.000 #3 has ended
00:00:04.500 #1 begins: crash hq-a
00:00:09.000 FAILED: does no harm: hq-a has removed app/web:1
`))
	if !slices.Equal(got.actions, []int{3, 1}) || got.guarantee() != "does no harm" {
		t.Errorf("got %+v", got)
	}
}

func TestRepeatCommand(t *testing.T) {
	flags := withOnly([]string{"-sim.duration=1m", "-sim.skip=9-", "-sim.secured"}, []int{3, 1})
	want := "make sim SEED=7 DURATION=1m SIMFLAGS='-sim.secured -sim.skip=0,2,4-'"
	if got := repeatCommand(7, flags); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
