package boltfile

import (
	"bytes"
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	bolt "go.etcd.io/bbolt"
)

// Whichever page is zeroed, Check finds it, or the database opens and has all its keys.
func TestCheck_EachPage(t *testing.T) {
	const keys, pageSize = 400, 4096
	for _, freelist := range []bool{true, false} {
		dir, options := t.TempDir(), &bolt.Options{NoSync: true, NoFreelistSync: !freelist, PageSize: pageSize}
		use := func(path string, f func(*bolt.Bucket)) {
			db, err := bolt.Open(path, 0o600, options)
			if err == nil {
				err = errors.Join(db.Update(func(tx *bolt.Tx) error {
					b, err := tx.CreateBucketIfNotExists([]byte("b"))
					f(b)
					return err
				}), db.Close())
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		use(dir+"/whole", func(b *bolt.Bucket) {
			for i := range keys {
				_ = b.Put([]byte(strconv.Itoa(i)), make([]byte, 100)) // they are counted below
			}
		})
		whole, err := os.ReadFile(dir + "/whole")
		if err = cmp.Or(err, Check(dir+"/whole", nil), CheckLastWrite(dir+"/whole")); err != nil {
			t.Fatal(err)
		}
		for at := 0; at < len(whole); at += pageSize {
			path, content := filepath.Join(dir, strconv.Itoa(at)), bytes.Clone(whole)
			clear(content[at : at+pageSize])
			if err := cmp.Or(os.WriteFile(path, content, 0o600), Check(path, nil), CheckLastWrite(path)); errors.Is(err, ErrDamaged) {
				continue
			}
			use(path, func(b *bolt.Bucket) {
				if n := b.Stats().KeyN; n != keys {
					t.Errorf("zeros at %d leave %d keys", at, n)
				}
			})
		}
	}
}
