package store

import (
	"encoding/binary"
	"errors"
	"fmt"

	bolt "go.etcd.io/bbolt"

	"github.com/fanout-io/fanout/internal/names/digests"
)

// The cache of manifests uses three buckets of cache.db:
//
//	bucketManifests    digest → length of the media type (1 byte), media type, content
//	bucketManifestUse  digest → sequence number of the last use (8 bytes), cost (8 bytes)
//	bucketManifestLRU  sequence number of the last use → digest
//
// So the first key of bucketManifestLRU leads to the manifest that is evicted next. The cost of a manifest is
// the number of bytes that it counts against the limit of the cache.

const (
	// maxMediaType is the maximum length of a media type, whose length is stored in one byte.
	maxMediaType = 255
	// maxTouched is the number of used manifests that are collected in memory before their uses are stored.
	maxTouched = 256
	// manifestOverhead is roughly the number of bytes that the database needs for a manifest besides its content.
	manifestOverhead = 128

	// uint64Size is the length of a stored sequence number or cost.
	uint64Size = 8
	// useValueSize is the length of a value in bucketManifestUse.
	useValueSize = 2 * uint64Size
)

// Manifest is a manifest with its original bytes.
type Manifest struct {
	MediaType, Digest string
	Content           []byte
}

// PutManifests verifies the digest of each manifest, and stores all of them or none. It evicts the least
// recently used manifests to make space. It returns ErrTooLarge if one manifest exceeds MaxManifestBytes, or
// if all together exceed Config.ManifestBytes. This is a cache: a manifest may be gone later.
func (s *Store) PutManifests(manifests ...Manifest) error {
	keys := make([]key, len(manifests))
	var total int64
	for i, m := range manifests {
		k, err := parseDigest(m.Digest)
		if err != nil {
			return err
		}
		if err := checkManifest(k, m); err != nil {
			return err
		}
		keys[i] = k
		total += manifestCost(m)
	}

	if total > s.cache.manifestLimit {
		return fmt.Errorf("%w: %d bytes of manifests at once, the whole cache has %d", ErrTooLarge, total,
			s.cache.manifestLimit)
	}
	if len(manifests) == 0 {
		return nil
	}

	err := s.cache.update("cache.manifests.put", func(tx *bolt.Tx) error {
		t := manifestTx{tx}
		for i, m := range manifests {
			if err := t.put(keys[i], m); err != nil {
				return err
			}
		}
		return t.evict(s.cache.manifestLimit)
	})
	if err != nil {
		return fmt.Errorf("storing manifests: %w", err)
	}
	return nil
}

// checkManifest returns an error if a manifest exceeds a limit, or does not match its digest.
func checkManifest(k key, m Manifest) error {
	switch {
	case len(m.Content) > MaxManifestBytes:
		return fmt.Errorf("%w: manifest %s has %d bytes, at most %d are kept", ErrTooLarge, k,
			len(m.Content), MaxManifestBytes)
	case len(m.MediaType) > maxMediaType:
		return fmt.Errorf("%w: media type of manifest %s has %d bytes, at most %d", ErrInvalid, k,
			len(m.MediaType), maxMediaType)
	case digests.Of(m.Content, m.Digest) != m.Digest:
		return fmt.Errorf("%w: manifest %s", ErrDigestMismatch, k)
	}
	return nil
}

// encodeManifest returns the value of a manifest in bucketManifests.
func encodeManifest(m Manifest) []byte {
	v := make([]byte, 0, 1+len(m.MediaType)+len(m.Content))
	v = append(v, byte(len(m.MediaType)))
	v = append(v, m.MediaType...)
	return append(v, m.Content...)
}

// decodeManifest returns a copy of the manifest in a value of bucketManifests. ok is false if the value is
// missing or too short.
func decodeManifest(digest string, v []byte) (m Manifest, ok bool) {
	if len(v) == 0 {
		return Manifest{}, false
	}
	contentAt := 1 + int(v[0])
	if len(v) < contentAt {
		return Manifest{}, false
	}
	return Manifest{
		Digest:    digest,
		MediaType: string(v[1:contentAt]),
		Content:   append([]byte{}, v[contentAt:]...),
	}, true
}

