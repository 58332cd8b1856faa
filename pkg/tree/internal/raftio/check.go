package raftio

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc64"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"github.com/fanout-io/fanout/internal/files/boltfile"
)

// Check returns an error with boltfile.ErrDamaged unless raft can rebuild its whole state from a directory: from a
// snapshot and the entries after it. valid checks the data of a command.
func Check(dir string, valid func([]byte) error) error {
	path := filepath.Join(dir, "raft.db")
	if err := boltfile.Check(path, false); err != nil {
		return err
	}
	usable, newest, err := checkSnapshots(filepath.Join(dir, "snapshots"))
	if err != nil {
		return err
	}
	log, err := open(raftboltdb.Options{Path: path, BoltOptions: &bbolt.Options{ReadOnly: true, Timeout: time.Second}})
	if err != nil {
		return err
	}
	defer log.Close()
	var last uint64
	if log.hasBuckets() { // else a crash has interrupted its creation
		if last, err = log.LastIndex(); err != nil {
			return err
		}
	}
	if usable < newest && (usable == 0 || last < newest) {
		return fmt.Errorf("the newest snapshot in %s is %w", dir, boltfile.ErrDamaged)
	}
	for i := usable + 1; i <= last; i++ {
		var entry raft.Log
		if err = log.GetLog(i, &entry); err == nil && entry.Index != i {
			err = errors.New("it has another index")
		} else if err == nil && entry.Type == raft.LogCommand {
			err = valid(entry.Data)
		}
		if err != nil {
			return fmt.Errorf("the log in %s is %w: entry %d: %v", dir, boltfile.ErrDamaged, i, err)
		}
	}
	return nil
}

func (f *File) hasBuckets() (has bool) {
	_ = f.db.View(func(tx *bbolt.Tx) error { name, _ := tx.Cursor().First(); has = name != nil; return nil }) // it is open
	return has
}

// checkSnapshots returns the index of the newest snapshot that is intact, and that of the newest of all.
func checkSnapshots(dir string) (usable, newest uint64, err error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, os.ErrNotExist) {
		return 0, 0, nil
	}
	for _, e := range slices.Backward(entries) {
		var term, index uint64
		if n, _ := fmt.Sscanf(e.Name(), "%d-%d-", &term, &index); n < 2 || filepath.Ext(e.Name()) == ".tmp" || index <= usable {
			continue
		}
		newest = max(newest, index)
		if ok, err := isIntact(filepath.Join(dir, e.Name())); ok {
			usable = index
		} else if err != nil && !errors.Is(err, os.ErrNotExist) {
			return 0, 0, err
		}
	}
	return usable, newest, err
}

// isIntact compares a snapshot with its checksum. raft's own store can't be opened without writing to the disk.
func isIntact(dir string) (bool, error) {
	var meta struct{ CRC []byte }
	data, err := os.ReadFile(filepath.Join(dir, "meta.json"))
	if err != nil || json.Unmarshal(data, &meta) != nil {
		return false, err
	}
	f, err := os.Open(filepath.Join(dir, "state.bin"))
	if err != nil {
		return false, err
	}
	defer f.Close()
	sum := crc64.New(crc64.MakeTable(crc64.ECMA))
	_, err = io.Copy(sum, f)
	return bytes.Equal(sum.Sum(nil), meta.CRC), err
}
