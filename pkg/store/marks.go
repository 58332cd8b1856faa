package store

import (
	"fmt"
	"strings"

	bolt "go.etcd.io/bbolt"
)

// Mark is a fact about a manifest in a repository of this site's registry. Like the entries of AddBlobs, it
// is a hint and may be lost.
type Mark string

// The marks. The first release had Listed and Begun, and stored them in the same way.
const (
	// HasManifest means that the repository has the manifest.
	HasManifest Mark = "manifest"
	// Listed means that the repository lists the manifest as a referrer of its subject.
	Listed Mark = "referrers"
	// Begun means that a delivery of the manifest to the repository has started.
	Begun Mark = "begun"
)

// markSeparator separates a repository from a mark. The name of a repository cannot contain it.
const markSeparator = "@"

func (m Mark) suffix() string { return markSeparator + string(m) }

func isMarked(place string) bool { return strings.Contains(place, markSeparator) }

// MarkManifests adds a mark to manifests in a repository.
func (s *Store) MarkManifests(repo string, mark Mark, digests ...string) error {
	keys, err := placeKeys(repo, mark.suffix(), digests)
	if err != nil {
		return err
	}
	err = s.updatePlaces("cache.marks.put", keys, func(b *bolt.Bucket, _ int, k []byte) error {
		if mark == HasManifest {
			// This replaces the entry of the first release, which did not state that it is a manifest.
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

// Forget removes blobs and manifests from the records of a repository. It keeps Begun, because the deliveries
// that bring them again have already started.
func (s *Store) Forget(repo string, digests ...string) error {
	return s.forget(repo, digests, "", HasManifest.suffix(), Listed.suffix())
}

// ForgetAll is Forget for content that is gone for good, so that a later delivery counts as the first one.
func (s *Store) ForgetAll(repo string, digests ...string) error {
	return s.forget(repo, digests, "", HasManifest.suffix(), Listed.suffix(), Begun.suffix())
}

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

// MayHold reports whether a repository is known to have a manifest. It also accepts an entry of the first
// release, which may be about a blob with the same digest.
func (s *Store) MayHold(repo, digest string) (bool, error) {
	if held, err := s.Marked(repo, HasManifest, digest); held || err != nil {
		return held, err
	}
	v, err := s.placeValue(repo, "", digest)
	return v != nil && len(v) == 0, err
}
