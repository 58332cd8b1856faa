package store

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strconv"

	bolt "go.etcd.io/bbolt"

	"github.com/fanout-io/fanout/internal/files/boltfile"
)

// formatVersion is the version of the format of meta.db. Later formats must also store their version at
// keyFormat, so that this program does not mistake them for damage.
const formatVersion = 1

// IncarnationIn returns the incarnation of the store in a directory, which is the store's random ID, or "" if
// there is no store. It changes nothing in the directory. It reads all of meta.db, and returns an error if
// that file is damaged (ErrDamaged) or was written by a newer version.
func IncarnationIn(dir string) (incarnation string, err error) {
	err = boltfile.Check(filepath.Join(dir, "meta.db"), func(tx *bolt.Tx) error {
		if err := checkMeta(tx); err != nil {
			return err
		}
		incarnation = string(tx.Bucket(bucketState).Get(keyIncarnation))
		return nil
	})

	switch {
	case errors.Is(err, fs.ErrNotExist):
		return "", nil
	case errors.Is(err, boltfile.ErrDamaged):
		return "", fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return incarnation, err
}

// checkMeta checks the format version and the buckets of meta.db, and that every ref state can be decoded.
func checkMeta(tx *bolt.Tx) error {
	// Check the version first, because a newer format may have other buckets. A missing bucketState is
	// reported below.
	if state := tx.Bucket(bucketState); state != nil {
		if err := checkFormat(state.Get(keyFormat)); err != nil {
			return err
		}
	}

	// Each bucket must exist, and must contain no other buckets.
	for _, name := range [][]byte{bucketState, bucketRefs, bucketValues} {
		if _, err := boltfile.FlatBucket(tx, name); err != nil {
			return err
		}
	}

	for ref, value := range boltfile.All(tx.Bucket(bucketRefs)) {
		if err := decodeRefState(string(ref), value, new(RefState)); err != nil {
			return err
		}
	}
	return nil
}

// checkFormat returns an error unless the stored value is a format version that this program can read.
func checkFormat(stored []byte) error {
	format, err := strconv.Atoi(string(stored))
	switch {
	case err != nil, format < 1:
		return fmt.Errorf("%.20q is not a format", stored)
	case format > formatVersion:
		return fmt.Errorf("%w: format %d, and this version reads up to %d", boltfile.ErrNewer, format, formatVersion)
	}
	return nil
}
