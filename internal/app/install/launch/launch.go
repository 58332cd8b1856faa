// Package launch lets the packaged fanoutd start the version that an upgrade through the tree has brought, and take
// it back if it fails. internal/upgrade/DESIGN.md has the model.
//
// The packaged program runs the agent itself if no build is newer. It replaces itself with a build that is final. For
// a build that is not final, it stays as the parent process.
package launch

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/fanout-io/fanout/internal/upgrade"
)

// variable is the environment variable in which a started build gets its origin. A program that finds it starts
// no other build.
const variable = "FANOUTD_LAUNCH"

// origin tells a build who has started it. Old packages write it, so no field may change.
type origin struct {
	PackageVersion string `json:"packageVersion"`
	PackagePath    string `json:"packagePath"`
	// Build is the digest of the build that was started.
	Build string `json:"build"`
	// Watched means that the packaged program is the parent process, and chooses again when the build has ended.
	Watched bool `json:"watched"`
}

// Launcher starts the right version of fanoutd.
type Launcher struct {
	// Args are the arguments of a program that runs the agent, without its name.
	Args []string
	// DataDir is the agent's data directory.
	DataDir string
	// Keys reads the installed keys.
	Keys func() (upgrade.Keys, error)
	// Stderr gets the log of a watched build, one line at a time.
	Stderr io.Writer
	Logger *slog.Logger

	origin origin
}

// Platform is the platform of this program, as builds name it.
const Platform = runtime.GOOS + "/" + runtime.GOARCH

// New returns the launcher of this process, which has the given version. The caller sets its exported fields.
func New(version string) (*Launcher, error) {
	l := &Launcher{Keys: installedKeys}
	if text, isStarted := os.LookupEnv(variable); isStarted {
		if err := json.Unmarshal([]byte(text), &l.origin); err != nil {
			return nil, fmt.Errorf("the environment variable %s is only for fanoutd itself: unset it", variable)
		}
		return l, nil
	}

	path, err := os.Executable()
	l.origin = origin{PackageVersion: version, PackagePath: path}
	return l, err
}

// isPackage reports whether this process runs the packaged program.
func (l *Launcher) isPackage() bool { return l.origin.Build == "" }

// Launch starts the chosen version. If that is this program, it returns the Machine for the agent, whose Restart the
// caller must set. Otherwise it returns nil when ctx has ended, or does not return at all.
func (l *Launcher) Launch(ctx context.Context) (*upgrade.Machine, error) {
	if !l.isPackage() {
		return l.machine(nil /* blocked */), nil
	}

	mayRunCandidate := true
	for ctx.Err() == nil {
		dir, err := upgrade.OpenDir(l.DataDir)
		if err != nil {
			// The agent meets the same error, reports it, and waits for its disk.
			return l.machine(nil /* blocked */), nil
		}

		state := dir.State()
		if !mayRunCandidate {
			state.Candidate = nil
		}
		chosen := state.Choose(l.origin.PackageVersion)
		switch {
		case chosen == nil:
			return l.machine(nil /* blocked */), nil
		case !state.IsCandidate(chosen):
			err := l.exec(dir, chosen)
			return l.machine(&upgrade.BlockedError{Version: chosen.Version, Reason: err}), nil
		}

		err = l.runCandidate(ctx, dir)
		if errors.Is(err, errLocked) {
			return nil, err
		}
		if err != nil {
			l.Logger.Error("the new version can't be watched, so the previous one runs", "version", chosen.Version, "error", err)
			mayRunCandidate = false
		}
	}
	return nil, nil
}

// Delegate replaces this process with the chosen version, for a command that only looks at the site. It returns nil
// if this program is that version, and otherwise why that version can't run the command.
func (l *Launcher) Delegate() error {
	dir, err := upgrade.OpenDir(l.DataDir)
	if !l.isPackage() || err != nil {
		return nil
	}

	chosen := dir.State().Choose(l.origin.PackageVersion)
	if chosen == nil {
		return nil
	}
	return fmt.Errorf("the site runs version %s: %w", chosen.Version, l.exec(dir, chosen))
}

