package boltfile_test

import (
	"encoding/binary"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"sync"
	"testing"
	"time"

	bolt "go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"github.com/fanout-io/fanout/internal/files/boltfile"
)

var (
	bucket = []byte("b")
	quiet  = slog.New(slog.DiscardHandler)
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func key(i int) []byte { return binary.BigEndian.AppendUint32(nil, uint32(i)) }

func open(t *testing.T, path string) *bolt.DB {
	db, err := boltfile.Open(path, &bolt.Options{NoSync: true, NoGrowSync: true}, quiet)
	must(t, err)
	t.Cleanup(func() { _ = db.Close() })
	return db
}

const written = 6000

// filled returns a database that had 24 MB, of which the first values are left.
func filled(t *testing.T, left int) *bolt.DB {
	db := open(t, filepath.Join(t.TempDir(), "x.db"))
	must(t, db.Update(func(tx *bolt.Tx) error {
		b, err := tx.CreateBucket(bucket)
		for i := 0; i < written && err == nil; i++ {
			err = b.Put(key(i), append(key(i), make([]byte, 3900)...))
		}
		return errors.Join(err, b.SetSequence(7))
	}))
	must(t, db.Update(func(tx *bolt.Tx) (err error) {
		for i := left; i < written && err == nil; i++ {
			err = tx.Bucket(bucket).Delete(key(i))
		}
		return err
	}))
	return db
}

func TestCompact(t *testing.T) {
	for name, c := range map[string]struct {
		left     int
		before   func(temp string) error
		replaced bool
	}{
		"mostly used":   {left: 4000},
		"mostly free":   {left: 100, replaced: true},
		"after a crash": {100, func(temp string) error { return os.WriteFile(temp, []byte("half"), 0o600) }, true},
		"no copy":       {100, func(temp string) error { return os.MkdirAll(filepath.Join(temp, "x"), 0o700) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			db := filled(t, c.left)
			path := db.Path()
			if c.before != nil {
				must(t, c.before(path+".compact"))
			}
			replaced, err := boltfile.Compact(db, quiet)
			must(t, err)
			if info, _ := os.Stat(path); replaced != c.replaced || replaced != (info.Size() < 2<<20) {
				t.Fatalf("replaced: %v, %d bytes", replaced, info.Size())
			}
			if replaced {
				db = open(t, path)
			}
			must(t, db.View(func(tx *bolt.Tx) error {
				if b := tx.Bucket(bucket); b.Stats().KeyN != c.left || b.Sequence() != 7 {
					t.Errorf("%d keys, sequence %d", b.Stats().KeyN, b.Sequence())
				}
				return nil
			}))
		})
	}
}

// An agent that waits for the lock must not get it on the file that another one has just replaced.
func TestOpen_Replaced(t *testing.T) {
	db := filled(t, 1)
	compact := sync.OnceValues(func() (bool, error) { return boltfile.Compact(db, quiet) })
	_, err := boltfile.Open(db.Path(), &bolt.Options{Timeout: time.Minute,
		OpenFile: func(name string, flag int, mode os.FileMode) (*os.File, error) {
			old, err := os.OpenFile(name, flag, mode)
			_, compactErr := compact()
			return old, errors.Join(err, compactErr)
		}}, quiet)
	if !errors.Is(err, berrors.ErrTimeout) {
		t.Fatal(err)
	}
}

func TestReads(t *testing.T) {
	db := filled(t, written)
	resident := func() int {
		maps, _ := os.ReadFile("/proc/self/smaps")
		m := regexp.MustCompile(regexp.QuoteMeta(db.Path()) + `(?s:.*?)Rss: *(\d+) kB`).FindSubmatch(maps)
		if m == nil {
			t.Skip("the system does not say what is resident")
		}
		kB, _ := strconv.Atoi(string(m[1]))
		return kB
	}
	var reads boltfile.Reads
	for i := range written {
		must(t, db.View(func(tx *bolt.Tx) error {
			v := tx.Bucket(bucket).Get(key(i))
			if reads.Add(tx, 1); binary.BigEndian.Uint32(v) != uint32(i) {
				t.Fatalf("value %d has changed", i)
			}
			return nil
		}))
	}
	if kB := resident(); kB > 12<<10 {
		t.Errorf("%d kB are resident", kB)
	}
}
