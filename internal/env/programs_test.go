//go:build unix

package env

import (
	"bufio"
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

func TestPrograms_Run(t *testing.T) {
	var output strings.Builder
	code, err := Real().ProgramsOrReal().Run(t.Context(), Command{
		Args:      []string{"/bin/sh", "-c", `echo "$1"; echo "$NAME" >&2; exit 3`, "sh", "$(exit 1); a"},
		Variables: []string{"NAME=value"},
		Output:    &output,
	})
	if code != 3 || err != nil || output.String() != "$(exit 1); a\nvalue\n" {
		t.Errorf("got %d, %v and %q", code, err, output.String())
	}

	for _, args := range [][]string{{"/bin/sh", "-c", "kill -9 $$"}, {filepath.Join(t.TempDir(), "missing")}} {
		if _, err := Real().ProgramsOrReal().Run(t.Context(), Command{Args: args}); err == nil {
			t.Errorf("%q has an exit code", args)
		}
	}
}

func TestPrograms_KillsChildren(t *testing.T) {
	// The child keeps a pipe open for as long as it lives.
	path := filepath.Join(t.TempDir(), "pipe")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ended := make(chan error, 1)
	go func() {
		script := `(echo started; exec sleep 3600) > "$0" & wait`
		_, err := Real().ProgramsOrReal().Run(ctx, Command{Args: []string{"/bin/sh", "-c", script, path}})
		ended <- err
	}()

	pipe, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer pipe.Close()
	if _, err := bufio.NewReader(pipe).ReadString('\n'); err != nil {
		t.Fatal(err)
	}

	cancel()
	if err := <-ended; err == nil {
		t.Error("a program that was killed has an exit code")
	}
	if _, err := io.ReadAll(pipe); err != nil {
		t.Error(err)
	}
}

func TestPrograms_Check(t *testing.T) {
	dir := t.TempDir()
	text := filepath.Join(dir, "text")
	if err := os.WriteFile(text, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for path, isProgram := range map[string]bool{"/bin/sh": true, dir: false, text: false, text + "-missing": false} {
		if err := Real().ProgramsOrReal().Check(path); (err == nil) != isProgram {
			t.Errorf("%s: %v", path, err)
		}
	}
}
