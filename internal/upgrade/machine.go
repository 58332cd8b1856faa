package upgrade

import (
	"context"
	"errors"
	"time"
)

// ErrNoKey means that the machine's owner has not allowed upgrades.
var ErrNoKey = errors.New("the machine has no key for upgrades")

// Machine is what the launcher provides to the agent that it has started. An agent without one takes no upgrades.
type Machine struct {
	// Platform is the system and the architecture, such as "linux/amd64".
	Platform string
	// PackageVersion is the version of the packaged program, and PackagePath is its file.
	PackageVersion, PackagePath string
	// Running is the digest of the build that this process runs. It is empty for the packaged program.
	Running string
	// Started is when the launcher chose this process, by the monotonic clock.
	Started time.Time
	// Blocked is why the launcher could not start the final version. It is usually nil.
	Blocked *BlockedError

	// ConfigFile is the path of the site's configuration, and LookupEnv finds the variables in that.
	ConfigFile string
	LookupEnv  func(name string) (string, bool)

	// Keys reads the installed keys. It returns ErrNoKey if there is no file of keys.
	Keys func() (Keys, error)
	// CheckProgram runs a program only to confirm its version, and to check the site's configuration.
	CheckProgram func(ctx context.Context, path, version string) error
	// Restart stops the agent in order, so that the launcher chooses again. It does not wait for that.
	Restart func()
}

// Open returns the Dir in a data directory, or an error if this process must not run an agent on that data. The
// disk may have appeared only after the launcher made its choice, so Open restarts the process if it is too old.
func (m *Machine) Open(dataDir string) (*Dir, error) {
	if m.Blocked != nil {
		return nil, m.Blocked
	}
	dir, err := OpenDir(dataDir)
	if err != nil {
		return nil, err
	}

	floor := dir.State().Floor(m.PackageVersion)
	if m.Running == "" && floor != m.PackageVersion {
		m.Restart()
		return nil, &BlockedError{Version: floor, Reason: errors.New("the launcher has not seen it yet")}
	}
	return dir, nil
}
