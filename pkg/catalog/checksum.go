package catalog

import (
	"bufio"
	"crypto/sha256"
	"encoding/binary"
	"io"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Checksums returns a checksum for each kind of item in the state. The checksums are equal in all replicas
// that have applied the same commands, whether or not a replica was restored from a snapshot. They leave out
// the fields that different versions may legitimately store differently.
func (s *Snapshot) Checksums() map[string]uint64 {
	// Version 0.1.0 stores neither of these two fields, which describe a running resync.
	normalized := *s
	normalized.progress = nil
	normalized.served = nil

	// The items are encoded as for a snapshot, but each kind goes into a hash of its own.
	writers := map[string]*itemWriter{}
	normalized.forEachItem(func(item *catalogv1.SnapshotItem) {
		msg := item.ProtoReflect()
		kindField := msg.WhichOneof(msg.Descriptor().Oneofs().Get(0))
		kind := string(kindField.Name())
		if writers[kind] == nil {
			writers[kind] = &itemWriter{writer: bufio.NewWriter(io.Discard), sum: sha256.New()}
		}
		writers[kind].put(item)
	})

	sums := make(map[string]uint64, len(writers))
	for kind, w := range writers {
		sums[kind] = binary.BigEndian.Uint64(w.sum.Sum(nil))
	}
	return sums
}
