// Package upgrade has what all parties to an upgrade through the tree share: the format of a build, its
// signatures, the state on a machine's disk, and the order in which the members of a group switch.
//
// DESIGN.md has the model. internal/app/install/launch starts the chosen version, and the agent's part is
// pkg/agent/internal/replicate/upgrader.
package upgrade

import (
	"fmt"
	"time"

	"github.com/Masterminds/semver/v3"
)

// These values are variables only so that the builds of tests can change them.
var (
	// KeysFile has the public keys with which a machine's owner allows upgrades. It is not in /etc/fanout, because
	// that directory belongs to the agent.
	KeysFile = "/etc/fanout-upgrade.pub"

	// TrialTime is how long a new version must run, from the moment at which it works, to pass its trial.
	TrialTime = 2 * time.Minute
	// TrialLimit is the time after which a new version that does not work is taken back.
	TrialLimit = 5 * time.Minute
)

// CheckVersion returns an error unless a version can be compared with others.
func CheckVersion(version string) error {
	if _, err := semver.StrictNewVersion(version); err != nil {
		return fmt.Errorf("%.64q is not a version such as 1.2.3", version)
	}
	return nil
}

// IsNewer reports whether the version a is newer than b. It returns false if one of them is not valid, since no
// program may then replace another one.
func IsNewer(a, b string) bool {
	versionA, errA := semver.StrictNewVersion(a)
	versionB, errB := semver.StrictNewVersion(b)
	return errA == nil && errB == nil && versionA.GreaterThan(versionB)
}