// Relaunch lets the packaged program choose again, after the agent of this process has stopped. It returns nil if
// the process only has to end for that.
func (l *Launcher) Relaunch() error {
	if l.origin.Watched {
		return nil
	}
	path := l.origin.PackagePath
	return fmt.Errorf("starting %s: %w", path, syscall.Exec(path, l.argv(path), environmentWithout(variable)))
}

// exec verifies a build, and replaces this process with it. It returns only after a failure.
func (l *Launcher) exec(dir *upgrade.Dir, build *upgrade.Installed) error {
	if err := l.verify(dir, build); err != nil {
		return err
	}
	path := dir.Path(build.Program)
	environment := append(os.Environ(), l.originOf(build.Digest, false /* isWatched */))
	return explainStart(syscall.Exec(path, l.argv(path), environment))
}

// verify returns an error unless this process may start a build.
func (l *Launcher) verify(dir *upgrade.Dir, build *upgrade.Installed) error {
	if err := l.checkOwner(); err != nil {
		return err
	}
	keys, err := l.Keys()
	if err != nil {
		return err
	}
	return dir.Verify(build, Platform, keys)
}

// checkOwner returns an error if the builds belong to another user. That user could exchange a file after it was
// verified, and so run a program as this one.
func (l *Launcher) checkOwner() error {
	info, err := os.Lstat(upgrade.DirIn(l.DataDir))
	if err != nil {
		return err
	}
	if ownerOf(info) != os.Geteuid() {
		return fmt.Errorf("only the owner of %s starts it, which is usually the user fanout", upgrade.DirIn(l.DataDir))
	}
	return nil
}

func (l *Launcher) argv(path string) []string { return append([]string{path}, l.Args...) }

// originOf returns the environment variable for a build that is about to start.
func (l *Launcher) originOf(digest string, isWatched bool) string {
	o := l.origin
	o.Build = digest
	o.Watched = isWatched
	text, _ := json.Marshal(o) // Strings can always be encoded.
	return variable + "=" + string(text)
}

func (l *Launcher) machine(blocked *upgrade.BlockedError) *upgrade.Machine {
	return &upgrade.Machine{
		Platform:       Platform,
		PackageVersion: l.origin.PackageVersion,
		PackagePath:    l.origin.PackagePath,
		Running:        l.origin.Build,
		Started:        time.Now(),
		Blocked:        blocked,
		Keys:           l.Keys,
		CheckProgram:   l.check,
	}
}

// check implements upgrade.Machine.CheckProgram.
func (l *Launcher) check(ctx context.Context, path, version string) error {
	// A program with another version than its statement would be fetched and started forever.
	output, err := l.runBriefly(ctx, path, "--version")
	if err != nil {
		return err
	}
	if !slices.Contains(strings.Fields(strings.Join(output, " ")), version) {
		return fmt.Errorf("it is not version %s, but says %.80q", version, strings.Join(output, " "))
	}

	_, err = l.runBriefly(ctx, path, append(slices.Clone(l.Args), "--check")...)
	return err
}

// runBriefly runs a staged program that does not start an agent, and returns its output.
func (l *Launcher) runBriefly(ctx context.Context, path string, args ...string) ([]string, error) {
	log := &logTail{out: io.Discard}
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.Env = append(environmentWithout(variable, notifySocket), l.originOf("staged", false /* isWatched */))
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.WaitDelay = time.Second

	err := cmd.Run()
	output := log.lines()
	switch {
	case ctx.Err() != nil:
		return nil, errors.New("it did not end in time")
	case err != nil && len(output) > 0:
		const maxQuoted = 3
		return nil, fmt.Errorf("%w: %s", err, strings.Join(output[:min(len(output), maxQuoted)], "; "))
	}
	return output, explainStart(err)
}

// explainStart adds the likely cause to the error of a program that could not be started. err may be nil.
func explainStart(err error) error {
	if errors.Is(err, syscall.EACCES) {
		return fmt.Errorf("%w; dataDir must not be on a file system that is mounted with noexec", err)
	}
	return err
}

// environmentWithout returns the environment of this process without some variables.
func environmentWithout(names ...string) []string {
	return slices.DeleteFunc(os.Environ(), func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		return slices.Contains(names, name)
	})
}
