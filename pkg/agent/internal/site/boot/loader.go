package boot

import (
	"context"
	"errors"
	"io"
	"iter"
	"log/slog"
	"math"
	"os"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const (
	// pollInterval is how often the Loader looks for the saved catalog, or for the end of a restore.
	pollInterval = 250 * time.Millisecond
	// retryAfter is the pause after a failed attempt to restore the file.
	retryAfter = 10 * time.Second
)

// Loader restores the saved catalog, a file in the data directory. It runs until the agent has a catalog that
// it can use.
type Loader struct {
	*State
	Env    *env.Env
	Node   *member.Member
	Events *telemetry.Events
	Logger *slog.Logger

	// restoreLock is held during a restore.
	restoreLock wait.Lock
	// lastErr points to the result of the last call of load. It is nil before the first call.
	lastErr atomic.Pointer[error]
	// hasEnded is true after Run has returned.
	hasEnded atomic.Bool
}

// Run restores the saved catalog whenever the file appears. Once the agent has a catalog, Run writes the note,
// the file by which a later start notices that the data directory was lost. It returns when the agent has a
// catalog and no restore is pending, or when ctx ends.
func (l *Loader) Run(ctx context.Context) {
	defer l.hasEnded.Store(true)

	if l.foundEmpty {
		l.reportDataLoss()
	}

	// The note is written only once, even if that fails.
	noteAttempted := false
	for l.Node.WaitForCatalog(ctx) {
		pause := pollInterval
		if err := l.load(ctx); err != nil && ctx.Err() == nil {
			l.Logger.Warn("the saved catalog was not restored",
				"path", l.savedCatalogPath(), "error", err, "retry_in", retryAfter)
			pause = retryAfter
		}

		snap := l.Node.Catalog()
		hasCatalog := snap.Position().GetEpoch() != ""
		if hasCatalog && !noteAttempted {
			noteAttempted = true
			if err := l.writeNote(); err != nil {
				l.Logger.Warn("a loss of the data directory will not be noticed", "error", err)
			}
		}

		// noteAttempted also means that the agent has a catalog.
		if noteAttempted && !l.hasRestoreToDo(snap) {
			return
		}
		if !wait.Sleep(ctx, pause) {
			return
		}
	}
}

func (l *Loader) reportDataLoss() {
	condition := causes.FoundEmpty(l.config.DataDir)
	l.Events.AddSentence("Warning", "DataLost", nil /* refs */, causes.Summary(condition), "" /* errorText */)
	l.Logger.Warn("the data directory is empty, although this agent has run before",
		"path", l.config.DataDir, "to_do", condition.GetMend())
}

// hasRestoreToDo reports whether a restore has begun and is not finished, or a saved catalog waits for one.
func (l *Loader) hasRestoreToDo(snap *catalog.Snapshot) bool {
	return snap.Restoring() || recovery.IsPending(snap.Recovery()) || l.HasSavedCatalog()
}

// load restores the saved catalog, if the file exists and the group is ready for it. If headquarters already
// has a catalog and no restore is pending, it only removes the file. The file is removed last, so all steps
// are repeated after a crash.
func (l *Loader) load(ctx context.Context) (err error) {
	if err := l.restoreLock.Lock(ctx); err != nil {
		return err
	}
	defer l.restoreLock.Unlock()
	defer func() { l.lastErr.Store(&err) }()

	l.refreshHasSavedCatalog()
	snap := l.Node.Catalog()
	if !l.HasSavedCatalog() {
		return nil
	}

	// The catalog was used if it has recorded a change, or the state of an earlier recovery.
	wasUsed := snap.Position().GetRevision() > 0 || snap.Recovery() != nil
	if wasUsed && !recovery.IsPending(snap.Recovery()) {
		l.Logger.Warn("the saved catalog is removed, since this headquarters has a catalog", "path", l.savedCatalogPath())
		return l.removeSavedCatalog()
	}

	if !l.canRestore(snap) {
		if len(snap.Members()) > 1 {
			// In this text, "root" means the leader.
			return errors.New("this member must be the root, and all members must be upgraded")
		}
		// The only member of a group just has to wait, for example for its election. Run tries again.
		return nil
	}
	return l.restoreFile(ctx)
}

// canRestore reports whether this member is the leader, and all members of its group support a restore.
func (l *Loader) canRestore(snap *catalog.Snapshot) bool {
	return l.Node.IsRoot() && snap.Level() >= feature.Recovery
}

// restoreFile loads the saved catalog into the group's catalog, and then removes the file.
func (l *Loader) restoreFile(ctx context.Context) error {
	file, err := os.Open(l.savedCatalogPath())
	if err != nil {
		return err
	}
	defer file.Close()

	// The first pass checks the file and reads everything but the records. BeginRestore then reads the
	// records.
	saved, err := catalog.Scan(file, func(*catalogv1.Record) error { return ctx.Err() })
	if err != nil {
		return err
	}
	position, err := l.Node.BeginRestore(ctx, "fanoutd" /* actor */, saved, RecordsIn(file))
	if err != nil {
		return err
	}

	message := sentence.New("catalog-loaded", "the agent has loaded the saved catalog, at revision %s", position.GetRevision())
	l.Events.AddSentence("Normal", "CatalogRestored", nil /* refs */, message, "" /* errorText */)
	l.clearDataLoss()

	if wasReplaced(file, l.savedCatalogPath()) {
		// Another backup has arrived meanwhile, so keep the new file.
		return nil
	}
	return l.removeSavedCatalog()
}

// wasReplaced reports whether path now names another file than the open one.
func wasReplaced(file *os.File, path string) bool {
	opened, _ := file.Stat() // If Stat fails, SameFile reports false.
	current, err := os.Stat(path)
	return err == nil && !os.SameFile(opened, current)
}

func (l *Loader) removeSavedCatalog() error {
	defer l.refreshHasSavedCatalog()
	return os.RemoveAll(l.savedCatalogPath())
}

// clearDataLoss stops reporting that the data directory was found empty, since a person has dealt with it. It
// ignores a failed write: at worst, the loss is reported again after a restart.
func (l *Loader) clearDataLoss() {
	notEmpty := time.Time{}
	_ = l.setEmptySince(notEmpty)
}

// Loading reports whether a saved catalog is waiting to be restored. If so, it also returns the error of the
// last attempt.
func (l *Loader) Loading() (isWaiting bool, lastErr error) {
	if l.hasEnded.Load() || !mayExist(l.savedCatalogPath()) {
		return false, nil
	}
	if err := l.lastErr.Load(); err != nil {
		return true, *err
	}
	return true, nil
}

// Await blocks until no saved catalog is waiting to be restored, or until an attempt to restore it has failed.
// It returns an error only if ctx ends first.
func (l *Loader) Await(ctx context.Context) error {
	for {
		if loading, err := l.Loading(); !loading || err != nil {
			return nil
		}
		if err := wait.For(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// Supersede calls restore, which restores a catalog from another source. It then removes a saved catalog that
// is still waiting, since loading that file would undo the restore.
func (l *Loader) Supersede(ctx context.Context, restore func() error) error {
	if err := l.restoreLock.Lock(ctx); err != nil {
		return err
	}
	defer l.restoreLock.Unlock()

	if err := restore(); err != nil {
		return err
	}
	l.clearDataLoss()
	return l.removeSavedCatalog()
}

// StartFresh allows the leader of a headquarters that has lost its data to start an empty catalog, and waits
// until that catalog exists.
func (l *Loader) StartFresh(ctx context.Context) error {
	snap := l.Node.Catalog()
	wasUsed := snap.Position().GetRevision() > 0 || snap.Restoring() || snap.Recovery() != nil
	switch {
	case wasUsed:
		return status.Error(codes.FailedPrecondition,
			"this headquarters has a catalog; --fresh is only for one that has lost its data")
	case mayExist(l.savedCatalogPath()):
		return status.Errorf(codes.FailedPrecondition,
			"a backup waits to be restored; to do without it, delete %s", l.savedCatalogPath())
	}

	// An agent that has run before waits for a restore (State.AwaitsRestore). Make it count as new, so that the
	// leader founds an empty catalog.
	l.ranBefore.Store(false)
	for !l.Node.Catalog().Founded() {
		if err := wait.For(ctx, pollInterval); err != nil {
			return err
		}
	}

	l.clearDataLoss()
	return nil
}

// RecordsIn yields the records of a saved catalog.
func RecordsIn(file io.ReaderAt) iter.Seq2[*catalogv1.Record, error] {
	return func(yield func(*catalogv1.Record, error) bool) {
		errStop := errors.New("enough") // only ends the scan when the consumer stops
		_, err := catalog.Scan(io.NewSectionReader(file, 0, math.MaxInt64), func(rec *catalogv1.Record) error {
			if !yield(rec, nil) {
				return errStop
			}
			return nil
		})
		if err != nil && !errors.Is(err, errStop) {
			yield(nil, err)
		}
	}
}
