package boltfile

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	bolt "go.etcd.io/bbolt"

	"github.com/fanout-io/fanout/internal/testing/ramdisk"
	"github.com/fanout-io/fanout/internal/testing/stalepage"
)

func TestMain(m *testing.M) { os.Exit(ramdisk.Tests{M: m}.Run()) }

// churn adds keys to a few buckets, and deletes ranges of them. Long keys make the trees deep.
func churn(path string, options *bolt.Options, r *rand.Rand) error {
	db, err := bolt.Open(path, 0o600, options)
	if err != nil {
		return err
	}
	key := func() []byte { return fmt.Appendf(nil, "%0300d", r.IntN(1000)) }
	err = db.Update(func(tx *bolt.Tx) error {
		for _, most := range []int{2, 10, 60} {
			b, err := tx.CreateBucketIfNotExists(fmt.Append(nil, most))
			if err != nil {
				return err
			}
			for range r.IntN(most) {
				err = cmp.Or(err, b.Put(key(), make([]byte, r.IntN(1<<r.IntN(14)))))
			}
			c, left := b.Cursor(), r.IntN(most<<r.IntN(3))
			for k, _ := c.Seek(key()); k != nil && left > 0; k, _ = c.Next() {
				err = cmp.Or(err, c.Delete())
				left--
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
	return errors.Join(err, db.Close())
}

// churned returns the copies of a database after each commit. None of them may count as damaged.
func churned(t testing.TB, options *bolt.Options, seed uint64) (copies stalepage.History) {
	path, r := filepath.Join(t.TempDir(), "db"), rand.New(rand.NewPCG(seed, 0))
	for range 30 {
		if err := cmp.Or(churn(path, options, r), Check(path, nil)); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		copies.Add(t, path)
	}
	return copies
}

// allFlat checks the content as the callers of Check do. A stale copy of the root page is a valid page of any bucket,
// and only the owner of the file knows that it has no nested buckets.
func allFlat(tx *bolt.Tx) error {
	return tx.ForEach(func(name []byte, _ *bolt.Bucket) error {
		_, err := FlatBucket(tx, name)
		return err
	})
}

// refusedOrUsable returns nil if Check refuses some content, or if bbolt can work with it.
func refusedOrUsable(path string, content []byte, options *bolt.Options) error {
	err := cmp.Or(os.WriteFile(path, content, 0o600), Check(path, allFlat))
	if errors.Is(err, ErrDamaged) {
		return nil
	}
	r := rand.New(rand.NewPCG(1, 0))
	return cmp.Or(err, churn(path, options, r), churn(path, options, r), Check(path, nil))
}

func TestCheck_StalePages(t *testing.T) {
	path := filepath.Join(t.TempDir(), "db")
	for history := range uint64(8) {
		options := &bolt.Options{NoSync: true, NoGrowSync: true, NoFreelistSync: history%2 == 0}
		copies := churned(t, options, history)
		for seed := range uint64(100) {
			if err := refusedOrUsable(path, copies.Draw(seed), options); err != nil {
				t.Errorf("history %d, seed %d: %v", history, seed, err)
			}
		}
	}
}

func FuzzCheck(f *testing.F) {
	options := &bolt.Options{NoSync: true, NoGrowSync: true}
	intact := churned(f, options, 1)[5]
	for page := range uint8(20) {
		for _, offset := range []uint16{8, 10, 12, 20, 24, 28} {
			f.Add(page, offset, []byte{page})
		}
	}
	f.Fuzz(func(t *testing.T, page uint8, offset uint16, noise []byte) {
		content := append([]byte(nil), intact...)
		copy(content[(int(page)*os.Getpagesize()+int(offset))%len(content):], noise)
		if err := refusedOrUsable(filepath.Join(t.TempDir(), "db"), content, options); err != nil {
			t.Error(err)
		}
	})
}