// Manifest returns a manifest after verifying its digest, or ErrNotFound.
func (s *Store) Manifest(digest string) (Manifest, error) {
	return s.manifest(digest, true /* countsAsUse */)
}

// PeekManifest is like Manifest, but does not count as a use of the manifest. It is meant for a pass over many
// images, which should not cause a write for each of them.
func (s *Store) PeekManifest(digest string) (Manifest, error) {
	return s.manifest(digest, false /* countsAsUse */)
}

func (s *Store) manifest(digest string, countsAsUse bool) (Manifest, error) {
	k, err := parseDigest(digest)
	if err != nil {
		return Manifest{}, err
	}

	var m Manifest
	found := false
	err = s.cache.view("cache.manifests.get", func(tx *bolt.Tx) error {
		m, found = decodeManifest(digest, tx.Bucket(bucketManifests).Get(k[:]))
		return nil
	})
	if err != nil {
		return Manifest{}, fmt.Errorf("reading manifest %s: %w", digest, err)
	}

	if !found {
		return Manifest{}, fmt.Errorf("%w: manifest %s", ErrNotFound, digest)
	}

	// A damaged manifest is removed from the cache, and reported as not found.
	if digests.Of(m.Content, digest) != digest {
		remove := func(tx *bolt.Tx) error { return manifestTx{tx}.remove(k) }
		if err := s.cache.update("cache.manifests.delete", remove); err != nil {
			return Manifest{}, fmt.Errorf("dropping damaged manifest %s: %w", digest, err)
		}
		return Manifest{}, fmt.Errorf("%w: manifest %s", ErrNotFound, digest)
	}

	if countsAsUse {
		s.cache.touch(k)
	}
	return m, nil
}

