package raftio

import (
	"cmp"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"github.com/fanout-io/fanout/internal/files/boltfile"
	"github.com/fanout-io/fanout/internal/testing/ramdisk"
	"github.com/fanout-io/fanout/internal/testing/stalepage"
)

func TestMain(m *testing.M) { os.Exit(ramdisk.Tests{M: m}.Run()) }

// Check refuses a log with stale pages, or raft can read, extend and compact it.
func TestCheck_StalePages(t *testing.T) {
	dir, r := t.TempDir(), rand.New(rand.NewPCG(1, 0))
	options := raftboltdb.Options{Path: filepath.Join(dir, "raft.db"), NoSync: true,
		BoltOptions: &bbolt.Options{NoFreelistSync: true, NoGrowSync: true}}
	log, err := openStore(options)
	if err != nil {
		t.Fatal(err)
	}
	var copies stalepage.History
	for i := range uint64(60) {
		err = cmp.Or(err, log.StoreLog(&raft.Log{Index: i + 1, Data: make([]byte, r.IntN(1<<r.IntN(15)))}))
		copies.Add(t, options.Path)
	}
	if err := cmp.Or(err, log.Close(), Check(dir, anyContent)); err != nil {
		t.Fatal(err)
	}
	for seed := range uint64(500) {
		content := copies[:2+r.IntN(len(copies)-1)].Draw(seed)
		err := cmp.Or(os.WriteFile(options.Path, content, 0o600), Check(dir, anyContent))
		if errors.Is(err, boltfile.ErrDamaged) {
			continue
		}
		if err := cmp.Or(err, useLog(options)); err != nil {
			t.Errorf("seed %d: %v", seed, err)
		}
	}
}

func useLog(options raftboltdb.Options) error {
	log, err := openStore(options)
	if err != nil {
		return err
	}
	last, err := log.LastIndex()
	for i := range last {
		err = cmp.Or(err, log.GetLog(i+1, new(raft.Log)))
	}
	return cmp.Or(err, log.StoreLog(&raft.Log{Index: last + 1}), log.DeleteRange(1, last), log.Close())
}
