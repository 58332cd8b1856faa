package raftio

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/fanout-io/fanout/internal/files/boltfile"
)

var anyContent = Content{Command: func([]byte) error { return nil }, Snapshot: func(io.Reader) error { return nil }}

// There are snapshots at the indexes 10 and 20, and the log ends at 30.
func TestCheck_Snapshots(t *testing.T) {
	for _, c := range []struct {
		first   uint64 // of the log
		emptied string
		damaged bool
	}{
		{21, "none", false}, {22, "none", true}, {21, "1-10-*/*", false},
		{11, "1-20-*/state.bin", false}, {12, "1-20-*/state.bin", true}, {21, "1-20-*/meta.json", true},
		{31, "1-20-*/meta.json", true}, {11, "*/state.bin", true},
	} {
		dir := t.TempDir()
		must := func(err error) {
			if t.Helper(); err != nil {
				t.Fatal(err)
			}
		}
		log, err := openStore(raftboltdb.Options{Path: filepath.Join(dir, "raft.db"), NoSync: true})
		must(err)
		for i := c.first; i <= 30; i++ {
			must(log.StoreLog(&raft.Log{Index: i}))
		}
		must(log.Close())
		snaps, err := raft.NewFileSnapshotStore(dir, 2, io.Discard)
		must(err)
		for _, index := range []uint64{10, 20} {
			sink, err := snaps.Create(1, index, 1, raft.Configuration{}, 1, nil)
			must(err)
			_, err = sink.Write([]byte("state"))
			must(errors.Join(err, sink.Close()))
		}
		paths, _ := filepath.Glob(filepath.Join(dir, "snapshots", c.emptied))
		for _, path := range paths {
			must(os.Truncate(path, 0))
		}
		if err := Check(dir, anyContent); errors.Is(err, boltfile.ErrDamaged) != c.damaged || err != nil && !c.damaged {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
