package catalog

import (
	"bufio"
	"crypto/sha256"
	"encoding/binary"
	"io"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Checksums returns a checksum for each kind of item in the state. They are equal in all replicas that have
// applied the same commands, whether or not a replica was restored from a snapshot. What different versions
// may legitimately store differently is left out.
func (s *Snapshot) Checksums() map[string]uint64 {
	same := *s
	same.progress = nil
	same.served = nil // the first release stores neither
	parts := map[string]*itemWriter{}
	same.items(func(item *catalogv1.SnapshotItem) {
		m := item.ProtoReflect()
		kind := string(m.WhichOneof(m.Descriptor().Oneofs().Get(0)).Name())
		if parts[kind] == nil {
			parts[kind] = &itemWriter{w: bufio.NewWriter(io.Discard), sum: sha256.New()}
		}
		parts[kind].put(item)
	})
	sums := make(map[string]uint64, len(parts))
	for kind, w := range parts {
		sums[kind] = binary.BigEndian.Uint64(w.sum.Sum(nil))
	}
	return sums
}
