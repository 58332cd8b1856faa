package upgrade

import "time"

// This file has the launcher's rules for the runs of a candidate.

const (
	// maxStarts is how often a trial may begin again after the machine or the service was killed.
	maxStarts = 3
	// maxCrashes is the number of crashes and hangs that take a candidate back after its trial.
	maxCrashes = 3
)

// BeforeStart counts a start of the candidate, or takes the candidate back. verifyErr is the result of its
// verification. After an error, the candidate must not start, since nothing would limit its attempts.
func (d *Dir) BeforeStart(now time.Time, verifyErr error) (mayStart bool, err error) {
	candidate := d.State().Candidate
	switch {
	case verifyErr != nil:
		return false, d.takeBack(Failure{At: now, Kind: Unverified, Detail: verifyErr.Error()})
	case candidate.Phase != Trial:
		return true, nil
	case candidate.Starts >= maxStarts:
		return false, d.takeBack(Failure{At: now, Kind: Interrupted})
	}

	err = d.Update(func(s *State) { s.Candidate.Starts++ })
	return err == nil, err
}

// End describes how a run of a candidate has ended.
type End struct {
	// IsOrderly means that somebody has stopped the service. The other fields then do not count.
	IsOrderly bool
	// Kind is Crashed or Hung. It does not count if the agent has ended in order to switch its version.
	Kind   FailureKind
	Detail string
	Log    []string
}

// AfterEnd stores what follows from the end of a run of the build with the given digest.
func (d *Dir) AfterEnd(now time.Time, digest string, end End) error {
	state := d.State()
	candidate := state.Candidate
	if !candidate.IsActive() || candidate.Digest != digest {
		// The agent has made its own decision. Only the launcher has its log.
		if failure := state.Failure; failure != nil && failure.Digest == digest && failure.InDoubt {
			_ = d.Update(func(s *State) { s.Failure.Log = end.Log })
		}
		return nil
	}

	failure := Failure{At: now, Kind: end.Kind, Detail: end.Detail, Log: end.Log}
	if end.Kind == Hung {
		// A disk that is full or hangs would stop the previous version, too.
		failure.Check = CheckGroup
	}

	switch {
	case end.IsOrderly && candidate.Phase == Trial:
		return d.Update(func(s *State) { s.Candidate.Starts-- })
	case end.IsOrderly:
		return nil
	case candidate.Phase == Trial, candidate.Crashes+1 >= maxCrashes:
		return d.takeBack(failure)
	}

	// A crash that can't be counted could repeat forever.
	if err := d.Update(func(s *State) { s.Candidate.Crashes++ }); err != nil {
		return d.takeBack(failure)
	}
	return nil
}

func (d *Dir) takeBack(failure Failure) error {
	return d.Leave(func(s *State) { s.TakeBack(failure) })
}
