// Package service runs the agent of this machine as a service of systemd.
//
// It calls systemctl and useradd, and writes the unit unless a package has installed one. It does not read the
// agent's configuration.
package service

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/fanout-io/fanout/deploy"
	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/wait"
)

const (
	// Name is the name of the service, and of the agent's program.
	Name = "fanoutd"
	// ConfigDir and DataDir are the directories for the configuration and the data, as the unit names them.
	ConfigDir = "/etc/fanout"
	DataDir   = "/var/lib/fanoutd"
	// serviceUser is the Unix user as which the unit runs the agent.
	serviceUser = "fanout"

	// stateTries is how often State asks systemd about a service that is starting.
	stateTries = 50
	// statePause is the time between two of these requests.
	statePause = 100 * time.Millisecond
)

// programDirs are the directories in which the unit looks for the agent's program.
var programDirs = []string{"/usr/local/bin", "/usr/bin"}

// Systemd is the manager of services on this machine.
type Systemd struct {
	// UnitDir is the directory in which administrators put unit files.
	UnitDir string
	// ProgramDirs are the directories in which systemd looks for the agent's program.
	ProgramDirs []string
}

// Find returns the service manager for an agent whose configuration is in dir. It returns nil if dir is not
// the directory that the unit names, if this machine does not run systemd, or if the process does not run as
// root.
func Find(dir string) *Systemd {
	if dir != ConfigDir {
		return nil
	}

	info, err := os.Lstat("/run/systemd/system") // see sd_booted(3)
	runsSystemd := err == nil && info.IsDir()
	if !runsSystemd || os.Geteuid() != 0 {
		return nil
	}
	return &Systemd{UnitDir: "/etc/systemd/system", ProgramDirs: programDirs}
}

// StartCommand returns the shell command with which a user starts the service. ready reports whether systemd
// can find the agent's program, so that Start would work, too. If ready is false, the command first installs
// the program from the directory of the running executable.
func (s *Systemd) StartCommand() (command string, ready bool) {
	command = "systemctl enable --now " + Name
	for _, dir := range s.ProgramDirs {
		if fi, err := os.Stat(filepath.Join(dir, Name)); err == nil && !fi.IsDir() {
			return command, true
		}
	}

	program := Name
	if self, err := os.Executable(); err == nil {
		program = filepath.Join(filepath.Dir(self), Name)
	}
	return "install -t " + s.ProgramDirs[0] + " " + phrase.ShellQuote(program) + " && " + command, false
}

// Install prepares the service, but does not start it. It creates the agent's Unix user, makes that user the
// owner of the configuration's directory dir, and installs the unit. It also lets the agent write to dataDirs.
// It ignores empty strings in dataDirs, and may overwrite the slice.
func (s *Systemd) Install(ctx context.Context, dir string, dataDirs ...string) error {
	if err := ensureUser(ctx); err != nil {
		return err
	}
	if err := chownTreeToAgent(dir); err != nil {
		return err
	}
	if err := s.ensureUnit(ctx); err != nil {
		return err
	}

	// The unit itself allows writes below DataDir.
	otherDirs := slices.DeleteFunc(dataDirs, func(dir string) bool {
		return dir == "" || dir == DataDir || strings.HasPrefix(dir, DataDir+"/")
	})
	if err := s.allowWrites(otherDirs); err != nil {
		return err
	}

	if err := runCommand(ctx, "systemctl", "daemon-reload"); err != nil {
		return err
	}
	return s.checkLoaded(ctx)
}

// ensureUser creates the agent's Unix user, unless it exists.
func ensureUser(ctx context.Context) error {
	if _, err := user.Lookup(serviceUser); err == nil {
		return nil
	}
	return runCommand(ctx, "useradd", "--system", "--user-group", "--home-dir", DataDir, "--no-create-home",
		"--shell", "/usr/sbin/nologin", serviceUser)
}

// ensureUnit writes the unit file, unless a package or an administrator has installed one.
func (s *Systemd) ensureUnit(ctx context.Context) error {
	if s.HasUnit(ctx) {
		return nil
	}
	err := atomicfile.Create(filepath.Join(s.UnitDir, Name+".service"), deploy.Unit, 0o644)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	return err
}

// checkLoaded returns an error if systemd refuses the unit. Versions before 239 refuse fanout's unit.
// checkLoaded does not check the version itself, because an administrator's own unit may work with an older
// version.
func (s *Systemd) checkLoaded(ctx context.Context) error {
	// If systemctl fails, Start reports that later.
	out, _ := exec.CommandContext(ctx, "systemctl", "show", "--property=LoadState", Name).Output()
	switch strings.TrimSpace(string(out)) {
	case "LoadState=error", "LoadState=bad-setting":
		return fmt.Errorf("systemd refuses the unit, and 'systemctl status %s' says why; fanout's unit needs systemd 239 "+
			"or later, so with an older one, write your own to %s", Name, filepath.Join(s.UnitDir, Name+".service"))
	}
	return nil
}

