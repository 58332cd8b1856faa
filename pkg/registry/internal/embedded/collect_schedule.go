package embedded

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/fanout-io/fanout/internal/wait"
)

// collectForever collects garbage at intervals until ctx ends. An interval is counted from the last collection
// of this folder by any process.
func (e *Registry) collectForever(ctx context.Context) {
	if e.cfg.Collect <= 0 {
		return
	}

	for {
		last, err := e.collector.lastRun()
		if err != nil {
			e.log.Warn("garbage is not collected", "error", err, "retry_in", e.cfg.Collect)
			last = time.Now()
		}

		// Wait until the interval has passed. Then read the time again, since another process may have
		// collected meanwhile.
		if pause := e.cfg.Collect - time.Since(last); pause > 0 {
			if wait.For(ctx, min(pause, e.cfg.Collect)) != nil {
				return
			}
			continue
		}

		result, err := e.Collect(ctx)
		if ctx.Err() != nil {
			return
		}

		// The collection could not run, or could not finish. Try again after a tenth of the interval, and at
		// least a millisecond.
		if errors.Is(err, errCollecting) || errors.Is(err, errKeepUnknown) {
			e.log.Debug("garbage is collected later", "error", err)
			retryDelay := e.cfg.Collect/10 + time.Millisecond
			if wait.For(ctx, retryDelay) != nil {
				return
			}
			continue
		}

		// After any other error, the collection counts as done, so that it is not repeated before the next interval.
		if err := e.collector.recordRun(); err != nil {
			// lastRun still returns the old time, so wait here. Otherwise the next collection would start at once.
			e.log.Warn("recording the time of the garbage collection failed", "error", err)
			if wait.For(ctx, e.cfg.Collect) != nil {
				return
			}
		}
		e.reportCollection(result, err)
	}
}

// reportCollection logs the result of a collection, and passes it to Config.Collected.
func (e *Registry) reportCollection(result Collection, err error) {
	if err != nil {
		e.log.Warn("garbage collection is incomplete", "error", err)
	}

	level := slog.LevelInfo
	if result.Blobs+result.Links+result.Manifests == 0 {
		level = slog.LevelDebug
	}
	e.log.Log(context.Background(), level, "garbage was collected", "blobs", result.Blobs, "bytes", result.Bytes,
		"manifests", result.Manifests, "took", result.Took)

	if e.cfg.Collected != nil {
		e.cfg.Collected(result, err)
	}
}

// lastRun returns when this folder was last collected. If it never was, lastRun records and returns the
// current time, so that the first interval begins.
func (c *collector) lastRun() (time.Time, error) {
	fi, err := os.Stat(filepath.Join(c.dir, lastRunFileName))
	if errors.Is(err, fs.ErrNotExist) {
		return time.Now(), c.recordRun()
	}
	if err != nil {
		return time.Time{}, err
	}
	return fi.ModTime(), nil
}

// recordRun stores the current time as the time of the last collection.
func (c *collector) recordRun() error {
	path := filepath.Join(c.dir, lastRunFileName)
	now := time.Now()
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(f.Close(), os.Chtimes(path, now, now))
}
