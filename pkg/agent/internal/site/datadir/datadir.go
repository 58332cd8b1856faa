// Package datadir prepares the data directory for a start of the agent. It checks each database separately,
// and moves a damaged database aside if its content can be rebuilt. If any database was written by a newer
// version, all of them stay as they are.
//
// The package stores no state of its own, so the next start completes a repair that a crash has interrupted.
package datadir

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"syscall"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/boltfile"
	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/setup"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/tree"
)

// validIncarnation matches a well-formed incarnation (the random ID of a member's data), including the empty
// incarnation of a new store.
var validIncarnation = regexp.MustCompile(`^\w{0,64}$`)

// Repair moves damaged databases aside. It returns the incarnation to open the store with. The incarnation is
// the random ID of a member's data, and it changes when that data is lost.
func Repair(cfg *config.Config, log *slog.Logger) (incarnation string, err error) {
	dir := filepath.Join(cfg.DataDir, "store")
	treeConfig := setup.ConfiguredTree(cfg)
	treeConfig.Logger = log

	var storeDamage error
	stored, err := readIncarnation(dir)
	switch {
	case errors.Is(err, store.ErrDamaged):
		storeDamage = err
	case err != nil:
		return "", err
	default:
		treeConfig.Incarnation = stored
	}

	// tree.Repair checks the raft log, and decides whether the stored incarnation stays. Call it before the store
	// is moved: it fails if a newer version has written the raft log, and nothing may be moved in that case.
	incarnation, err = tree.Repair(treeConfig)
	if err != nil {
		return incarnation, err
	}
	if storeDamage != nil {
		return incarnation, MoveStoreAside(cfg.DataDir, storeDamage, log)
	}
	return incarnation, nil
}

// readIncarnation returns the incarnation of the store in dir. A malformed one counts as store.ErrDamaged.
func readIncarnation(dir string) (string, error) {
	stored, err := store.IncarnationIn(dir)
	switch {
	case errors.Is(err, boltfile.ErrLocked):
		return "", fmt.Errorf("%w: %s: stop the other agent, or give this one a directory of its own",
			store.ErrLocked, dir)
	case err != nil:
		return "", err
	case !validIncarnation.MatchString(stored):
		return "", fmt.Errorf("%w: %.64q is not an incarnation", store.ErrDamaged, stored)
	}
	return stored, nil
}

// MoveStoreAside moves meta.db, the store's main database, aside because it is damaged. The store must be
// closed.
func MoveStoreAside(dataDir string, damage error, log *slog.Logger) error {
	dir := filepath.Join(dataDir, "store")
	// The cache lists the content of the registry. It is removed too, because without meta.db the agent would
	// not notice if the registry was wiped after the cache was written.
	if err := os.RemoveAll(filepath.Join(dir, "cache.db")); err != nil {
		return err
	}

	if err := boltfile.MoveAside(filepath.Join(dir, "meta.db")); err != nil {
		return err
	}
	log.Warn("meta.db was moved aside, and this agent compares its registry with the catalog again", "error", damage)
	return nil
}

// Unusable reports whether an agent has ended with err because of data that it must neither use nor repair. A
// person must then stop the program and decide.
func Unusable(err error) bool {
	_, isBlocked := errors.AsType[*upgrade.BlockedError](err)
	return isBlocked || errors.Is(err, boltfile.ErrNewer) || errors.Is(err, tree.ErrDiverged)
}

// probeSize is the number of bytes that probeWrite writes.
const probeSize = 256 << 10

// Diagnose examines err, the error with which an agent has ended. If the disk or the data in dir has caused
// it, the result describes that cause.
//
// A nil result does not mean that all is well. It means that err has another cause, and the program must exit.
func Diagnose(dir string, err error) error {
	switch {
	case Unusable(err), errors.Is(err, tree.ErrLogNeeded), errors.Is(err, tree.ErrBroken):
		return err // The data is the cause.
	case errors.Is(err, store.ErrLocked), errors.Is(err, syscall.EADDRINUSE):
		return nil // Another process has the directory or the address.
	case errors.Is(err, syscall.EROFS) && !hasBecomeUnwritable(dir):
		return nil // The disk has not failed: the configuration only names a read-only place.
	case files.IsDiskError(err):
		return err
	}

	// raft and bbolt do not wrap all their errors, so test the disk directly.
	if probeErr := probeWrite(dir); files.IsDiskError(probeErr) {
		return fmt.Errorf("%w: %w", err, probeErr)
	}
	return nil
}

// hasBecomeUnwritable reports whether an agent has used dir before, and can't write to it now.
func hasBecomeUnwritable(dir string) bool {
	if _, err := os.Stat(filepath.Join(dir, "store")); err != nil {
		return false
	}
	return probeWrite(dir) != nil
}

// probeWrite tests the disk by writing a temporary file in dir.
func probeWrite(dir string) error {
	path := filepath.Join(dir, "probe")
	defer os.Remove(path)
	return os.WriteFile(path, make([]byte, probeSize), 0o600)
}
