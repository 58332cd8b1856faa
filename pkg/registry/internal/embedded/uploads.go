package embedded

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"github.com/fanout-io/fanout/internal/wait"
)

// An upload counts as abandoned when nothing has been written to it for two days. The distribution registry's
// own cleanup counts from the start of an upload instead, and would delete a large layer that is still
// arriving over a slow link.

const (
	// abandonedAfter is the time without a write after which an upload is removed.
	abandonedAfter = 48 * time.Hour
	// firstUploadCheckDelay is the time from the start to the first check. It lets clients resume their
	// uploads after the registry was down for days.
	firstUploadCheckDelay = time.Hour
	// uploadCheckInterval is the time between the later checks.
	uploadCheckInterval = 6 * time.Hour
)

// expireUploads removes abandoned uploads until ctx ends. It also runs if garbage collection is off.
func (e *Registry) expireUploads(ctx context.Context) {
	pause := firstUploadCheckDelay
	for wait.Sleep(ctx, pause) { // Sleep returns false when ctx ends
		pause = uploadCheckInterval

		// The times of files mean nothing while the machine's clock may be wrong.
		if e.cfg.Env.ClockDoubt() != nil {
			continue
		}

		cutoff := time.Now().Add(-abandonedAfter)
		spareNone := func(_, _ string) bool { return false }
		if err := e.collector.removeUploads(cutoff, spareNone); err != nil {
			e.log.Warn("some abandoned uploads were not removed", "error", err)
		}
	}
}

// removeUploads removes the uploads of all repositories whose last write was before the cutoff, unless
// isSpared returns true for them. It continues after an error, and returns all errors.
func (c *collector) removeUploads(cutoff time.Time, isSpared func(repo, id string) bool) error {
	// A listing that fails may still return some entries. errors.Join drops the errors that are nil.
	repos, err := c.repositories()
	errs := []error{err}
	for _, repo := range repos {
		uploadsDir := filepath.Join(c.repositoryPath(repo), "_uploads")
		uploads, err := os.ReadDir(uploadsDir)
		errs = append(errs, ignoreNotExist(err))

		for _, upload := range uploads {
			id := upload.Name()
			dir := filepath.Join(uploadsDir, id)
			lastWrite, _, err := usedAt(dir, dataFile)
			if err != nil {
				errs = append(errs, ignoreNotExist(err)) // the upload may have ended since the listing
				continue
			}
			if lastWrite.Before(cutoff) && !isSpared(repo, id) {
				errs = append(errs, ignoreNotExist(os.RemoveAll(dir)))
			}
		}
	}
	return errors.Join(errs...)
}
