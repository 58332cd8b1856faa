package raftio

import (
	"io"

	"github.com/hashicorp/raft"
)

// IndexedSnapshots adds the raft index and configuration to the snapshots that the fsm restores.
type IndexedSnapshots struct{ raft.SnapshotStore }

// indexedSnapshot is the content of one.
type indexedSnapshot struct {
	io.ReadCloser
	meta raft.SnapshotMeta
}

// Open implements raft.SnapshotStore.
func (s IndexedSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, content, err := s.SnapshotStore.Open(id)
	if err != nil {
		return nil, nil, err
	}
	return meta, indexedSnapshot{content, *meta}, nil
}

// MetaOf returns the metadata of a snapshot that raft passes to the fsm.
func MetaOf(r io.ReadCloser) raft.SnapshotMeta {
	for {
		if s, ok := r.(indexedSnapshot); ok {
			return s.meta
		}
		w, ok := r.(raft.ReadCloserWrapper)
		if !ok {
			return raft.SnapshotMeta{}
		}
		r = w.WrappedReadCloser()
	}
}
