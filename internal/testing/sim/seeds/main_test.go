package main

import (
	gobuild "go/build"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/testing/sim/marks"
)

func TestDifference(t *testing.T) {
	for other, want := range map[string]string{"a\nc\n": "in line 2:\n- b\n+ c", "a\nb\nc\n": "in line 3:\n- \n+ c"} {
		if got := difference([]byte("a\nb\n"), []byte(other)); got != want {
			t.Errorf("%q: got %q, want %q", other, got, want)
		}
	}
}

// Without the overlay, "make sim" still runs, but a seed no longer repeats its run.
func TestOverlay_FitsThisGo(t *testing.T) {
	if _, err := writeOverlay(gobuild.Default.GOROOT, t.TempDir()); err != nil {
		t.Error(err)
	}
}

func TestOverlay_AnotherGo(t *testing.T) {
	goroot := t.TempDir()
	file := filepath.Join(goroot, "src", edits[0].file)
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, []byte("package runtime"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := writeOverlay(goroot, t.TempDir()); err == nil || !strings.Contains(err.Error(), "0 times") {
		t.Errorf("got %v, want the text that is missing", err)
	}
}

func TestJudge(t *testing.T) {
	reached := func(pairs int) marks.Counts {
		return marks.Counts{
			marks.Situation: {"secured": 1}, marks.Action: {"pin": 2}, marks.Pair: {"pin + purge": pairs}, marks.Excuse: {"unused": 0},
		}
	}
	merged := reached(0)
	merged.Merge(reached(1))
	for _, tt := range []struct {
		name          string
		seeds, failed int
		reached       marks.Counts
		want          string // a part of the error
	}{
		{"a small batch may miss a mark", largeBatch - 1, 0, reached(0), ""},
		{"a large batch may not", largeBatch, 0, reached(0), "pin + purge"},
		{"one seed is enough for a mark", largeBatch, 0, merged, ""},
		{"no marks are no success", largeBatch, 0, marks.Counts{}, string(marks.Pair)},
		{"a seed has failed", 3, 1, merged, "1 of 3"},
	} {
		err := judge(tt.seeds, tt.failed, tt.reached)
		if (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want %q", tt.name, err, tt.want)
		}
	}
}
