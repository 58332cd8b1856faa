package upgrade

import (
	"time"
)

// State is what a machine stores about upgrades. The zero value means that its package runs.
//
// The launcher of an old package reads and writes the state of newer agents. So no field may change, and a new
// one must be safe to lose.
type State struct {
	// Final is the newest build that has become final here. No older program may run. It may be nil.
	Final *Installed `json:"final,omitempty"`
	// Candidate is the one build that is on the disk and not final. It may be nil.
	Candidate *Candidate `json:"candidate,omitempty"`
	// Failure is the last build that was taken back. It may be nil.
	Failure *Failure `json:"failure,omitempty"`
}

// Installed is a build whose program is on the disk.
type Installed struct {
	// Digest is the digest of the build's manifest.
	Digest  string  `json:"digest"`
	Version string  `json:"version"`
	Program Program `json:"program"`
	// Signed lets the launcher verify the other fields again at each start.
	Signed Signed `json:"signed"`
}

// Phase says whether a candidate runs.
type Phase string

const (
	// Staged means that the previous version runs.
	Staged Phase = "staged"
	// Trial means that the candidate runs, and that its first failure takes it back.
	Trial Phase = "trial"
	// Passed means that the candidate runs, and has passed its trial.
	Passed Phase = "passed"
)

// Candidate is a build from which the machine can still go back.
type Candidate struct {
	Installed
	Phase Phase `json:"phase"`

	// Trials counts how often a trial has begun, and Strikes how often it has failed where the previous version
	// succeeded.
	Trials  int `json:"trials,omitempty"`
	Strikes int `json:"strikes,omitempty"`
	// Rollout is the ID of the rollout that has ordered the last trial. It is empty if the upgrade was final.
	Rollout string `json:"rollout,omitempty"`
	// Checks are those that the previous version has passed before the trial. The candidate must pass them, too.
	Checks []Check `json:"checks,omitempty"`
	// Level is the highest feature level that the previous version knows.
	Level uint32 `json:"level,omitempty"`

	// Starts counts the starts in the trial that no orderly stop has followed.
	Starts int `json:"starts,omitempty"`
	// Crashes counts the crashes and hangs after the trial.
	Crashes int `json:"crashes,omitempty"`
}

// IsActive reports whether the candidate should run. c may be nil.
func (c *Candidate) IsActive() bool { return c != nil && c.Phase != Staged }

// Check is something that a working agent can do.
type Check string

const (
	// CheckGroup means that the agent takes part in its group.
	CheckGroup Check = "group"
	// CheckParent means that the agent reaches the parent group.
	CheckParent Check = "parent"
	// CheckRegistry means that the agent can use its registry.
	CheckRegistry Check = "registry"
)

// FailureKind says why a build was taken back.
type FailureKind string

const (
	// Crashed means that the program has ended by itself, or could not be started.
	Crashed FailureKind = "crashed"
	// Hung means that the program has stopped answering, or has never become ready.
	Hung FailureKind = "hung"
	// Interrupted means that the machine or the service was killed again and again during the trial.
	Interrupted FailureKind = "interrupted"
	// Unverified means that the program or its signature was not valid at a start.
	Unverified FailureKind = "unverified"
	// FailedCheck means that the agent ran, and did not pass Failure.Check in time.
	FailedCheck FailureKind = "failed-check"
)

// Failure describes a build that was taken back.
type Failure struct {
	Digest  string    `json:"digest"`
	Version string    `json:"version"`
	Rollout string    `json:"rollout,omitempty"`
	At      time.Time `json:"at"`

	Kind FailureKind `json:"kind"`
	// Detail is an error or an exit status. It may be empty.
	Detail string `json:"detail,omitempty"`
	// Log has the last lines that the program has written.
	Log []string `json:"log,omitempty"`

	// Check is what the build could not do. It is empty if the machine's surroundings can't be the cause.
	Check Check `json:"check,omitempty"`
	// HasWorked means that the build has passed Check earlier in its trial.
	HasWorked bool `json:"hasWorked,omitempty"`
	// InDoubt means that the previous version must first show that it passes Check.
	InDoubt bool `json:"inDoubt,omitempty"`
	// Cleared means that the build may be tried again.
	Cleared bool `json:"cleared,omitempty"`
}

// TakeBack makes the previous version the one that runs. failure needs only the fields that say what has happened.
func (s *State) TakeBack(failure Failure) {
	failure.Digest = s.Candidate.Digest
	failure.Version = s.Candidate.Version
	failure.Rollout = s.Candidate.Rollout
	failure.InDoubt = failure.Check != ""

	s.Failure = &failure
	s.Candidate.Phase = Staged
}

// Choose returns the build that should run, or nil for the package. The package wins against each build that is
// not newer.
func (s State) Choose(packageVersion string) *Installed {
	floor := s.Floor(packageVersion)
	if s.Candidate.IsActive() && IsNewer(s.Candidate.Version, floor) {
		return &s.Candidate.Installed
	}
	if floor != packageVersion {
		return s.Final
	}
	return nil
}

// Floor returns the oldest version that may run. It is the one to which the machine goes back.
func (s State) Floor(packageVersion string) string {
	if s.Final != nil && IsNewer(s.Final.Version, packageVersion) {
		return s.Final.Version
	}
	return packageVersion
}

// IsCandidate reports whether a result of Choose is not final.
func (s State) IsCandidate(chosen *Installed) bool {
	return chosen != nil && s.Candidate != nil && chosen.Digest == s.Candidate.Digest
}

// clone returns a copy whose fields, and those of its parts, can be set. The slices are shared.
func (s State) clone() State {
	return State{Final: copyOf(s.Final), Candidate: copyOf(s.Candidate), Failure: copyOf(s.Failure)}
}

func copyOf[T any](value *T) *T {
	if value == nil {
		return nil
	}
	return new(*value)
}
