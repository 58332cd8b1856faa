package raftio

import (
	"io"

	"github.com/hashicorp/raft"
)

// IndexedSnapshots wraps a snapshot store, so that the state machine can get the metadata of a snapshot that
// it restores, such as the log index and the configuration. Raft passes only a reader to the state machine. So
// Open attaches the metadata to that reader, and MetaOf retrieves it.
type IndexedSnapshots struct{ raft.SnapshotStore }

// indexedSnapshot is a reader of a snapshot's content that also carries the snapshot's metadata.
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

// MetaOf returns the metadata of a snapshot whose reader raft has passed to the state machine. It returns the
// zero value if the reader does not come from IndexedSnapshots.
func MetaOf(r io.ReadCloser) raft.SnapshotMeta {
	for {
		if s, ok := r.(indexedSnapshot); ok {
			return s.meta
		}

		// Raft may have wrapped the reader, for example to track the progress.
		w, ok := r.(raft.ReadCloserWrapper)
		if !ok {
			return raft.SnapshotMeta{}
		}
		r = w.WrappedReadCloser()
	}
}