// HasUnit reports whether the service has a unit file.
func (s *Systemd) HasUnit(ctx context.Context) bool {
	return runCommand(ctx, "systemctl", "cat", Name) == nil
}

// IsStarted reports whether the service is running, and is enabled to start with the machine.
func (s *Systemd) IsStarted(ctx context.Context) bool {
	return runCommand(ctx, "systemctl", "is-enabled", Name) == nil && s.State(ctx) == "active"
}

// allowWrites lets the service write to directories other than its usual ones. It creates them, gives them to
// the agent's user, and lists them in a drop-in file of the unit.
func (s *Systemd) allowWrites(dirs []string) error {
	if len(dirs) == 0 {
		return nil
	}

	for _, dir := range dirs {
		if err := os.MkdirAll(dir, 0o750); err != nil {
			return err
		}
		if err := chownToAgent(dir); err != nil {
			return err
		}
	}

	dropInDir := filepath.Join(s.UnitDir, Name+".service.d")
	if err := os.MkdirAll(dropInDir, 0o755); err != nil {
		return err
	}
	return atomicfile.Replace(filepath.Join(dropInDir, "data-dir.conf"), []byte(dropInText(dirs)), 0o644)
}

// dropInText returns the text of a drop-in file that lets the service write to dirs.
func dropInText(dirs []string) string {
	var quoted []string
	for _, dir := range dirs {
		quoted = append(quoted, strings.ReplaceAll(strconv.Quote(dir), "%", "%%")) // in a unit, "%" begins a specifier
	}
	text := "[Service]\nReadWritePaths=" + strings.Join(quoted, " ") + "\n"

	// The unit's sandbox hides some directories from the agent. Add the settings that make them visible, each
	// only once.
	added := map[string]bool{}
	for _, dir := range dirs {
		setting := unhideSetting(dir)
		isHidden := setting != ""
		if isHidden && !added[setting] {
			text += setting + "\n"
			added[setting] = true
		}
	}
	return text
}

// Start starts the service, and enables it to start with the machine. It does not wait until the agent works.
func (s *Systemd) Start(ctx context.Context) error {
	if err := runCommand(ctx, "systemctl", "enable", Name); err != nil {
		return err
	}
	return runCommand(ctx, "systemctl", "start", "--no-block", Name)
}

// State returns the state that systemd reports for the service, such as "active". If the service is starting,
// State waits a few seconds for the result.
func (s *Systemd) State(ctx context.Context) string {
	for try := 1; ; try++ {
		// The command fails for states other than "active", but still prints them.
		out, _ := exec.CommandContext(ctx, "systemctl", "is-active", Name).Output()
		state := strings.TrimSpace(string(out))
		if state != "activating" || try == stateTries {
			return state
		}
		if err := wait.For(ctx, statePause); err != nil {
			return state
		}
	}
}

// Failure returns why the agent did not start. It returns "" unless systemd reports that the service has
// failed, or waits to restart it. The reason is the last error in the final 50 lines of the service's journal,
// or a general text if there is none.
func (s *Systemd) Failure(ctx context.Context) string {
	out, err := exec.CommandContext(ctx, "systemctl", "show", "--property=SubState", "--value", Name).Output()
	state := strings.TrimSpace(string(out))
	hasFailed := state == "auto-restart" || state == "failed"
	if err != nil || !hasFailed {
		return ""
	}

	why := "its process ended"
	out, _ = exec.CommandContext(ctx, "journalctl", "--unit="+Name, "--output=cat", "--lines=50").Output()
	for line := range strings.Lines(string(out)) {
		if text, found := strings.CutPrefix(line, "Error: "); found {
			why = strings.TrimSpace(text)
		}
	}
	return why
}

// chownTreeToAgent makes the agent's user the owner of a directory, and of everything below it.
func chownTreeToAgent(dir string) error {
	return filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		return chownToAgent(path)
	})
}

// chownToAgent makes the agent's user the owner of a file or directory. It is not recursive.
func chownToAgent(path string) error {
	u, err := user.Lookup(serviceUser)
	if err != nil {
		return err
	}

	uid, err := strconv.Atoi(u.Uid)
	if err != nil {
		return err
	}
	gid, err := strconv.Atoi(u.Gid)
	if err != nil {
		return err
	}
	return os.Lchown(path, uid, gid)
}

// runCommand runs a command. If the command fails, the error includes its output.
func runCommand(ctx context.Context, name string, args ...string) error {
	out, err := exec.CommandContext(ctx, name, args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, bytes.TrimSpace(out))
	}
	return nil
}
