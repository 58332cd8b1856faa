package launch

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/internal/wait"
)

// restartPause is the time between the unexpected end of a candidate and the next start.
const restartPause = time.Second

var errLocked = errors.New("another fanoutd runs with this dataDir: stop it, or give this one a directory of its own")

// runCandidate runs the candidate once, and stores what follows from the way in which it has ended. After an error,
// the state may still name the candidate.
func (l *Launcher) runCandidate(ctx context.Context, dir *upgrade.Dir) error {
	// The state must stay readable for its owner.
	if err := l.checkOwner(); err != nil {
		return err
	}
	unlock, err := l.lock()
	if err != nil {
		return err
	}
	defer unlock()

	build := dir.State().Candidate.Installed
	mayStart, err := dir.BeforeStart(time.Now(), l.verify(dir, &build))
	if mayStart && err == nil {
		end := l.watch(ctx, dir.Path(build.Program), build.Digest)
		err = l.storeEnd(ctx, build.Digest, end)
	}

	if failure := l.failureOf(build.Digest); failure != nil {
		l.Logger.Error("a version was taken back", "reason", upgrade.Describe(failure).GetText())
	}
	return err
}

// storeEnd stores the end of a run.
func (l *Launcher) storeEnd(ctx context.Context, digest string, end upgrade.End) error {
	// A service manager signals all processes, and the candidate may end before this one has got its signal.
	end.IsOrderly = !wait.Sleep(ctx, restartPause)

	// The agent has changed the state meanwhile.
	dir, err := upgrade.OpenDir(l.DataDir)
	if err != nil {
		return err
	}
	return dir.AfterEnd(time.Now(), digest, end)
}

// failureOf returns why a build was taken back, or nil if it was not.
func (l *Launcher) failureOf(digest string) *upgrade.Failure {
	dir, err := upgrade.OpenDir(l.DataDir)
	if err != nil {
		return nil
	}
	failure := dir.State().Failure
	if failure == nil || failure.Digest != digest || failure.Cleared {
		return nil
	}
	return failure
}

// lock keeps a second launcher away. Its candidate would fail at the locked data, and be taken back for that.
func (l *Launcher) lock() (unlock func(), err error) {
	dir, err := os.Open(upgrade.DirIn(l.DataDir))
	if err != nil {
		return nil, err
	}

	err = syscall.Flock(int(dir.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		_ = dir.Close()
		return nil, fmt.Errorf("%s: %w", l.DataDir, errLocked)
	}
	// A file system without locks is no reason to stay away.
	return func() { _ = dir.Close() }, nil
}
