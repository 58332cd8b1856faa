package upgrader

import (
	"context"
	"time"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/upgrade"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

const (
	// doubtTime is how long the previous version gets to pass the check that a build has failed.
	doubtTime = time.Minute
	// maxTrials is the number of trials after which a build counts as failed, whatever the previous version shows.
	maxTrials = 5
)

// resolveDoubt decides whether a failed check counts against its build, or whether the trial is repeated. It returns
// nil when nothing is in doubt.
func (u *Upgrader) resolveDoubt(ctx context.Context, failure *upgrade.Failure) *treev1.Upgrade {
	if failure == nil || !failure.InDoubt {
		return nil
	}

	inDoubt := &treev1.Upgrade{
		State:   treev1.Upgrade_STATE_TRIAL,
		Digest:  failure.Digest,
		Version: failure.Version,
		Reason:  sentence.New("upgrade-in-doubt", "it has taken version %s back, and checks whether an outage is to blame", failure.Version),
	}
	isInTime := time.Since(u.Machine.Started) < doubtTime
	if isInTime && !u.passes(ctx, failure.Check) {
		return inDoubt
	}

	isStored := u.update(func(s *upgrade.State) {
		s.Failure.InDoubt = false
		if s.Candidate == nil {
			return
		}
		// A build that has worked until an outage is not to blame for when that ends.
		if isInTime && !failure.HasWorked {
			s.Candidate.Strikes++
		}
		s.Failure.Cleared = s.Candidate.Strikes < maxStrikes(failure.Check) && s.Candidate.Trials < maxTrials
	})
	if !isStored {
		return inDoubt
	}
	return nil
}

// maxStrikes returns how often the previous version must pass a check that the build has failed, before the build is
// to blame. Among hundreds of cities, some outage ends just when the previous version starts. That must not roll back all.
func maxStrikes(check upgrade.Check) int {
	if check == upgrade.CheckGroup {
		return 1
	}
	return 2
}
