package store

import (
	"bytes"
	"fmt"

	bolt "go.etcd.io/bbolt"
)

// Values returns all values whose keys start with prefix. The keys of the result don't include the prefix. All
// of these values are in memory at once, so there should be few.
func (s *Store) Values(prefix string) (map[string][]byte, error) {
	if err := checkName("prefix", prefix); err != nil {
		return nil, err
	}

	out := map[string][]byte{}
	err := s.view("meta.value.list", func(tx *bolt.Tx) error {
		c := tx.Bucket(bucketValues).Cursor()
		for k, v := c.Seek([]byte(prefix)); bytes.HasPrefix(k, []byte(prefix)); k, v = c.Next() {
			out[string(k[len(prefix):])] = bytes.Clone(v)
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("listing values: %w", err)
	}
	return out, nil
}

// HasValues reports whether the key of any value starts with prefix.
func (s *Store) HasValues(prefix string) (has bool, err error) {
	err = s.view("meta.value.list", func(tx *bolt.Tx) error {
		k, _ := tx.Bucket(bucketValues).Cursor().Seek([]byte(prefix))
		has = k != nil && bytes.HasPrefix(k, []byte(prefix))
		return nil
	})
	return has, err
}

// PutValues stores several values atomically: if it fails, it stores none. A nil value removes its key.
func (s *Store) PutValues(values map[string][]byte) error {
	for key, v := range values {
		if err := checkName("key", key); err != nil {
			return err
		}
		if len(v) > MaxValueBytes {
			return fmt.Errorf("%w: value %q has %d bytes, at most %d are kept", ErrTooLarge, key, len(v),
				MaxValueBytes)
		}
	}

	err := s.update("meta.value.put", func(tx *bolt.Tx) error {
		b := tx.Bucket(bucketValues)
		for key, v := range values {
			var err error
			if v == nil {
				err = b.Delete([]byte(key))
			} else {
				err = b.Put([]byte(key), v)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("writing value: %w", err)
	}
	return nil
}
