package raftio

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc64"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"

	"github.com/fanout-io/fanout/internal/files/boltfile"
)

// SnapshotsKept is the number of snapshots that raft keeps, and tries to restore.
const SnapshotsKept = 2

// Content checks what raft passes to the state machine. An error is damage, unless it wraps boltfile.ErrNewer.
type Content struct {
	Command  func(data []byte) error
	Snapshot func(io.Reader) error
}

// Check returns an error with boltfile.ErrDamaged unless raft can rebuild its whole state from a directory: from a
// snapshot and the entries after it. If any part is of a newer version, the error is boltfile.ErrNewer instead, because
// this version can't judge the rest.
func Check(dir string, content Content) error {
	usableIndex, newestIndex, snapshotErr := checkSnapshots(filepath.Join(dir, "snapshots"), content)
	if snapshotErr != nil && !errors.Is(snapshotErr, boltfile.ErrDamaged) {
		return snapshotErr
	}
	var lastIndex uint64
	logErr := boltfile.Check(filepath.Join(dir, "raft.db"), func(tx *bbolt.Tx) (err error) {
		lastIndex, err = checkLog(tx, usableIndex, content)
		return cmp.Or(err, checkTerms(tx))
	})
	if err := cmp.Or(logErr, snapshotErr); err != nil {
		return err
	}
	if usableIndex < newestIndex && (usableIndex == 0 || lastIndex < newestIndex) {
		return fmt.Errorf("the newest snapshot in %s is %w", dir, boltfile.ErrDamaged)
	}
	return nil
}

// checkTerms checks the numbers in raft's stable store, which raft reads without a look at their length.
func checkTerms(tx *bbolt.Tx) error {
	stable, err := boltfile.FlatBucket(tx, []byte("conf"))
	if err != nil {
		return err
	}
	for _, key := range []string{"CurrentTerm", "LastVoteTerm"} {
		if value := stable.Get([]byte(key)); value != nil && len(value) != 8 {
			return fmt.Errorf("%s has %d bytes", key, len(value))
		}
	}
	return nil
}

// checkLog checks all entries, and returns the last index. Those up to the snapshot count too, since a leader sends
// them to other members. Only they may have gaps: a snapshot from the leader leaves one.
func checkLog(tx *bbolt.Tx, snapshotIndex uint64, content Content) (last uint64, damage error) {
	log, err := boltfile.FlatBucket(tx, []byte("logs"))
	if err != nil {
		return 0, err
	}
	for key, value := range boltfile.All(log) {
		if len(key) != 8 {
			damage = cmp.Or(damage, errors.New("an entry has no index"))
			continue
		}
		index := binary.BigEndian.Uint64(key)
		err := checkEntry(index, value, content)
		switch next := max(last, snapshotIndex) + 1; {
		case errors.Is(err, boltfile.ErrNewer):
			return 0, fmt.Errorf("entry %d: %w", index, err)
		case damage != nil: // the loop only looks for newer entries now
		case err != nil:
			damage = fmt.Errorf("entry %d: %w", index, err)
		case index > next:
			damage = fmt.Errorf("entry %d is missing", next)
		}
		last = index
	}
	return last, damage
}

func checkEntry(index uint64, value []byte, content Content) error {
	var entry raft.Log
	if err := decode(value, &entry); err != nil {
		return err
	}
	if entry.Index != index {
		return errors.New("it has another index")
	}
	switch entry.Type {
	case raft.LogCommand:
		return content.Command(entry.Data)
	case raft.LogConfiguration:
		return decode(entry.Data, new(raft.Configuration))
	case raft.LogNoop, raft.LogBarrier:
		return nil
	}
	return fmt.Errorf("it has the unknown type %d", entry.Type)
}

var msgpack codec.MsgpackHandle

// decode reads raft's encoding. Raft's own functions panic on a damaged configuration. They also read from a stream, and
// so allocate as much as a damaged length asks for.
func decode(data []byte, v any) error {
	return codec.NewDecoderBytes(slices.Clip(data), &msgpack).Decode(v)
}

// snapshotMeta is the file meta.json of a snapshot. raft's own store can't be opened without writing to the disk.
type snapshotMeta struct {
	raft.SnapshotMeta
	CRC []byte
}

// checkSnapshots returns the index of the snapshot that raft will restore, and that of the newest of all.
func checkSnapshots(dir string, content Content) (usable, newest uint64, err error) {
	list, newest, err := listSnapshots(dir)
	if err != nil {
		return 0, 0, err
	}
	for _, meta := range list[:min(len(list), SnapshotsKept)] {
		ok, err := canRestore(filepath.Join(dir, meta.ID, "state.bin"), meta, content)
		if ok {
			return meta.Index, newest, nil
		}
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return 0, 0, err
		}
	}
	return 0, newest, nil
}

// listSnapshots returns the snapshots in the order in which raft tries them. newest also counts those that raft skips.
func listSnapshots(dir string) (list []snapshotMeta, newest uint64, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, 0, err
	}
	for _, e := range entries {
		var term, index uint64
		if n, _ := fmt.Sscanf(e.Name(), "%d-%d-", &term, &index); n < 2 || filepath.Ext(e.Name()) == ".tmp" {
			continue
		}
		newest = max(newest, index)
		path := filepath.Join(dir, e.Name(), "meta.json")
		data, err := os.ReadFile(path)
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return nil, 0, err
		}
		var meta snapshotMeta
		if json.NewDecoder(bytes.NewReader(data)).Decode(&meta) != nil {
			continue
		}
		if meta.Version > raft.SnapshotVersionMax {
			return nil, 0, fmt.Errorf("%s: %w: format %d", path, boltfile.ErrNewer, meta.Version)
		}
		// This file has no checksum, and raft believes it.
		matchesName := meta.ID == e.Name() && meta.Term == term && meta.Index == index
		if !matchesName || meta.Version < 1 {
			return nil, 0, fmt.Errorf("%s is %w", path, boltfile.ErrDamaged)
		}
		list = append(list, meta)
	}
	slices.SortFunc(list, func(a, b snapshotMeta) int {
		return cmp.Or(cmp.Compare(b.Term, a.Term), cmp.Compare(b.Index, a.Index), strings.Compare(b.ID, a.ID))
	})
	return list, newest, nil
}

// canRestore reports whether a snapshot matches its checksum, and the state machine can read it.
func canRestore(path string, meta snapshotMeta, content Content) (bool, error) {
	f, err := os.Open(path)
	if err != nil {
		return false, err
	}
	defer f.Close()
	sum := crc64.New(crc64.MakeTable(crc64.ECMA))
	size, err := io.Copy(sum, f)
	if err != nil || !bytes.Equal(sum.Sum(nil), meta.CRC) {
		return false, err
	}
	err = content.Snapshot(io.NewSectionReader(f, 0, size))
	if errors.Is(err, boltfile.ErrNewer) {
		return false, fmt.Errorf("%s: %w", path, err)
	}
	return err == nil, nil
}
