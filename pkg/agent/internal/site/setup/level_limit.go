package setup

import (
	"errors"
	"os"

	"github.com/fanout-io/fanout/pkg/config"
)

// CheckLevelLimitChange refuses a reload that changes raft.maxFeatureLevel after the agent's program was replaced.
//
// To go back, a user removes the key and installs the earlier package. That package reloads the running agent before it
// restarts it. If that reload lifted the limit, the group could rise to a level that the earlier version can't open.
func CheckLevelLimitChange(active, next *config.Config) error {
	if active.Raft.MaxFeatureLevel == next.Raft.MaxFeatureLevel || !isProgramReplaced() {
		return nil
	}
	return errors.New("raft.maxFeatureLevel has changed, and so has the installed program; restart the agent to apply both")
}

// isProgramReplaced reports whether another file, or none, is now at the path of the running program. It returns
// false on a system without /proc.
func isProgramReplaced() bool {
	running, err := os.Stat("/proc/self/exe")
	if err != nil {
		return false
	}
	path, err := os.Executable()
	if err != nil {
		return false
	}
	installed, err := os.Stat(path)
	return err != nil || !os.SameFile(running, installed)
}
