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

// SnapshotsKept is the number of snapshots that raft keeps. When it starts, it tries to restore each of them,
// the newest first.
const SnapshotsKept = 2

// Content has the functions that check the data which raft passes to the state machine. An error from them
// means that the data is damaged, unless it wraps boltfile.ErrNewer.
type Content struct {
	// Command checks the data of one log entry.
	Command func(data []byte) error
	// Snapshot checks the content of one snapshot.
	Snapshot func(io.Reader) error
}

// Check verifies that raft can rebuild its whole state from the files in dir: from a snapshot and the log
// entries after it. If raft can't, the error wraps boltfile.ErrDamaged.
//
// If a newer version of fanout has written any part, the error wraps boltfile.ErrNewer instead, because this
// version can't tell whether the rest is damaged.
func Check(dir string, content Content) error {
	usableIndex, newestIndex, snapshotErr := checkSnapshots(filepath.Join(dir, "snapshots"), content)
	if snapshotErr != nil && !errors.Is(snapshotErr, boltfile.ErrDamaged) {
		return snapshotErr
	}

	// Check the log even if a snapshot is damaged, since an error about a newer version takes precedence.
	var lastIndex uint64
	logErr := boltfile.Check(filepath.Join(dir, "raft.db"), func(tx *bbolt.Tx) (err error) {
		lastIndex, err = checkLog(tx, usableIndex, content)
		return cmp.Or(err, checkTerms(tx))
	})
	if err := cmp.Or(logErr, snapshotErr); err != nil {
		return err
	}

	if usableIndex >= newestIndex {
		return nil // the newest snapshot is usable, or there are no snapshots
	}
	// The newest snapshot is damaged. That is harmless if an older one is usable, and the log reaches the index
	// of the damaged one.
	hasOlderSnapshot := usableIndex != 0
	if hasOlderSnapshot && lastIndex >= newestIndex {
		return nil
	}
	return fmt.Errorf("the newest snapshot in %s is %w", dir, boltfile.ErrDamaged)
}

// uint64Size is the size in bytes of a term or a log index as raft stores it.
const uint64Size = 8

// checkTerms checks the length of the terms in raft's stable store. Raft decodes them without checking it.
func checkTerms(tx *bbolt.Tx) error {
	stable, err := boltfile.FlatBucket(tx, []byte("conf"))
	if err != nil {
		return err
	}

	for _, key := range []string{"CurrentTerm", "LastVoteTerm"} {
		if value := stable.Get([]byte(key)); value != nil && len(value) != uint64Size {
			return fmt.Errorf("%s has %d bytes", key, len(value))
		}
	}
	return nil
}

// checkLog checks all log entries, and returns the last index. The entries up to snapshotIndex are checked
// too, since a leader sends them to other members. A gap in the log is allowed up to snapshotIndex, because
// installing a snapshot from the leader leaves such a gap.
//
// The error describes the first damage that it finds. If any entry is from a newer version, the error wraps
// boltfile.ErrNewer instead.
func checkLog(tx *bbolt.Tx, snapshotIndex uint64, content Content) (last uint64, damage error) {
	log, err := boltfile.FlatBucket(tx, []byte("logs"))
	if err != nil {
		return 0, err
	}

	// The loop goes on after damage, to look for entries from a newer version. cmp.Or keeps the first damage.
	for key, value := range boltfile.All(log) {
		if len(key) != uint64Size {
			damage = cmp.Or(damage, errors.New("an entry has no index"))
			continue
		}

		index := binary.BigEndian.Uint64(key)
		if err := checkEntry(index, value, content); err != nil {
			entryErr := fmt.Errorf("entry %d: %w", index, err)
			if errors.Is(err, boltfile.ErrNewer) {
				return 0, entryErr
			}
			damage = cmp.Or(damage, entryErr)
		}
		if expected := max(last, snapshotIndex) + 1; index > expected {
			damage = cmp.Or(damage, fmt.Errorf("entry %d is missing", expected))
		}
		last = index
	}
	return last, damage
}

// checkEntry checks the encoded log entry that is stored under index.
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

