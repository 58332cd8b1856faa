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
		if err := e.waitUntilCollectionDue(ctx); err != nil {
			return
		}
		if err := e.runScheduledCollection(ctx); err != nil {
			return
		}
	}
}

// waitUntilCollectionDue waits until an interval has passed since the last collection. It fails only if ctx
// ends.
func (e *Registry) waitUntilCollectionDue(ctx context.Context) error {
	// Read the time again after each wait, since another process may have collected meanwhile.
	for {
		last, err := e.collector.lastRun()
		if err != nil {
			e.log.Warn("garbage is not collected", "error", err, "retry_in", e.cfg.Collect)
			last = time.Now()
		}

		remaining := e.cfg.Collect - time.Since(last)
		if remaining <= 0 {
			return nil
		}
		// Wait at most one interval, even if the recorded time is in the future.
		if err := wait.For(ctx, min(remaining, e.cfg.Collect)); err != nil {
			return err
		}
	}
}

// runScheduledCollection collects garbage once, records the time and reports the result. If the time is not
// recorded, the next collection is due at once, so it pauses before it returns. It fails only if ctx ends.
func (e *Registry) runScheduledCollection(ctx context.Context) error {
	result, collectErr := e.Collect(ctx)
	if ctx.Err() != nil {
		return ctx.Err()
	}

	// Another process is collecting, or it is not known yet what must stay. Try again after a tenth of the
	// interval, and at least a millisecond.
	if errors.Is(collectErr, errCollecting) || errors.Is(collectErr, errKeepUnknown) {
		e.log.Debug("garbage is collected later", "error", collectErr)
		return wait.For(ctx, e.cfg.Collect/10+time.Millisecond)
	}

	// After any other error, the collection counts as done, so that it is not repeated before the next interval.
	if err := e.collector.recordRun(); err != nil {
		e.log.Warn("recording the time of the garbage collection failed", "error", err)
		if err := wait.For(ctx, e.cfg.Collect); err != nil {
			return err
		}
	}
	e.reportCollection(result, collectErr)
	return nil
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
