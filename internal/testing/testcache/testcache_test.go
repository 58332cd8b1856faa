package testcache

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// write writes a file that is an hour old. The go command caches no result that depends on a very new file.
func write(t *testing.T, file, text string) {
	t.Helper()
	old := time.Now().Add(-time.Hour)
	err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, []byte(text), 0o600), os.Chtimes(file, old, old))
	if err != nil {
		t.Fatal(err)
	}
}

func TestForget(t *testing.T) {
	const kept = "# test log\ngetenv HOME\nchdir /tmp/x\nopen testdata/a\nopen /tmp/repo\nstat /tmp/repo/b\nopen /tmpfs/c\n"
	log := filepath.Join(t.TempDir(), "log")
	write(t, log, kept+"open /tmp/x/a b\nstat /tmp/repository/b\n")
	if err := forget(log, "/tmp", "/tmp/repo"); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(log); string(got) != kept {
		t.Errorf("got %q, %v; want %q", got, err, kept)
	}
}

const sampleTest = `package testcache

import ("os"; "testing")

func TestMain(m *testing.M) {
	m.Run()
	if ForgetTemporaryFiles() != nil || DependOn("sources") != nil {
		os.Exit(1)
	}
}

func TestRead(t *testing.T) { os.ReadFile("read"); os.ReadFile(t.TempDir() + "/temporary") }
`

// TestGoCommand: the format of the log is not documented, so this checks that the installed Go understands the changes.
func TestGoCommand(t *testing.T) {
	source, err := os.ReadFile("testcache.go")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	for name, text := range map[string]string{
		"go.mod": "module sample\ngo 1.27.0\n", "testcache.go": string(source), "sample_test.go": sampleTest,
		"read": "", "sources/a/old": "",
	} {
		write(t, filepath.Join(dir, name), text)
	}

	// Other flags may turn the cache off. With those for the compiler, Go's cache already has the standard library.
	flags := slices.DeleteFunc(strings.Fields(os.Getenv("GOFLAGS")), func(flag string) bool {
		return !strings.HasPrefix(flag, "-gcflags=")
	})

	for i, step := range []struct {
		changed string
		cached  bool
	}{{"unused", false}, {"unused", true}, {"read", false}, {"sources/a/old", false}, {"sources/a/new", false}} {
		write(t, filepath.Join(dir, step.changed), "changed")
		cmd := exec.CommandContext(t.Context(), "go", "test", "-vet=off", ".")
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "GOFLAGS="+strings.Join(flags, " "))
		out, err := cmd.CombinedOutput()
		if err != nil || strings.Contains(string(out), "(cached)") != step.cached {
			t.Errorf("step %d, %+v: %v: %s", i, step, err, out)
		}
	}
}
