// Package datadir prepares the data directory for a start of the agent. Each database is judged alone, and moved aside if it
// is damaged and can be had again. Nothing is remembered, so the next start completes what a crash has interrupted.
package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/boltfile"
	"github.com/fanout-io/fanout/pkg/agent/internal/setup"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Repair moves damaged databases aside, and returns the incarnation for the store.
func Repair(cfg *config.Config, log *slog.Logger) (incarnation string, err error) {
	dir := filepath.Join(cfg.DataDir, "store")
	meta := filepath.Join(dir, "meta.db")
	switch err = boltfile.Check(meta, true); {
	case err == nil:
		incarnation, err = store.IncarnationIn(dir)
	case errors.Is(err, fs.ErrNotExist):
		err = nil
	case errors.Is(err, boltfile.ErrLocked):
		err = fmt.Errorf("%w: %s: stop the other agent, or give this one a directory of its own", store.ErrLocked, dir)
	case errors.Is(err, boltfile.ErrDamaged):
		damage := err
		// The cache says what the registry has. Without meta.db, the agent would not notice that it was wiped since.
		if err = os.RemoveAll(filepath.Join(dir, "cache.db")); err == nil {
			err = boltfile.MoveAside(meta)
		}
		if err == nil {
			log.Warn("meta.db was moved aside, and this agent compares its registry with the catalog again", "error", damage)
		}
	}
	if err != nil {
		return "", err
	}
	tc := setup.ConfiguredTree(cfg)
	tc.Incarnation, tc.Logger = incarnation, log
	return tree.Repair(tc)
}

// probeSize is how many bytes Fault writes.
const probeSize = 256 << 10

// Fault returns the problem of the machine behind an error with which an agent has ended. It returns nil if there is none,
// so that a retry can't fix the error.
func Fault(dir string, err error) error {
	switch {
	case errors.Is(err, tree.ErrLogNeeded):
		return err
	case errors.Is(err, store.ErrLocked), errors.Is(err, syscall.EADDRINUSE):
		return nil
	case errors.Is(err, syscall.EROFS):
		if _, missing := os.Stat(filepath.Join(dir, "store")); missing != nil || probe(dir) == nil {
			return nil // the configuration names a directory in which the agent may not write
		}
	}
	if files.IsDiskFault(err) {
		return err
	}
	if found := probe(dir); files.IsDiskFault(found) { // raft and bbolt do not wrap all their errors
		return fmt.Errorf("%w: %w", err, found)
	}
	return nil
}

func probe(dir string) error {
	path := filepath.Join(dir, "probe")
	defer os.Remove(path)
	return os.WriteFile(path, make([]byte, probeSize), 0o600)
}
