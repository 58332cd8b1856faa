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
		scanned := 0
		for k, _ := c.Seek(start[:]); isPlaceKey(k) && len(places) < limit; k, _ = c.Next() {
			scanned++
			s.countScannedPage(tx, scanned)

			p := parsePlaceKey(k)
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

// isPlaceKey reports whether k can be a key of the index. It is false for the nil at the end of a cursor.
func isPlaceKey(k []byte) bool { return len(k) > len(key{}) }

// parsePlaceKey decodes a key of the index, which is a digest followed by a repository. Only the key of a
// manifest goes on after that, with markSeparator and a mark.
func parsePlaceKey(k []byte) Place {
	digest := key(k[:len(key{})])
	repo, _, hasMark := strings.Cut(string(k[len(digest):]), markSeparator)
	return Place{Repository: repo, Digest: digest.String(), Manifest: hasMark}
}

// DropManifests removes the cached manifests that are neither in use nor in the index of the registry's
// content. inUse must not use the store. DropManifests works in batches, because deliveries have to wait for
// each of its transactions.
func (s *Store) DropManifests(inUse func(digest string) bool) (err error) {
	var from key
	for more := true; more; {
		err := s.cache.update("cache.manifests.drop", func(tx *bolt.Tx) error {
			var unused []key
			unused, from, more = s.findUnusedManifests(tx, from, inUse)
			return s.removeCachedManifests(tx, unused)
		})
		if err != nil {
			return fmt.Errorf("dropping manifests: %w", err)
		}
	}
	return nil
}

// findUnusedManifests examines one batch of cached manifests, starting at from. It returns those that are
// neither in use nor in the index. If more is true, another batch starts at next.
func (s *Store) findUnusedManifests(
	tx *bolt.Tx, from key, inUse func(digest string) bool,
) (unused []key, next key, more bool) {
	c := tx.Bucket(bucketManifestUse).Cursor()
	scanned := 0
	// Each key is a digest. After the last one, the cursor returns nil.
	for k, _ := c.Seek(from[:]); len(k) == len(key{}); k, _ = c.Next() {
		digest := key(k)
		if scanned == dropBatchSize {
			return unused, digest, true
		}
		scanned++
		s.countScannedPage(tx, scanned)

		if inUse(digest.String()) {
			continue
		}
		isInIndex := len(placesOf(tx.Bucket(bucketBlobs), digest)) > 0
		if !isInIndex {
			unused = append(unused, digest)
		}
	}
	return unused, key{}, false
}

func (s *Store) removeCachedManifests(tx *bolt.Tx, digests []key) error {
	for _, digest := range digests {
		s.cache.reads.Add(tx, 1)
		if err := (manifestTx{tx}).remove(digest); err != nil {
			return err
		}
	}
	return nil
}

// countScannedPage counts one read if the keys that a scan has visited so far fill another page of cache.db.
// s.cache.reads uses the count to release the memory of the pages from time to time.
func (s *Store) countScannedPage(tx *bolt.Tx, scannedKeys int) {
	const keysPerPage = 32 // an estimate
	if scannedKeys%keysPerPage == 0 {
		s.cache.reads.Add(tx, 1)
	}
}