// decode decodes data in raft's msgpack encoding. Raft's own functions can't be used for damaged data: they
// panic on a damaged configuration, and they read from a stream, so they allocate as much memory as a damaged
// length asks for.
func decode(data []byte, v any) error {
	return codec.NewDecoderBytes(slices.Clip(data), &msgpack).Decode(v)
}

// snapshotMeta is the content of a snapshot's file meta.json. This package reads the file itself, because
// raft's snapshot store can't be opened without writing to the disk.
type snapshotMeta struct {
	raft.SnapshotMeta
	CRC []byte
}

// checkSnapshots returns the log index of the snapshot that raft will restore, and the log index of the newest
// snapshot, whether that is usable or not. Each is 0 if there is no such snapshot. A snapshot whose content is
// damaged or missing is skipped, as raft would skip it.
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

// listSnapshots returns the snapshots in dir, in the order in which raft tries them. newest is the highest log
// index of all snapshots, including those that raft skips because it can't read their metadata.
func listSnapshots(dir string) (list []snapshotMeta, newest uint64, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, 0, err
	}

	for _, e := range entries {
		term, index, ok := parseSnapshotName(e.Name())
		if !ok {
			continue
		}
		newest = max(newest, index)

		meta, readable, err := readSnapshotMeta(dir, e.Name(), term, index)
		if err != nil {
			return nil, 0, err
		}
		if readable {
			list = append(list, meta)
		}
	}

	slices.SortFunc(list, func(a, b snapshotMeta) int {
		return cmp.Or(cmp.Compare(b.Term, a.Term), cmp.Compare(b.Index, a.Index), strings.Compare(b.ID, a.ID))
	})
	return list, newest, nil
}

// parseSnapshotName returns the term and the index with which the name of a snapshot's directory begins. ok is
// false for any other name, and for an unfinished snapshot, whose name ends with .tmp.
func parseSnapshotName(name string) (term, index uint64, ok bool) {
	parsed, _ := fmt.Sscanf(name, "%d-%d-", &term, &index)
	return term, index, parsed == 2 && filepath.Ext(name) != ".tmp"
}

// readSnapshotMeta reads the metadata of the named snapshot in dir. term and index are the values in the name.
// readable is false if the file is missing or can't be decoded. That is no error, since raft skips such a snapshot.
func readSnapshotMeta(dir, name string, term, index uint64) (meta snapshotMeta, readable bool, err error) {
	path := filepath.Join(dir, name, "meta.json")
	data, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return snapshotMeta{}, false, nil
	}
	if err != nil {
		return snapshotMeta{}, false, err
	}
	if err := json.NewDecoder(bytes.NewReader(data)).Decode(&meta); err != nil {
		return snapshotMeta{}, false, nil //nolint:nilerr // raft skips this snapshot, too
	}
	if meta.Version > raft.SnapshotVersionMax {
		return snapshotMeta{}, false, fmt.Errorf("%s: %w: format %d", path, boltfile.ErrNewer, meta.Version)
	}

	// The file has no checksum, and raft trusts its content. So compare it with the name of the directory.
	matchesName := meta.ID == name && meta.Term == term && meta.Index == index
	if !matchesName || meta.Version < 1 {
		return snapshotMeta{}, false, fmt.Errorf("%s is %w", path, boltfile.ErrDamaged)
	}
	return meta, true, nil
}

// canRestore reports whether the snapshot at path matches its checksum, and whether the state machine can read
// it. Damage is not an error here. An error means that the file can't be read, or is from a newer version.
func canRestore(path string, meta snapshotMeta, content Content) (bool, error) {
	f, err := os.Open(path)
	if err != nil {
		return false, err
	}
	defer f.Close()

	sum := crc64.New(crc64.MakeTable(crc64.ECMA))
	size, err := io.Copy(sum, f)
	if err != nil {
		return false, err
	}
	if !bytes.Equal(sum.Sum(nil), meta.CRC) {
		return false, nil
	}

	err = content.Snapshot(io.NewSectionReader(f, 0, size))
	if errors.Is(err, boltfile.ErrNewer) {
		return false, fmt.Errorf("%s: %w", path, err)
	}
	return err == nil, nil
}
