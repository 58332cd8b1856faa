package embedded

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/fanout-io/fanout/internal/wait"
)

const (
	// listLocksDir is the folder of the lock files for lists of referrers, in the directory of the embedded
	// registry. A file is named after the last hex digit of a fallback tag, so there are at most 16.
	listLocksDir = "referrers.locks"
	// listLockRetry is the pause between two attempts to lock such a file.
	listLockRetry = 10 * time.Millisecond
	// listLockTimeout limits the wait for such a file, since the registry that has locked it may hang.
	listLockTimeout = 20 * time.Second
)

// errListBusy means that the wait for the lock file of a list has timed out.
var errListBusy = errors.New("another registry with the same folder keeps it locked")

// listLocks serializes the requests for each list of referrers.
type listLocks struct {
	// dir is the directory of the embedded registry.
	dir   string
	log   *slog.Logger
	byTag wait.Locks
}

// lockToRead waits until no other request to this registry uses the list under a fallback tag. It needs no file, so
// it also works on a disk that can't be written.
func (l *listLocks) lockToRead(ctx context.Context, repo, tag string) (unlock func(), err error) {
	return l.byTag.Lock(ctx, repo+":"+tag)
}

// lockToWrite is like lockToRead, but also excludes the changes of other registries with the same folder.
func (l *listLocks) lockToWrite(ctx context.Context, repo, tag string) (unlock func(), err error) {
	unlockTag, err := l.lockToRead(ctx, repo, tag)
	if err != nil {
		return nil, err
	}

	unlockFile, err := l.waitForFile(ctx, filepath.Join(l.dir, listLocksDir, tag[len(tag)-1:]))
	if err != nil {
		unlockTag()
		return nil, err
	}
	return func() {
		unlockFile()
		unlockTag()
	}, nil
}

// waitForFile waits until it has locked a file. If the file can't be locked at all, it continues without the lock,
// because a deletion must work on a full disk.
func (l *listLocks) waitForFile(ctx context.Context, path string) (unlock func(), err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, listLockTimeout, errListBusy)
	defer cancel()

	_ = os.MkdirAll(filepath.Dir(path), 0o750) // If this fails, lockFile fails too.
	for {
		unlock, err := lockFile(path)
		if err == nil {
			return unlock, nil
		}
		if !errors.Is(err, errLocked) {
			l.log.Warn("a list of referrers is changed without its lock file", "error", err)
			return func() {}, nil
		}

		if wait.For(ctx, listLockRetry) != nil {
			return nil, context.Cause(ctx)
		}
	}
}
