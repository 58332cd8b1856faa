// Package boot decides where an agent without a catalog gets one. It notices that the data directory was lost, and restores
// the file that "fanoutctl restore" has left there. internal/rules/recovery has the model.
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
	// emptySinceKey in the store has the time at which that store replaced a lost one.
	emptySinceKey = "found-empty"
	// noteText is only for people. The agent asks whether the note exists.
	noteText = "This site has had a catalog. So its agent does not take an empty dataDir for a new installation.\n"
)

// State is what the files of a machine say about its past. It is safe for concurrent use.
type State struct {
	config     *config.Config
	store      naming.Store
	foundEmpty bool // by this process, although the site has run before

	ranBefore  atomic.Bool
	hasFile    atomic.Bool
	emptySince atomic.Pointer[time.Time]
}

// Inspect looks at the files. It must come before the databases are created, and Open must follow.
func Inspect(cfg *config.Config) *State {
	s := &State{config: cfg}
	s.ranBefore.Store(cfg.TLS.Renew && mayExist(s.notePath()))
	s.refreshHasFile()
	raftFiles, _ := os.ReadDir(filepath.Join(cfg.DataDir, "raft"))
	hasData := len(raftFiles) > 0 || mayExist(filepath.Join(cfg.DataDir, "store", "meta.db"))
	s.foundEmpty = s.ranBefore.Load() && !hasData && !s.HasFile()
	return s
}

// Open remembers a loss in the new store. So it outlasts a restart, and is gone when the old disk is back.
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

// EmptySince returns when the agent found its data directory empty, or zero.
func (s *State) EmptySince() time.Time { return *s.emptySince.Load() }

// HasFile reports whether a saved catalog waits in the data directory.
func (s *State) HasFile() bool { return s.hasFile.Load() }

// AwaitsRestore reports whether a headquarters that has no catalog must not start an empty one.
func (s *State) AwaitsRestore() bool { return s.HasFile() || s.ranBefore.Load() }

// StartsOver reports whether the data directory is known to replace a lost one, even before the log is replayed.
func (s *State) StartsOver() bool { return s.HasFile() || s.foundEmpty }

func (s *State) savedCatalogPath() string {
	return filepath.Join(s.config.DataDir, recovery.CatalogFile)
}

func (s *State) refreshHasFile() {
	s.hasFile.Store(s.config.Headquarters() && mayExist(s.savedCatalogPath()))
}

// notePath is beside the certificate. Only an agent that renews that may write there.
func (s *State) notePath() string {
	return filepath.Join(filepath.Dir(s.config.TLS.Cert), "started-"+s.config.Site)
}

func (s *State) writeNote() error {
	if !s.config.TLS.Renew || mayExist(s.notePath()) {
		return nil
	}
	return atomicfile.Replace(s.notePath(), []byte(noteText), 0o600)
}

// mayExist is true in doubt.
func mayExist(path string) bool {
	_, err := os.Stat(path)
	return !errors.Is(err, fs.ErrNotExist)
}
