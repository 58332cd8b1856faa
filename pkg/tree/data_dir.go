package tree

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"github.com/fanout-io/fanout/pkg/tree/internal/raftio"
)

// ErrInUse means that an agent uses a data directory.
var ErrInUse = errors.New("an agent uses this directory")

// MembersIn reads the raft log in a data directory, and returns the site of each member, keyed by its
// incarnation (the random ID of that member's data directory). The result is empty if there is no log, and the
// error is ErrInUse if an agent has the log open. MembersIn does not change the directory.
func MembersIn(dataDir string) (sites map[string]string, err error) {
	dir := filepath.Join(dataDir, "raft")
	conf, err := checkedConfiguration(dir)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, nil
	case errors.Is(err, berrors.ErrTimeout): // the wait for the database's file lock has timed out
		return nil, fmt.Errorf("reading %s: %w", dir, ErrInUse)
	case err != nil:
		return nil, fmt.Errorf("reading %s: %w", dir, err)
	}

	sites = map[string]string{}
	for _, s := range conf.Servers {
		site, incarnation := splitID(s.ID)
		sites[incarnation] = site
	}
	return sites, nil
}

// checkedConfiguration checks the raft log in a directory, and then returns its storedConfiguration.
func checkedConfiguration(dir string) (raft.Configuration, error) {
	if err := raftio.Check(dir, logContent); err != nil {
		return raft.Configuration{}, err
	}
	return storedConfiguration(dir)
}

// storedConfiguration returns the last raft configuration in the log of a directory. If the log has none, it
// returns the configuration of the newest snapshot. The directory must have passed raftio.Check.
func storedConfiguration(dir string) (conf raft.Configuration, err error) {
	defer func() {
		// Raft panics if a crash has left a new file without buckets.
		if p := recover(); p != nil {
			err = fmt.Errorf("%v", p)
		}
	}()

	log, err := raftboltdb.New(raftboltdb.Options{
		Path:        filepath.Join(dir, "raft.db"),
		BoltOptions: &bbolt.Options{ReadOnly: true, Timeout: time.Second},
	})
	if err != nil {
		return conf, err
	}
	defer log.Close()

	entry, err := lastConfigurationEntry(log)
	if err != nil {
		return conf, err
	}
	if entry == nil {
		return newestSnapshotConfiguration(dir)
	}
	return raft.DecodeConfiguration(entry.Data), nil
}

// lastConfigurationEntry returns the last entry of the log that has a configuration, or nil if there is none.
func lastConfigurationEntry(log raft.LogStore) (*raft.Log, error) {
	first, err := log.FirstIndex()
	if err != nil {
		return nil, err
	}
	last, err := log.LastIndex()
	if err != nil {
		return nil, err
	}

	// Both indexes are 0 if the log is empty.
	for i := last; i >= first && i > 0; i-- {
		var entry raft.Log
		if err := log.GetLog(i, &entry); err != nil {
			return nil, err
		}
		if entry.Type == raft.LogConfiguration {
			return &entry, nil
		}
	}
	return nil, nil
}

// newestSnapshotConfiguration returns the configuration of the newest snapshot that is finished and readable. The
// configuration is empty if there is no such snapshot.
func newestSnapshotConfiguration(dir string) (raft.Configuration, error) {
	files, err := filepath.Glob(filepath.Join(dir, "snapshots", "*", "meta.json"))
	if err != nil {
		return raft.Configuration{}, err
	}

	var newest raft.SnapshotMeta
	for _, file := range files {
		data, err := os.ReadFile(file)
		if err != nil {
			continue
		}
		var meta raft.SnapshotMeta
		if err := json.Unmarshal(data, &meta); err != nil {
			continue
		}
		// The name of a snapshot's directory ends in ".tmp" while raft writes it.
		isFinished := filepath.Ext(filepath.Dir(file)) != ".tmp"
		if isFinished && meta.Index > newest.Index {
			newest = meta
		}
	}
	return newest.Configuration, nil
}
