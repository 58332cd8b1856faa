package store

import (
	"fmt"
	"strings"

	bolt "go.etcd.io/bbolt"
)

// Mark is a recorded fact about a manifest in a repository of this site's registry. Like the records of
// AddBlobs, it is only a hint, and may be lost.
//
// Blobs and marks share one index in cache.db. The key of a blob is the digest and the repository (the "plain"
// key, with the suffix ""). The key of a mark has "@" and the mark as a suffix.
type Mark string

// These are the marks. The first version of fanout had only Listed and Begun, and stored them in the same way.
const (
	// HasManifest means that the repository has the manifest.
	HasManifest Mark = "manifest"
	// Listed means that the repository lists the manifest as a referrer of its subject.
	Listed Mark = "referrers"
	// Begun means that a delivery of the manifest to the repository has started. A later attempt may find
	// content that the earlier attempt has fetched. This mark prevents it from counting that content as a
	// saved transfer.
	Begun Mark = "begun"
)

// markSeparator separates the repository from the mark in a key of the index: see blobs.go. The name of a
// repository cannot contain it.
const markSeparator = "@"

func (m Mark) suffix() string { return markSeparator + string(m) }

// isManifestPlace reports whether the part of a key after the digest has a mark, and so describes a manifest.
func isManifestPlace(place string) bool { return strings.Contains(place, markSeparator) }

// MarkManifests adds a mark to manifests in a repository.
func (s *Store) MarkManifests(repo string, mark Mark, digests ...string) error {
	keys, err := placeKeys(repo, mark.suffix(), digests)
	if err != nil {
		return err
	}

	err = s.updatePlaces("cache.marks.put", keys, func(b *bolt.Bucket, _ int, k []byte) error {
		if mark == HasManifest {
			// The first version of fanout recorded a manifest under the plain key, with an empty value. The
			// mark replaces such an entry.
			plain := k[:len(k)-len(mark.suffix())]
			if v := b.Get(plain); v != nil && len(v) == 0 {
				if err := b.Delete(plain); err != nil {
					return err
				}
			}
		}
		return b.Put(k, []byte{})
	})
	if err != nil {
		return fmt.Errorf("recording manifests of %s: %w", repo, err)
	}
	return nil
}

// Forget removes blobs and manifests from the records of a repository. It keeps the mark Begun, because the
// deliveries that will bring the content back have already started.
func (s *Store) Forget(repo string, digests ...string) error {
	return s.forget(repo, digests, "", HasManifest.suffix(), Listed.suffix())
}

// ForgetAll is like Forget, but also removes the mark Begun. It is for content that is gone for good, so that
// a later delivery counts as the first delivery.
func (s *Store) ForgetAll(repo string, digests ...string) error {
	return s.forget(repo, digests, "", HasManifest.suffix(), Listed.suffix(), Begun.suffix())
}

// forget removes the entries of the digests in a repository, for each of the given key suffixes.
func (s *Store) forget(repo string, digests []string, suffixes ...string) error {
	var keys [][]byte
	for _, suffix := range suffixes {
		more, err := placeKeys(repo, suffix, digests)
		if err != nil {
			return err
		}
		keys = append(keys, more...)
	}

	if err := s.updatePlaces("cache.blobs.delete", keys, deletePlace); err != nil {
		return fmt.Errorf("forgetting content of %s: %w", repo, err)
	}
	return nil
}

// Marked reports whether a manifest has a mark in a repository.
func (s *Store) Marked(repo string, mark Mark, digest string) (bool, error) {
	v, err := s.placeValue(repo, mark.suffix(), digest)
	return v != nil, err
}

// MayHold reports whether a repository may have a manifest, according to the records. The name has nothing to
// do with hold tags. It returns true in two cases:
//
//   - The manifest has the mark HasManifest.
//   - The first version of fanout has recorded the digest, under the plain key and with an empty value. Such an
//     entry may also describe a blob with the same digest.
func (s *Store) MayHold(repo, digest string) (bool, error) {
	if marked, err := s.Marked(repo, HasManifest, digest); marked || err != nil {
		return marked, err
	}
	v, err := s.placeValue(repo, "", digest)
	return v != nil && len(v) == 0, err
}
