package raftio_test

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"github.com/fanout-io/fanout/pkg/tree/internal/raftio"
)

func TestOpenFile_Compacts(t *testing.T) {
	options := raftboltdb.Options{Path: filepath.Join(t.TempDir(), "raft.db"), NoSync: true,
		BoltOptions: &bbolt.Options{NoFreelistSync: true, NoGrowSync: true}}
	open := func() *raftio.File {
		f, err := raftio.OpenFile(options, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		return f
	}
	var logs []*raft.Log
	for i := range uint64(80) {
		logs = append(logs, &raft.Log{Index: i + 1, Data: make([]byte, 256<<10)})
	}
	f := open()
	if err := errors.Join(f.SetUint64([]byte("term"), 3), f.StoreLogs(logs), f.DeleteRange(1, 79), f.Close()); err != nil {
		t.Fatal(err)
	}
	f = open()
	defer f.Close()
	var last raft.Log
	term, err := f.GetUint64([]byte("term"))
	if err = errors.Join(err, f.GetLog(80, &last)); err != nil || term != 3 || len(last.Data) != 256<<10 {
		t.Errorf("term %d, %d bytes, %v", term, len(last.Data), err)
	}
	if info, _ := os.Stat(options.Path); info.Size() > 2<<20 {
		t.Errorf("the file has %d bytes", info.Size())
	}
}
