// Package boltfile checks a bbolt database before it is used, and keeps its disk space and resident memory in
// proportion to its use.
//
// In bbolt only the meta pages have checksums, and a disk that loses a write leaves an older, well-formed
// page. So Check verifies the structure of all pages before bbolt follows any of them, and then lets the
// caller check the content. It can't detect an older page that fits its place in every respect.
//
// bbolt reuses free pages, but never returns them to the file system. So Compact replaces the file with a
// smaller copy when an agent starts. The copy is synced before it is renamed, and the old file stays locked
// until then. After a crash, the path leads to either the old file or the complete copy, which have equal
// contents. The next Compact removes an unfinished copy.
package boltfile

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime/debug"
	"sync/atomic"

	bolt "go.etcd.io/bbolt"
)

const (
	// smallBytes is the amount of space that is not worth saving. Compact ignores free space up to this size,
	// and Reads does not release the pages of a database up to this size.
	smallBytes = 8 << 20
	// copyBatchBytes is the number of bytes that Compact copies in one transaction.
	copyBatchBytes = 4 << 20
	// releaseEvery is the number of reads after which the mapped pages are released. The kernel maps 64 KiB
	// for each page fault.
	releaseEvery = 256
)

// Open checks the pages of a database as Check does, opens the database, and compacts it if that is
// worthwhile. It creates the database if the file is missing or empty.
//
// It returns ErrLocked if another process has the database open. It also does so if another process has
// replaced the file while this process waited for the lock, since a lock on the old file does not protect the
// new file.
func Open(path string, options *bolt.Options, log *slog.Logger) (*bolt.DB, error) {
	before, _ := os.Stat(path) // nil if the file is missing
	if before != nil && before.Size() > 0 {
		if err := check(path, cmp.Or(options, bolt.DefaultOptions), nil /* checkContent */); err != nil {
			return nil, err
		}
	}

	db, err := bolt.Open(path, 0o600, options)
	if err != nil {
		return nil, err
	}
	after, _ := os.Stat(path)
	if before != nil && !os.SameFile(before, after) {
		// The file was replaced during the wait for the lock.
		return nil, errors.Join(ErrLocked, db.Close())
	}

	replaced, err := Compact(db, log)
	switch {
	case err != nil:
		return nil, errors.Join(err, db.Close())
	case replaced:
		// Compact has closed db, so open the new file.
		return Open(path, options, log)
	}
	return db, nil
}

// Compact replaces the file of a database with a compact copy if most of the file is free space. Nothing else
// may use db during the call.
//
// If replaced is true, Compact has closed db, even if it also returns an error. The caller must open the new
// file to continue. If the copy fails, for example on a full disk, Compact only logs a warning, and db stays
// usable.
func Compact(db *bolt.DB, log *slog.Logger) (replaced bool, err error) {
	path, err := filepath.EvalSymlinks(db.Path())
	if err != nil {
		return false, err
	}
	temp := path + ".compact"
	_ = os.Remove(temp) // a crash may have left an unfinished copy

	size, free, err := measure(db)
	if err != nil {
		return false, err
	}
	if free <= smallBytes || free <= size/2 {
		return false, nil
	}

	if err := replaceWithCompactCopy(db, temp, path); err != nil {
		_ = os.Remove(temp)
		log.Warn("a database keeps its free space until the next start", "path", path, "error", err)
		return false, nil
	}
	log.Info("compacted a database", "path", path, "freed", free)

	// Without this sync, a power failure could bring the old file back after the new one was written to.
	syncErr := syncDir(filepath.Dir(path))
	return true, errors.Join(syncErr, db.Close())
}

// measure returns the size of a database, and how many of these bytes are free.
func measure(db *bolt.DB) (size, free int64, err error) {
	err = db.View(func(tx *bolt.Tx) error {
		size = tx.Size()
		return nil
	})
	if err != nil {
		return 0, 0, err
	}

	stats := db.Stats()
	free = int64(stats.FreePageN+stats.PendingPageN) * int64(db.Info().PageSize)
	return size, free, nil
}

func syncDir(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// replaceWithCompactCopy copies the contents of db into a new database at temp, and renames that to path.
func replaceWithCompactCopy(db *bolt.DB, temp, path string) (err error) {
	// Turn a memory fault in the mapped file into a panic, until this function returns.
	previous := debug.SetPanicOnFault(true)
	defer debug.SetPanicOnFault(previous)
	defer func() { // bbolt panics on a damaged page
		if p := recover(); p != nil {
			err = fmt.Errorf("%v", p)
		}
	}()

	// The copy is synced once at the end, and not after each transaction.
	compacted, err := bolt.Open(temp, 0o600, &bolt.Options{NoSync: true, NoGrowSync: true})
	if err != nil {
		return err
	}

	err = bolt.Compact(compacted, db, copyBatchBytes)
	if err == nil {
		err = compacted.Sync()
	}
	if err = errors.Join(err, compacted.Close()); err != nil {
		return err
	}

	return os.Rename(temp, path)
}

// Reads counts the reads of a database, in order to limit the resident memory of the process. bbolt maps the
// whole file, and each page that was ever read counts as resident. So Reads releases the mapped pages from
// time to time. They stay in the kernel's page cache.
type Reads struct{ count atomic.Uint32 }

// Add counts n reads, and releases the mapped pages after releaseEvery reads. tx must still be open, which
// keeps bbolt from moving the mapping during the release.
func (r *Reads) Add(tx *bolt.Tx, n uint32) {
	if r.count.Add(n) < releaseEvery {
		return
	}

	r.count.Store(0)
	if tx.Size() > smallBytes {
		release(tx.DB().Info().Data, tx.Size())
	}
}
