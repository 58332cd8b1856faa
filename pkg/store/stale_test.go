package store_test

import (
	"errors"
	"path/filepath"
	"testing"

	bolt "go.etcd.io/bbolt"

	"github.com/fanout-io/fanout/pkg/store"
)

// After a lost write, the order of use can name a manifest that is gone. Eviction must not try to remove it forever.
func TestManifests_StaleOrderOfUse(t *testing.T) {
	t.Parallel()
	cfg := store.Config{Dir: t.TempDir(), ManifestBytes: 1000}
	_ = open(t, cfg).Close()
	db, err := bolt.Open(filepath.Join(cfg.Dir, "cache.db"), 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}
	err = db.Update(func(tx *bolt.Tx) error {
		return tx.Bucket([]byte("manifest-lru")).Put(make([]byte, 8), make([]byte, 32))
	})
	if err := errors.Join(err, db.Close()); err != nil {
		t.Fatal(err)
	}
	s := open(t, cfg)
	for i := range 10 {
		if err := s.PutManifests(manifest(i, 100)); err != nil {
			t.Fatal(err)
		}
	}
}
