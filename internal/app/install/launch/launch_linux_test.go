package launch

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/upgrade"
)

// site is a data directory with a launcher of version 1.0.0. Its builds are shell scripts.
type site struct {
	*Launcher
	t   *testing.T
	key ed25519.PrivateKey
	// lines gets what the builds write.
	lines chan string
}

func newSite(t *testing.T) *site {
	public, key, err := ed25519.GenerateKey(nil)
	must(t, err)
	s := &site{t: t, key: key, lines: make(chan string, 100)}
	s.Launcher = &Launcher{
		DataDir: t.TempDir(),
		Keys:    func() (upgrade.Keys, error) { return upgrade.Keys{public}, nil },
		Stderr:  s,
		Logger:  slog.New(slog.DiscardHandler),
		origin:  origin{PackageVersion: "1.0.0"},
	}
	return s
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (s *site) Write(line []byte) (int, error) {
	s.lines <- string(line)
	return len(line), nil
}

func (s *site) dir() *upgrade.Dir {
	dir, err := upgrade.OpenDir(s.DataDir)
	must(s.t, err)
	return dir
}

// install stores a script as the signed build of version 1.1.0, and lets place put it into the state.
func (s *site) install(script string, place func(*upgrade.State, upgrade.Installed)) (path string) {
	content := []byte("#!/bin/sh\n" + script + "\n")
	program := upgrade.ProgramOf(content)
	build, err := upgrade.NewBuild(upgrade.Statement{Version: "1.1.0", Programs: map[string]upgrade.Program{Platform: program}})
	must(s.t, err)
	must(s.t, build.Sign(s.key))

	dir := s.dir()
	must(s.t, dir.Store(program, bytes.NewReader(content)))
	installed := upgrade.Installed{Digest: "build", Version: build.Version, Program: program, Signed: build.Signed}
	must(s.t, dir.Update(func(state *upgrade.State) { place(state, installed) }))
	return dir.Path(program)
}

func as(phase upgrade.Phase) func(*upgrade.State, upgrade.Installed) {
	return func(s *upgrade.State, build upgrade.Installed) {
		s.Candidate = &upgrade.Candidate{Installed: build, Phase: phase}
	}
}

func asFinal(s *upgrade.State, build upgrade.Installed) { s.Final = &build }

// requireTakenBack launches, and requires that the package runs after a build has written so many lines.
func (s *site) requireTakenBack(lines int, words ...string) {
	s.t.Helper()
	machine, err := s.Launch(s.t.Context())
	must(s.t, err)
	if machine.Running != "" || machine.Blocked != nil || len(s.lines) != lines {
		s.t.Fatalf("%+v runs after %d lines, want the package after %d", machine, len(s.lines), lines)
	}

	failure := s.dir().State().Failure
	text := fmt.Sprint(upgrade.Describe(failure).GetText(), failure.Log)
	for _, word := range words {
		if !strings.Contains(text, word) {
			s.t.Errorf("%q lacks %q", text, word)
		}
	}
}

func TestLaunch_CrashInTrial(t *testing.T) {
	s := newSite(t)
	s.install("echo 'out of luck' >&2; exit 2", as(upgrade.Trial))
	s.requireTakenBack(1, "it crashed", "exit status 2", "out of luck")
}

// TestLaunch_CrashesAfterTrial: an exit with 0 counts, too, since nobody has asked for it.
func TestLaunch_CrashesAfterTrial(t *testing.T) {
	s := newSite(t)
	s.install("echo started", as(upgrade.Passed))
	s.requireTakenBack(3, "it crashed")
}

func TestLaunch_InterruptedTrials(t *testing.T) {
	s := newSite(t)
	s.install("echo started", as(upgrade.Trial))
	for range 3 {
		_, err := s.dir().BeforeStart(time.Now(), nil)
		must(t, err)
	}
	s.requireTakenBack(0, "interrupted")
}

func TestLaunch_ChangedFile(t *testing.T) {
	s := newSite(t)
	path := s.install("echo started", as(upgrade.Trial))
	must(t, os.WriteFile(path, []byte("#!/bin/sh\necho changed\n"), 0o700))
	s.requireTakenBack(0, "not the file that was signed")
}

// TestLaunch_ChangedVersion: the state can't pass an old signed program off as a new one.
func TestLaunch_ChangedVersion(t *testing.T) {
	s := newSite(t)
	s.origin.PackageVersion = "2.0.0"
	s.install("echo started", func(state *upgrade.State, build upgrade.Installed) {
		build.Version = "3.0.0"
		as(upgrade.Trial)(state, build)
	})
	s.requireTakenBack(0, "could not be verified")
}

func TestLaunch_OrderlyStop(t *testing.T) {
	s := newSite(t)
	s.install("echo started; exec sleep 600", as(upgrade.Trial))
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error)
	go func() {
		_, err := s.Launch(ctx)
		done <- err
	}()
	<-s.lines

	if _, err := s.Launch(t.Context()); !errors.Is(err, errLocked) {
		t.Errorf("a second launcher got %v", err)
	}
	stop()
	must(t, <-done)
	if candidate := s.dir().State().Candidate; candidate.Phase != upgrade.Trial || candidate.Starts != 0 {
		t.Errorf("the stop counts against the build: %+v", candidate)
	}
}

