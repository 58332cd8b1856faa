package store

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	bolt "go.etcd.io/bbolt"
)

// This file keeps the index of the content of this site's registry, in bucketBlobs of cache.db. The key of an
// entry is a digest followed by a place, which says where the registry has that digest. A place is the name of
// a repository and a suffix:
//
//	entry        suffix                           value
//	blob         none                             blobFlag, and the size in eight bytes if it is known
//	manifest     "@" and a Mark: see marks.go     empty
//	old entry    none                             empty
//
// The suffix is needed because a digest can be both a blob and a manifest in one repository, for example if a
// saved manifest is used as a layer.
//
// Old entries come from the first version of fanout, and may describe a blob or a manifest. So they count for
// BlobRepositories, which lists candidates, but not for HasBlob.

const (
	// blobSuffix is the suffix of a blob's place.
	blobSuffix = ""
	// blobFlag is the first byte of the value of a blob's entry.
	blobFlag = 1
	// sizedBlobValueLen is the length of such a value if the size follows the flag.
	sizedBlobValueLen = 1 + 8
)

// placeKey returns the database key for a digest and a place.
func placeKey(digest key, place string) []byte { return append(digest[:], place...) }

// placeKeys returns one database key for each digest. All have the same place: repo followed by suffix.
func placeKeys(repo, suffix string, digests []string) ([][]byte, error) {
	if err := checkName("repository", repo); err != nil {
		return nil, err
	}

	keys := make([][]byte, len(digests))
	for i, d := range digests {
		k, err := parseDigest(d)
		if err != nil {
			return nil, err
		}
		keys[i] = placeKey(k, repo+suffix)
	}
	return keys, nil
}

// updatePlaces calls fn for each key and its position in keys, all in one transaction.
func (s *Store) updatePlaces(op string, keys [][]byte, fn func(b *bolt.Bucket, i int, k []byte) error) error {
	if len(keys) == 0 {
		return nil
	}
	return s.cache.update(op, func(tx *bolt.Tx) error {
		for i, k := range keys {
			if err := fn(tx.Bucket(bucketBlobs), i, k); err != nil {
				return err
			}
		}
		return nil
	})
}

func deletePlace(b *bolt.Bucket, _ int, k []byte) error { return b.Delete(k) }

// placeValue returns the value of an entry of the index. It returns nil if there is no entry, which differs
// from an entry with an empty value.
func (s *Store) placeValue(repo, suffix, digest string) (value []byte, err error) {
	keys, err := placeKeys(repo, suffix, []string{digest})
	if err != nil {
		return nil, err
	}

	err = s.cache.view("cache.blobs.get", func(tx *bolt.Tx) error {
		value = nil // view may run this function twice
		if v := tx.Bucket(bucketBlobs).Get(keys[0]); v != nil {
			value = append([]byte{}, v...)
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("looking up %s in %s: %w", digest, repo, err)
	}
	return value, nil
}

// placesOf returns the places of a digest in key order.
func placesOf(b *bolt.Bucket, digest key) (places []string) {
	prefix := digest[:]
	cursor := b.Cursor()
	for k, _ := cursor.Seek(prefix); bytes.HasPrefix(k, prefix); k, _ = cursor.Next() {
		places = append(places, string(k[len(prefix):]))
	}
	return places
}

// isBlobValue reports whether v is the value of a blob's entry. It is false for an old entry, whose value is
// empty.
func isBlobValue(v []byte) bool { return len(v) > 0 }

// AddBlobs records that this site's registry has these blobs in repo. This is a hint: it may be outdated or
// lost, and only the registry can confirm it.
func (s *Store) AddBlobs(repo string, digests ...string) error {
	keys, err := placeKeys(repo, blobSuffix, digests)
	if err != nil {
		return err
	}

	err = s.updatePlaces("cache.blobs.put", keys, func(b *bolt.Bucket, _ int, k []byte) error {
		if isBlobValue(b.Get(k)) {
			return nil // keep the existing entry, which may contain the size
		}
		return b.Put(k, []byte{blobFlag})
	})
	if err != nil {
		return fmt.Errorf("recording blobs of %s: %w", repo, err)
	}
	return nil
}

// AddSizedBlobs is like AddBlobs, but also records the sizes of the blobs in the registry. sizes maps each
// digest to its size.
func (s *Store) AddSizedBlobs(repo string, sizes map[string]int64) error {
	digests := slices.Sorted(maps.Keys(sizes))
	keys, err := placeKeys(repo, blobSuffix, digests)
	if err != nil {
		return err
	}

	err = s.updatePlaces("cache.blobs.put", keys, func(b *bolt.Bucket, i int, k []byte) error {
		size := uint64(sizes[digests[i]])
		return b.Put(k, binary.BigEndian.AppendUint64([]byte{blobFlag}, size))
	})
	if err != nil {
		return fmt.Errorf("recording blobs of %s: %w", repo, err)
	}
	return nil
}

// RemoveBlob removes the record that repo has these blobs. The records of manifests with the same digests
// stay.
func (s *Store) RemoveBlob(repo string, digests ...string) error {
	return s.forget(repo, digests, blobSuffix)
}

// ForgetBlobs removes all records of which repositories have which blobs and manifests. Call it when the
// registry was wiped, restored or replaced.
func (s *Store) ForgetBlobs() error {
	err := s.cache.update("cache.blobs.forget", func(tx *bolt.Tx) error {
		if err := tx.DeleteBucket(bucketBlobs); err != nil {
			return err
		}
		_, err := tx.CreateBucket(bucketBlobs)
		return err
	})
	if err != nil {
		return fmt.Errorf("forgetting all blobs: %w", err)
	}
	return nil
}

// ForgetDigest removes the records of a blob or manifest from all repositories. Call it when the registry has
// lost that content.
func (s *Store) ForgetDigest(digest string) error {
	k, err := parseDigest(digest)
	if err != nil {
		return err
	}

	err = s.cache.update("cache.blobs.delete", func(tx *bolt.Tx) error {
		b := tx.Bucket(bucketBlobs)
		for _, place := range placesOf(b, k) {
			if err := b.Delete(placeKey(k, place)); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("forgetting the places of %s: %w", digest, err)
	}
	return nil
}

// BlobRepositories returns the sorted names of the repositories in this site's registry that may have a blob.
func (s *Store) BlobRepositories(digest string) (repos []string, err error) {
	k, err := parseDigest(digest)
	if err != nil {
		return nil, err
	}

	err = s.cache.view("cache.blobs.list", func(tx *bolt.Tx) error {
		// The places that remain have no suffix, so they are the names of repositories.
		places := placesOf(tx.Bucket(bucketBlobs), k)
		repos = slices.DeleteFunc(places, isManifestPlace)
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("looking up %s: %w", digest, err)
	}
	return repos, nil
}

// HasBlob reports whether this site's registry is known to have a blob in repo. An entry from the first
// version of fanout does not count, because it may describe a manifest.
func (s *Store) HasBlob(repo, digest string) (bool, error) {
	v, err := s.placeValue(repo, blobSuffix, digest)
	return isBlobValue(v), err
}

// BlobSize returns the size of a blob in this site's registry. It returns known = false if the blob or its
// size is not known.
func (s *Store) BlobSize(repo, digest string) (size int64, known bool, err error) {
	v, err := s.placeValue(repo, blobSuffix, digest)
	if err != nil || len(v) != sizedBlobValueLen {
		return 0, false, err
	}
	return int64(binary.BigEndian.Uint64(v[1:])), true, nil
}
