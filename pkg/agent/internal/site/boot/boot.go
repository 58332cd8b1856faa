// Package boot decides where an agent that has no catalog gets one. It detects that the data directory was
// lost, and it restores the saved catalog, a file that "fanoutctl restore" leaves in that directory. The
// package internal/rules/recovery describes how a restore works.
//
// To distinguish a lost data directory from a new installation, the agent keeps a note: a small file beside
// its certificate.
package boot

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/config"
)

const (
	// emptySinceKey is the store's key for the time at which this store replaced a lost one.
	emptySinceKey = "found-empty"
	// noteText is the content of the note. It is only for people: the agent checks only whether the note
	// exists.
	noteText = "This site has had a catalog. So its agent does not take an empty dataDir for a new installation.\n"
)

// State is what the files on this machine show about earlier runs of the agent. It is safe for concurrent use.
type State struct {
	config *config.Config
	store  naming.Store
	// foundEmpty is true if this process found the data directory empty, although the site has run before.
	foundEmpty bool

	// ranBefore is true if the note, the file beside the certificate, existed at the start. It is always false
	// for an agent that does not renew its certificate. [Loader.StartFresh] clears it.
	ranBefore atomic.Bool
	// hasSavedCatalog is true if the last check found a saved catalog.
	hasSavedCatalog atomic.Bool
	// emptySince is a copy of the value under emptySinceKey.
	emptySince atomic.Pointer[time.Time]
}

// Inspect checks the files and returns their State. Call it before the databases are created, and call
// [State.Open] afterwards.
func Inspect(cfg *config.Config) *State {
	s := &State{config: cfg}
	s.ranBefore.Store(cfg.TLS.Renew && mayExist(s.notePath()))
	s.refreshHasSavedCatalog()

	raftFiles, _ := os.ReadDir(filepath.Join(cfg.DataDir, "raft"))
	hasData := len(raftFiles) > 0 || mayExist(filepath.Join(cfg.DataDir, "store", "meta.db"))
	s.foundEmpty = s.ranBefore.Load() && !hasData && !s.HasSavedCatalog()
	return s
}

// Open records a loss of the data directory in the new store, or reads the time of an earlier loss from the
// store. Since the time is kept in the store, it survives a restart, and it is gone when the old disk is back.
func (s *State) Open(store naming.Store, now time.Time) error {
	s.store = store
	if s.foundEmpty {
		return s.setEmptySince(now)
	}

	var since time.Time
	err := store.ReadValue(emptySinceKey, &since)
	s.emptySince.Store(&since)
	return err
}

func (s *State) setEmptySince(t time.Time) error {
	s.emptySince.Store(&t)
	return s.store.WriteValue(emptySinceKey, t)
}

// EmptySince returns when the agent found its data directory empty. It returns the zero time if there is no
// loss to report.
func (s *State) EmptySince() time.Time { return *s.emptySince.Load() }

// HasSavedCatalog reports whether a saved catalog waits in the data directory.
func (s *State) HasSavedCatalog() bool { return s.hasSavedCatalog.Load() }

// AwaitsRestore reports whether headquarters must wait for a restore if it has no catalog, instead of starting
// an empty one. It must wait if there is a saved catalog, or if the site has run before.
func (s *State) AwaitsRestore() bool { return s.HasSavedCatalog() || s.ranBefore.Load() }

// StartsOver reports whether the data directory is known to replace a lost one: it has a saved catalog, or was
// found empty. The result is valid even before the raft log is replayed.
func (s *State) StartsOver() bool { return s.HasSavedCatalog() || s.foundEmpty }

func (s *State) savedCatalogPath() string {
	return filepath.Join(s.config.DataDir, recovery.CatalogFile)
}

// refreshHasSavedCatalog checks the disk for a saved catalog. Only an agent of headquarters uses such a file.
func (s *State) refreshHasSavedCatalog() {
	s.hasSavedCatalog.Store(s.config.Headquarters() && mayExist(s.savedCatalogPath()))
}

// notePath returns the path of the note, which is beside the certificate. Only an agent that renews its
// certificate may write to that directory.
func (s *State) notePath() string {
	return filepath.Join(filepath.Dir(s.config.TLS.Cert), "started-"+s.config.Site)
}

// writeNote creates the note, unless it exists or this agent does not renew its certificate.
func (s *State) writeNote() error {
	if !s.config.TLS.Renew || mayExist(s.notePath()) {
		return nil
	}
	return atomicfile.Replace(s.notePath(), []byte(noteText), 0o600)
}

// mayExist returns false only if the file certainly does not exist. After any other error it returns true.
func mayExist(path string) bool {
	_, err := os.Stat(path)
	return !errors.Is(err, fs.ErrNotExist)
}
