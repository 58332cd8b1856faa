package store

import (
	"fmt"
	"strings"

	bolt "go.etcd.io/bbolt"
)

// dropBatchSize is the number of manifests that DropManifests examines in one transaction.
const dropBatchSize = 10_000

// Place is an entry in the index of the content of this site's registry. It records that a repository has a
// digest.
type Place struct {
	Repository, Digest string
	// Manifest is true for a manifest, and false for a blob.
	Manifest bool
}

// Stored returns a digest in the form that Places and DropManifests use. A SHA-256 digest stays as it is. A
// SHA-512 digest becomes the SHA-256 digest of its text. An invalid digest becomes all zeros.
func Stored(digest string) string {
	k, _ := parseDigest(digest)
	return k.String()
}

// Places returns up to limit entries of the index in a fixed order. It leaves out the digests for which inUse
// returns true. It starts at the digest from, or at the beginning if from is empty. inUse must not use the
// store.
func (s *Store) Places(from string, limit int, inUse func(digest string) bool) (places []Place, err error) {
	// An empty from is no digest, and gives the zero key, which comes before all others.
	start, _ := parseDigest(from)
	err = s.cache.view("cache.blobs.scan", func(tx *bolt.Tx) error {
		places = nil // view may run this function twice
		c := tx.Bucket(bucketBlobs).Cursor()
		countKey := s.scanCounter(tx)
		// Each key begins with a digest, which has the length of start, and continues with a repository. Only
		// the key of a manifest goes on after that, with markSeparator and a mark.
		for k, _ := c.Seek(start[:]); len(k) > len(start) && len(places) < limit; k, _ = c.Next() {
			countKey()
			repo, _, marked := strings.Cut(string(k[len(start):]), markSeparator)
			p := Place{Repository: repo, Digest: key(k).String(), Manifest: marked}
			if inUse(p.Digest) {
				continue
			}

			// A manifest has a key for each fact (Mark) that is recorded about it, but is listed only once.
			isDuplicate := len(places) > 0 && places[len(places)-1] == p
			if !isDuplicate {
				places = append(places, p)
			}
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("reading the index: %w", err)
	}
	return places, nil
}

// DropManifests removes the cached manifests that are neither in use nor in the index of the registry's
// content. inUse must not use the store. DropManifests works in batches, because deliveries have to wait for
// each of its transactions.
func (s *Store) DropManifests(inUse func(digest string) bool) (err error) {
	var from key
	for more := true; more && err == nil; {
		err = s.cache.update("cache.manifests.drop", func(tx *bolt.Tx) error {
			var unused []key
			c := tx.Bucket(bucketManifestUse).Cursor()
			countKey := s.scanCounter(tx)
			k, _ := c.Seek(from[:])
			for n := 0; len(k) == len(key{}) && n < dropBatchSize; k, _ = c.Next() {
				countKey()
				n++
				if !inUse(key(k).String()) && len(placesOf(tx.Bucket(bucketBlobs), key(k))) == 0 {
					unused = append(unused, key(k))
				}
			}

			// If the cursor has stopped at a valid key, the batch was full, and the next batch starts at that
			// key.
			more = len(k) == len(key{})
			if more {
				from = key(k)
			}

			for _, k := range unused {
				s.cache.reads.Add(tx, 1)
				if err := (manifestTx{tx}).remove(k); err != nil {
					return err
				}
			}
			return nil
		})
	}
	if err != nil {
		return fmt.Errorf("dropping manifests: %w", err)
	}
	return nil
}

// scanCounter returns a function to call for each key during a scan of cache.db. That function counts about
// one read for each page, so that the memory of the pages is released from time to time.
func (s *Store) scanCounter(tx *bolt.Tx) func() {
	const keysPerPage = 32
	keys := 0
	return func() {
		keys++
		if keys%keysPerPage == 0 {
			s.cache.reads.Add(tx, 1)
		}
	}
}
