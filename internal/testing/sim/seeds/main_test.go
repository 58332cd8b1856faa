package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestDifference(t *testing.T) {
	for other, want := range map[string]string{"a\nc\n": "in line 2:\n- b\n+ c", "a\nb\nc\n": "in line 3:\n- \n+ c"} {
		if got := difference([]byte("a\nb\n"), []byte(other)); got != want {
			t.Errorf("%q: got %q, want %q", other, got, want)
		}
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
