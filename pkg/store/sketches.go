package store

import (
	"bytes"
	"encoding/binary"
	"fmt"

	bolt "go.etcd.io/bbolt"
)

// AddSketch stores a sketch, which is a short description of a layer's content that helps to find similar
// layers. It keeps only the newest limit sketches. This is a cache: a sketch may be gone later.
func (s *Store) AddSketch(sketch []byte, limit int) error {
	err := s.cache.update("cache.sketches.put", func(tx *bolt.Tx) error {
		b := tx.Bucket(bucketSketches)
		seq, err := b.NextSequence()
		if err != nil {
			return err
		}

		// Delete the oldest sketches, so that at most limit remain together with the new one. The keys are
		// sequence numbers, so the first key belongs to the oldest sketch.
		isBeyondLimit := func(k []byte) bool {
			return len(k) == uint64Size && binary.BigEndian.Uint64(k)+uint64(limit) <= seq
		}
		c := b.Cursor()
		for k, _ := c.First(); isBeyondLimit(k); k, _ = c.First() {
			if err := c.Delete(); err != nil {
				return err
			}
		}

		return b.Put(binary.BigEndian.AppendUint64(nil, seq), sketch)
	})
	if err != nil {
		return fmt.Errorf("storing a sketch: %w", err)
	}
	return nil
}

// Sketches returns the stored sketches, the oldest first.
func (s *Store) Sketches() (all [][]byte, err error) {
	err = s.cache.view("cache.sketches.list", func(tx *bolt.Tx) error {
		all = nil
		return tx.Bucket(bucketSketches).ForEach(func(_, v []byte) error {
			all = append(all, bytes.Clone(v))
			return nil
		})
	})
	if err != nil {
		return nil, fmt.Errorf("reading sketches: %w", err)
	}
	return all, nil
}
