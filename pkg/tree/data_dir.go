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
	var conf raft.Configuration
	err = raftio.Check(dir, logContent)
	if err == nil {
		conf, err = storedConfiguration(dir)
	}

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

	first, err := log.FirstIndex()
	if err != nil {
		return conf, err
	}
	last, err := log.LastIndex()
	if err != nil {
		return conf, err
	}
	for i := last; i >= first && i > 0; i-- {
		var entry raft.Log
		if err := log.GetLog(i, &entry); err != nil {
			return conf, err
		}
		if entry.Type == raft.LogConfiguration {
			return raft.DecodeConfiguration(entry.Data), nil
		}
	}

	// The log has no configuration, so look in the snapshots. Unreadable and unfinished snapshots are skipped.
	files, err := filepath.Glob(filepath.Join(dir, "snapshots", "*", "meta.json"))
	newestIndex := uint64(0)
	for _, file := range files {
		var meta raft.SnapshotMeta
		data, err := os.ReadFile(file)
		if err == nil {
			err = json.Unmarshal(data, &meta)
		}
		isFinished := filepath.Ext(filepath.Dir(file)) != ".tmp"
		if err == nil && isFinished && meta.Index > newestIndex {
			conf = meta.Configuration
			newestIndex = meta.Index
		}
	}
	return conf, err
}
