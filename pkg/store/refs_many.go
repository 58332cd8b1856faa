package store

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"

	bolt "go.etcd.io/bbolt"
)

// updateBatchSize is the number of refs that UpdateRefStates changes in one transaction.
const updateBatchSize = 1000

// UpdateRefStates changes the states of many refs. For each ref, change gets the current state and whether one
// is stored. It returns the new state and whether that differs. No other write to the ref happens in between.
// Returning the zero state removes the ref.
//
// change must not use the store or wait for a lock, and may be called more than once for a ref. All changes
// are durable on return. After an error, some of the changes may have been stored.
func (s *Store) UpdateRefStates(
	refs []string, change func(ref string, st RefState, known bool) (RefState, bool),
) error {
	for _, ref := range refs {
		if err := checkName("ref", ref); err != nil {
			return err
		}
	}

	for batch := range slices.Chunk(refs, updateBatchSize) {
		err := s.update("meta.ref.update", func(tx *bolt.Tx) error {
			b := tx.Bucket(bucketRefs)
			for _, ref := range batch {
				s.reads.Add(tx, 1) // counting reads lets the store release the memory of mapped pages
				if err := updateRefState(b, ref, change); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return fmt.Errorf("writing ref states: %w", err)
		}
	}
	return nil
}

// updateRefState applies change to the state of one ref in bucketRefs, as UpdateRefStates describes.
func updateRefState(b *bolt.Bucket, ref string, change func(string, RefState, bool) (RefState, bool)) error {
	var current RefState
	stored := b.Get([]byte(ref))
	if stored != nil {
		if err := decodeRefState(ref, stored, &current); err != nil {
			return err
		}
	}

	next, changed := change(ref, current, stored != nil)
	if !changed {
		return nil
	}
	if next == (RefState{}) {
		return b.Delete([]byte(ref))
	}

	encoded, err := json.Marshal(next)
	if err != nil {
		return fmt.Errorf("%w: state of ref %q: %w", ErrInvalid, ref, err)
	}
	return b.Put([]byte(ref), encoded)
}

// RefStatesOf is like RefStates, but lists only the refs of one repository, and passes their tags to yield.
func (s *Store) RefStatesOf(repository string, yield func(tag string, st RefState) bool) error {
	if err := checkName("repository", repository); err != nil {
		return err
	}
	prefix := repository + ":"
	return s.refStates([]byte(prefix), func(ref string, st RefState) bool {
		return yield(ref[len(prefix):], st)
	})
}

// Repositories lists the repositories that have ref states.
func (s *Store) Repositories() ([]string, error) {
	var repos []string
	err := s.view("meta.ref.repositories", func(tx *bolt.Tx) error {
		c := tx.Bucket(bucketRefs).Cursor()
		ref, _ := c.First()
		for ref != nil {
			repo, _, hasTag := bytes.Cut(ref, []byte{':'})
			if !hasTag {
				ref, _ = c.Next()
				continue
			}
			repos = append(repos, string(repo))
			s.reads.Add(tx, 1)
			ref, _ = c.Seek(keyAfterRefsOf(repo))
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("listing repositories: %w", err)
	}
	return repos, nil
}

// keyAfterRefsOf returns the lowest key that sorts after all refs "REPOSITORY:TAG" of a repository.
func keyAfterRefsOf(repository []byte) []byte {
	const afterColon = ':' + 1
	return append(bytes.Clone(repository), afterColon)
}
