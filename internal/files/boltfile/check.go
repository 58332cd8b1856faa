package boltfile

import (
	"errors"
	"fmt"
	"iter"
	"os"
	"runtime/debug"
	"syscall"
	"time"

	bolt "go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"
)

var (
	// ErrDamaged means that a file does not contain the data that was written to it.
	ErrDamaged = errors.New("damaged")
	// ErrNewer means that a newer version has written a file. The file must not be changed.
	ErrNewer = errors.New("data of a newer version")
	// ErrLocked means that another process has a database open.
	ErrLocked = berrors.ErrTimeout
)

// Check verifies all pages of a database without changing it. If the pages are intact, it calls checkContent,
// which may be nil. It skips that call if nothing was ever committed. An error of checkContent is returned as
// ErrDamaged, unless it wraps ErrNewer.
func Check(path string, checkContent func(*bolt.Tx) error) error {
	return check(path, &bolt.Options{Timeout: time.Second}, checkContent)
}

// check implements Check. It uses only the fields Timeout and OpenFile of options.
func check(path string, options *bolt.Options, checkContent func(*bolt.Tx) error) (err error) {
	// A bad sector in a mapped file causes a memory fault. Turn that into a panic, and the panic into an error.
	previous := debug.SetPanicOnFault(true)
	defer debug.SetPanicOnFault(previous)
	defer func() {
		if p := recover(); p != nil {
			err = damagedError(path, p)
		}
	}()

	openFile := options.OpenFile
	if openFile == nil {
		openFile = os.OpenFile
	}
	file, err := openFile(path, os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	defer file.Close()

	db, err := openReadOnly(path, file, options.Timeout)
	if err != nil {
		return err
	}
	defer db.Close()

	err = db.View(func(tx *bolt.Tx) error { return checkTransaction(file, tx, checkContent) })
	switch {
	case errors.Is(err, ErrNewer):
		return fmt.Errorf("%s: %w", path, err)
	case err != nil:
		return damagedError(path, err)
	}
	return nil
}

// openReadOnly opens the database in file, which is the open file at path. In this mode, bbolt only locks the
// file and reads the meta pages. These are the first two pages, and each describes one of the last two
// transactions.
func openReadOnly(path string, file *os.File, lockTimeout time.Duration) (*bolt.DB, error) {
	if fi, err := file.Stat(); err == nil && fi.Size() == 0 {
		return nil, damagedError(path, "it is empty")
	}
	if m, intact := readMeta(file, 0 /* offset */); intact && m.Version > formatVersion {
		return nil, fmt.Errorf("%s: %w: bbolt format %d", path, ErrNewer, m.Version)
	}

	db, err := bolt.Open(path, 0o600, &bolt.Options{
		ReadOnly: true,
		Timeout:  lockTimeout,
		// bbolt must use the same file whose pages are checked.
		OpenFile: func(string, int, os.FileMode) (*os.File, error) { return file, nil },
	})
	// A lock or an error of the system says nothing about the content. Any other error means damage.
	if errors.Is(err, ErrLocked) || errors.As(err, new(syscall.Errno)) {
		return nil, fmt.Errorf("opening %s: %w", path, err)
	}
	if err != nil {
		return nil, damagedError(path, err)
	}
	return db, nil
}

func damagedError(path string, reason any) error {
	return fmt.Errorf("%s is %w: %v", path, ErrDamaged, reason)
}

// checkTransaction checks all pages that tx refers to, and then calls checkContent.
func checkTransaction(file *os.File, tx *bolt.Tx, checkContent func(*bolt.Tx) error) error {
	fi, err := file.Stat()
	if err != nil {
		return err
	}
	m, found := findMeta(file, tx)
	if !found {
		return errors.New("its meta pages do not match")
	}
	if err := checkPages(file, fi.Size(), m); err != nil {
		return err
	}

	// bbolt gives the meta pages of a new file the transaction IDs 0 and 1. Such a file has no content yet. It
	// remains if the process crashes before its first commit.
	isNew := m.TxID <= 1
	if checkContent == nil || isNew {
		return nil
	}
	return checkContent(tx)
}

// findMeta returns the meta page from which bbolt has started tx.
func findMeta(file *os.File, tx *bolt.Tx) (_ meta, found bool) {
	pageSize := int64(tx.DB().Info().PageSize)
	for i := range int64(metaPages) {
		m, intact := readMeta(file, i*pageSize)
		if intact && m.TxID == uint64(tx.ID()) && int64(m.PageSize) == pageSize {
			return m, true
		}
	}
	return meta{}, false
}

// FlatBucket returns the bucket with the given name. It fails if the bucket is missing, or contains a nested
// bucket.
func FlatBucket(tx *bolt.Tx, name []byte) (*bolt.Bucket, error) {
	b := tx.Bucket(name)
	if b == nil {
		return nil, fmt.Errorf("the bucket %s is missing", name)
	}

	for key, value := range All(b) {
		if value == nil && b.Bucket(key) != nil {
			return nil, fmt.Errorf("the bucket %s has a bucket in place of a value", name)
		}
	}
	return b, nil
}

// All yields the keys and values of a bucket. It releases the mapped pages as it goes, so that they do not
// stay in resident memory.
func All(b *bolt.Bucket) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		// Reads releases the pages after a certain number of reads. Each full 4 KiB of entries counts as one.
		const bytesPerRead = 4096
		var reads Reads
		uncountedBytes := 0

		c := b.Cursor()
		for k, v := c.First(); k != nil; k, v = c.Next() {
			if !yield(k, v) {
				return
			}
			uncountedBytes += len(k) + len(v)
			reads.Add(b.Tx(), uint32(uncountedBytes/bytesPerRead))
			uncountedBytes %= bytesPerRead
		}
	}
}

// CheckLastWrite returns ErrDamaged if one of the two meta pages is damaged. These pages describe the last two
// transactions, and bbolt silently uses the intact one. That is correct if a crash has interrupted the write
// of the other page. After any other damage, a committed transaction may be lost.
func CheckLastWrite(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()

	first, firstIntact := readMeta(f, 0 /* offset */)
	_, secondIntact := readMeta(f, int64(first.PageSize))
	if !firstIntact || !secondIntact {
		return fmt.Errorf("%s is %w: its last write may be lost", path, ErrDamaged)
	}
	return nil
}

// MoveAside adds the suffix ".damaged" to the name of a file or directory, if it exists. It replaces an
// earlier file or directory with that name.
func MoveAside(path string) error {
	if _, err := os.Lstat(path); errors.Is(err, os.ErrNotExist) {
		return nil
	}

	if err := os.RemoveAll(path + ".damaged"); err != nil {
		return err
	}
	return os.Rename(path, path+".damaged")
}