func TestLaunch_FinalBuildWithAnotherKey(t *testing.T) {
	s := newSite(t)
	s.install("echo started", asFinal)
	s.Keys = newSite(t).Keys

	machine, err := s.Launch(t.Context())
	must(t, err)
	if _, err := machine.Open(s.DataDir); !strings.Contains(fmt.Sprint(err), "version 1.1.0 is final") {
		t.Fatalf("the package may open the data: %v", err)
	}

	s.origin.PackageVersion = "1.1.0"
	machine, err = s.Launch(t.Context())
	must(t, err)
	_, err = machine.Open(s.DataDir)
	must(t, err)
}

func TestCheck(t *testing.T) {
	for script, want := range map[string]string{
		"echo fanoutd version 1.1.0":                                          "<nil>",
		"echo fanoutd version 1.0.9":                                          "it is not version 1.1.0",
		`[ "$1" = --version ] && echo 1.1.0 || { echo no such key; exit 1; }`: "no such key",
	} {
		s := newSite(t)
		err := s.check(t.Context(), s.install(script, as(upgrade.Staged)), "1.1.0")
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %s", script, err, want)
		}
	}
}

func TestIsHanging(t *testing.T) {
	ago := func(d time.Duration) time.Time { return time.Now().Add(-d) }
	var neverReady time.Time
	for _, tt := range []struct {
		name              string
		hasPassed         bool
		started, lastSign time.Time
		want              bool
	}{
		{"a slow start", false, ago(3 * time.Minute), neverReady, false},
		{"never ready", false, ago(time.Hour), neverReady, true},
		{"silent in the trial", false, ago(2 * time.Minute), ago(trialSilence), true},
		{"a trial that does not end", false, ago(time.Hour), ago(0), true},
		{"a slow start after the trial", true, ago(time.Hour), neverReady, false},
		{"a stall after the trial", true, ago(time.Hour), ago(2 * time.Minute), false},
		{"silent after the trial", true, ago(time.Hour), ago(maxSilence), true},
	} {
		if got := isHanging(tt.hasPassed, tt.started, tt.lastSign); got != tt.want {
			t.Errorf("%s: got %v", tt.name, got)
		}
	}
}

// TestLogTail_Panic: the stacks of all goroutines do not displace the reason.
func TestLogTail_Panic(t *testing.T) {
	log := &logTail{out: io.Discard}
	fmt.Fprint(log, strings.Repeat("work\n", 100), "panic: out of ", "luck\n", strings.Repeat("stack\n", 1000), strings.Repeat("x", 1<<20))
	lines := log.lines()
	if len(lines) != tailLines || lines[tailLines-traceLines] != "panic: out of luck" {
		t.Errorf("got %q", lines)
	}
}

func TestInstalledKeys(t *testing.T) {
	defer func(path string) { upgrade.KeysFile = path }(upgrade.KeysFile)
	upgrade.KeysFile = filepath.Join(t.TempDir(), "keys.pub")
	if _, err := installedKeys(); !errors.Is(err, upgrade.ErrNoKey) {
		t.Errorf("without a file: %v", err)
	}

	keys, _ := newSite(t).Keys()
	must(t, os.WriteFile(upgrade.KeysFile, keys.PEM(), 0o644))
	_, err := installedKeys()
	if isRoot := os.Geteuid() == 0; isRoot != (err == nil) {
		t.Errorf("a file of user %d: %v", os.Geteuid(), err)
	}

	must(t, os.Chmod(upgrade.KeysFile, 0o666))
	if _, err := installedKeys(); !strings.Contains(fmt.Sprint(err), "only root") {
		t.Errorf("a file that all can write: %v", err)
	}
}
