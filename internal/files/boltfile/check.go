package boltfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"os"
	"runtime/debug"
	"syscall"
	"time"

	bolt "go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"
)

var (
	// ErrDamaged means that a file does not have what was written to it.
	ErrDamaged = errors.New("damaged")
	// ErrLocked means that another process has a database open.
	ErrLocked = berrors.ErrTimeout
)

// Check reads all pages of a database, and changes nothing. freelist says that the file lists its free pages. bbolt's
// own check is of no use here: it panics in another goroutine, which ends the program.
func Check(path string, freelist bool) error {
	fi, err := os.Stat(path)
	if err != nil {
		return err
	}
	err = errors.New("it is empty")
	if fi.Size() > 0 {
		err = read(path, false, func(tx *bolt.Tx) error {
			fi, err := os.Stat(path) // an agent may have written to it until the lock was free
			if err != nil {
				return err
			}
			if tx.Size() > fi.Size() {
				return fmt.Errorf("it has only %d of %d bytes", fi.Size(), tx.Size())
			}
			return walk(tx.Cursor(), new(Reads))
		})
	}
	if err == nil && freelist {
		err = read(path, true, func(*bolt.Tx) error { return nil })
	}
	if err == nil || errors.Is(err, ErrLocked) || errors.As(err, new(syscall.Errno)) {
		return err
	}
	return fmt.Errorf("%s is %w: %v", path, ErrDamaged, err)
}

// CheckLastWrite returns ErrDamaged if one of the two pages that name the last transactions is damaged. bbolt then uses
// the other one without a word. That is right if a crash has interrupted the write, and loses a transaction otherwise.
func CheckLastWrite(path string) error {
	const header, pageSizeAt, sumAt = 16, 8, 56
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	meta := make([]byte, sumAt+8)
	for range 2 { // the first page says where the second one is
		if _, err := f.ReadAt(meta, header+int64(binary.NativeEndian.Uint32(meta[pageSizeAt:]))); err != nil {
			return err
		}
		sum := fnv.New64a()
		if sum.Write(meta[:sumAt]); sum.Sum64() != binary.NativeEndian.Uint64(meta[sumAt:]) {
			return fmt.Errorf("%s is %w: its last write may be lost", path, ErrDamaged)
		}
	}
	return nil
}

func read(path string, freelist bool, f func(*bolt.Tx) error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("a page can't be read (%v)", p)
		}
	}()
	db, err := bolt.Open(path, 0o600, &bolt.Options{ReadOnly: true, PreLoadFreelist: freelist, Timeout: time.Second})
	if err != nil {
		return err
	}
	defer db.Close()
	return db.View(f)
}

func walk(c *bolt.Cursor, reads *Reads) error {
	var last []byte
	size := 0
	for k, v := c.First(); k != nil; k, v = c.Next() {
		if bytes.Compare(last, k) >= 0 {
			return errors.New("its keys are out of order")
		}
		last, size = k, size+len(k)+len(v)
		reads.Add(c.Bucket().Tx(), uint32(size>>12))
		if size &= 1<<12 - 1; v != nil {
			continue
		}
		if b := c.Bucket().Bucket(k); b != nil {
			if err := walk(b.Cursor(), reads); err != nil {
				return err
			}
		}
	}
	return nil
}

// MoveAside renames a damaged file or directory, if it exists. It replaces the one that was moved aside before.
func MoveAside(path string) error {
	if _, err := os.Lstat(path); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err := os.RemoveAll(path + ".damaged"); err != nil {
		return err
	}
	return os.Rename(path, path+".damaged")
}
