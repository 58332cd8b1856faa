package raftio

import (
	"errors"
	"log/slog"
	"reflect"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"github.com/fanout-io/fanout/internal/files/boltfile"
)

// File is the bbolt file that stores the raft log. bbolt maps the whole file into memory, and each page that
// was read counts as resident memory of the process. The log grows to the size of a snapshot, so File counts
// its reads, and releases the pages from time to time: see boltfile.Reads.
type File struct {
	*raftboltdb.BoltStore
	db    *bbolt.DB
	reads boltfile.Reads
}

// openStore opens the file with raft-boltdb.
func openStore(options raftboltdb.Options) (*File, error) {
	store, err := raftboltdb.New(options)
	if err != nil {
		return nil, err
	}

	// BoltStore has no method that returns its database, so read its private field.
	conn := reflect.ValueOf(store).Elem().FieldByName("conn")
	if !conn.IsValid() || conn.Type() != reflect.TypeFor[*bbolt.DB]() {
		return nil, errors.Join(errors.New("this version of raft-boltdb is not supported"), store.Close())
	}
	return &File{BoltStore: store, db: (*bbolt.DB)(conn.UnsafePointer())}, nil
}

// OpenFile opens the file of the raft log. It first compacts the file if most of it is free space.
func OpenFile(options raftboltdb.Options, log *slog.Logger) (*File, error) {
	f, err := openStore(options)
	if err != nil {
		return nil, err
	}

	replaced, err := boltfile.Compact(f.db, log)
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	if replaced {
		return OpenFile(options, log) // Compact has closed the old file
	}

	f.countReads(manyReads) // bbolt has read all pages, to find the free ones
	return f, nil
}

// These constants estimate how many reads an operation causes.
const (
	// manyReads is so high that the pages are released at once.
	manyReads = 1 << 20
	// readsPerAppend is for StoreLogs, which reads the page to which it appends.
	readsPerAppend = 4
	// bytesPerRead is how much data of a large entry counts as one more read.
	bytesPerRead = 64 << 10
)

// countReads adds to the count of reads, which may release the file's pages.
func (f *File) countReads(reads uint32) {
	// View fails only after Close.
	_ = f.db.View(func(tx *bbolt.Tx) error {
		f.reads.Add(tx, reads)
		return nil
	})
}

// GetLog implements raft.LogStore.
func (f *File) GetLog(index uint64, log *raft.Log) error {
	defer func() { f.countReads(1 + uint32(len(log.Data)/bytesPerRead)) }()
	return f.BoltStore.GetLog(index, log)
}

// StoreLogs implements raft.LogStore.
func (f *File) StoreLogs(logs []*raft.Log) error {
	defer f.countReads(readsPerAppend)
	return f.BoltStore.StoreLogs(logs)
}

// DeleteRange implements raft.LogStore.
func (f *File) DeleteRange(first, last uint64) error {
	defer f.countReads(manyReads)
	return f.BoltStore.DeleteRange(first, last)
}