// RemoveManifests removes manifests from the cache, if it has them.
func (s *Store) RemoveManifests(digests ...string) error {
	err := s.cache.update("cache.manifests.delete", func(tx *bolt.Tx) error {
		for _, digest := range digests {
			k, err := parseDigest(digest)
			if err != nil {
				return err
			}
			if err := (manifestTx{tx}).remove(k); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("removing manifests: %w", err)
	}
	return nil
}

// HasManifest reports whether a manifest is stored.
func (s *Store) HasManifest(digest string) (has bool, err error) {
	k, err := parseDigest(digest)
	if err != nil {
		return false, err
	}

	err = s.cache.view("cache.manifests.has", func(tx *bolt.Tx) error {
		has = tx.Bucket(bucketManifests).Get(k[:]) != nil
		return nil
	})
	if err != nil {
		return false, fmt.Errorf("looking for manifest %s: %w", digest, err)
	}
	return has, nil
}

// touch records the use of a manifest in memory. When maxTouched manifests have been collected, it stores
// their uses in one transaction.
func (c *cache) touch(k key) {
	c.touchMu.Lock()
	c.touched[k] = struct{}{}
	full := len(c.touched) >= maxTouched
	c.touchMu.Unlock()

	if full {
		if err := c.flushTouched(); err != nil && !errors.Is(err, ErrClosed) {
			c.log.Warn("recording the use of manifests", "error", err)
		}
	}
}

// flushTouched stores the uses that touch has collected.
func (c *cache) flushTouched() error {
	c.touchMu.Lock()
	keys := c.touched
	c.touched = make(map[key]struct{})
	c.touchMu.Unlock()

	if len(keys) == 0 {
		return nil
	}
	return c.update("cache.manifests.touch", func(tx *bolt.Tx) error {
		for k := range keys {
			if err := (manifestTx{tx}).markUsed(k); err != nil {
				return err
			}
		}
		return nil
	})
}

// manifestCost returns the number of bytes that a manifest counts against the limit of the cache.
func manifestCost(m Manifest) int64 { return int64(len(m.Content)+len(m.MediaType)) + manifestOverhead }

// manifestTx keeps the manifest buckets consistent within one transaction.
type manifestTx struct{ tx *bolt.Tx }

// put stores a manifest as the most recently used one.
func (t manifestTx) put(k key, m Manifest) error {
	if t.tx.Bucket(bucketManifests).Get(k[:]) != nil {
		// Replace the stored manifest, because its media type may differ.
		if err := t.remove(k); err != nil {
			return err
		}
	}

	if err := t.tx.Bucket(bucketManifests).Put(k[:], encodeManifest(m)); err != nil {
		return err
	}

	cost := manifestCost(m)
	if err := t.appendToLRU(k, cost); err != nil {
		return err
	}
	return t.addTotal(cost)
}

// appendToLRU adds a manifest to the order of use as the most recently used one.
func (t manifestTx) appendToLRU(k key, cost int64) error {
	lru := t.tx.Bucket(bucketManifestLRU)
	seq, err := lru.NextSequence()
	if err != nil {
		return err
	}

	seqKey := binary.BigEndian.AppendUint64(nil, seq)
	if err := lru.Put(seqKey, k[:]); err != nil {
		return err
	}

	use := make([]byte, useValueSize)
	binary.BigEndian.PutUint64(use, seq)
	binary.BigEndian.PutUint64(use[uint64Size:], uint64(cost))
	return t.tx.Bucket(bucketManifestUse).Put(k[:], use)
}

// removeFromLRU removes a manifest from the order of use, and returns its cost. found is false if the manifest
// is not in that order.
func (t manifestTx) removeFromLRU(k key) (cost int64, found bool, err error) {
	use := t.tx.Bucket(bucketManifestUse)
	v := use.Get(k[:])
	if len(v) != useValueSize {
		return 0, false, nil
	}

	seq := append([]byte{}, v[:uint64Size]...)
	cost = int64(binary.BigEndian.Uint64(v[uint64Size:]))
	if err := t.tx.Bucket(bucketManifestLRU).Delete(seq); err != nil {
		return 0, false, err
	}
	return cost, true, use.Delete(k[:])
}

// markUsed makes a manifest the most recently used one. It does nothing if the manifest is not in the cache.
func (t manifestTx) markUsed(k key) error {
	cost, found, err := t.removeFromLRU(k)
	if err != nil || !found {
		return err
	}
	return t.appendToLRU(k, cost)
}

func (t manifestTx) remove(k key) error {
	cost, _, err := t.removeFromLRU(k)
	if err != nil {
		return err
	}
	if err := t.tx.Bucket(bucketManifests).Delete(k[:]); err != nil {
		return err
	}
	return t.addTotal(-cost)
}

// total returns the sum of the costs of all cached manifests.
func (t manifestTx) total() int64 {
	v := t.tx.Bucket(bucketState).Get(keyManifestBytes)
	if len(v) != uint64Size {
		return 0
	}
	return int64(binary.BigEndian.Uint64(v))
}

func (t manifestTx) addTotal(n int64) error {
	total := binary.BigEndian.AppendUint64(nil, uint64(t.total()+n))
	return t.tx.Bucket(bucketState).Put(keyManifestBytes, total)
}

// evict removes the least recently used manifests until the total cost is within the limit.
func (t manifestTx) evict(limit int64) error {
	for t.total() > limit {
		seq, digest := t.tx.Bucket(bucketManifestLRU).Cursor().First()
		if len(digest) != len(key{}) {
			return nil // no manifest is left to evict
		}
		oldest := key(digest)

		// remove deletes the sequence number of the manifest's last use. If that were not seq, then seq would
		// stay first, and this loop would never end.
		if !t.isLastUse(oldest, seq) {
			return fmt.Errorf("%w: the order of the manifests does not match their last use", ErrDamaged)
		}
		if err := t.remove(oldest); err != nil {
			return err
		}
	}
	return nil
}

// isLastUse reports whether bucketManifestUse has seq as the sequence number of a manifest's last use.
func (t manifestTx) isLastUse(k key, seq []byte) bool {
	use := t.tx.Bucket(bucketManifestUse).Get(k[:])
	return len(use) == useValueSize && string(use[:uint64Size]) == string(seq)
}
