package store

import (
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"syscall"
	"time"
)

// disk performs the store's file operations. Each operation has a label, op, so that a test can make exactly
// that operation fail. See Config.Fault and Config.NoSync.
type disk struct {
	injectFailure func(op string) error
	noSync        bool
}

// injectedError returns the failure that a test injects for an operation. Outside of tests it returns nil.
func (d disk) injectedError(op string) error {
	if d.injectFailure == nil {
		return nil
	}
	if err := d.injectFailure(op); err != nil {
		return diskErr(fmt.Errorf("%s: %w", op, err))
	}
	return nil
}

func (d disk) open(op, path string, flag int) (*file, error) {
	if err := d.injectedError(op + ".open"); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(path, flag, 0o600)
	if err != nil {
		return nil, diskErr(err)
	}
	return &file{osFile: f, disk: d, label: op}, nil
}

func (d disk) rename(op, from, to string) error {
	if err := d.injectedError(op); err != nil {
		return err
	}
	return diskErr(os.Rename(from, to))
}

// remove removes a file. It is not an error if the file does not exist.
func (d disk) remove(op, path string) error {
	if err := d.injectedError(op); err != nil {
		return err
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

func (d disk) readDir(op, path string) ([]os.DirEntry, error) {
	if err := d.injectedError(op); err != nil {
		return nil, err
	}
	return os.ReadDir(path)
}

func (d disk) syncDir(op, path string) error {
	if err := d.injectedError(op); err != nil {
		return err
	}
	if d.noSync {
		return nil
	}

	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := f.Sync(); err != nil {
		return diskErr(fmt.Errorf("syncing directory %s: %w", path, err))
	}
	return nil
}

// touch sets the modification time of a file.
func (d disk) touch(op, path string, t time.Time) error {
	if err := d.injectedError(op); err != nil {
		return err
	}
	keepAccessTime := time.Time{}
	return os.Chtimes(path, keepAccessTime, t)
}

// file is an open file whose operations have labels, like those of disk. Each label consists of the label with
// which the file was opened and a verb, such as "blob.read".
type file struct {
	osFile *os.File
	disk   disk
	label  string
	// writeMu lets one write run at a time. The kernel does that anyway, but its lock keeps a core busy while it waits.
	writeMu sync.Mutex
}

func (f *file) readAt(p []byte, off int64) (int, error) {
	// injectedError has the same check, but this one avoids building the label for every read.
	if f.disk.injectFailure != nil {
		if err := f.disk.injectedError(f.label + ".read"); err != nil {
			return 0, err
		}
	}
	return f.osFile.ReadAt(p, off)
}

func (f *file) writeAt(p []byte, off int64) error {
	// As in readAt, the label is built only in tests.
	if f.disk.injectFailure != nil {
		if err := f.disk.injectedError(f.label + ".write"); err != nil {
			// An injected failure leaves a partial write behind, as a real failure can.
			_, _ = f.osFile.WriteAt(p[:len(p)/2], off)
			return err
		}
	}

	f.writeMu.Lock()
	defer f.writeMu.Unlock()
	_, err := f.osFile.WriteAt(p, off)
	return diskErr(err)
}

func (f *file) truncate(size int64) error {
	if err := f.disk.injectedError(f.label + ".truncate"); err != nil {
		return err
	}
	return diskErr(f.osFile.Truncate(size))
}

func (f *file) sync() error {
	if err := f.disk.injectedError(f.label + ".sync"); err != nil {
		return err
	}
	if f.disk.noSync {
		return nil
	}
	return diskErr(f.osFile.Sync())
}

func (f *file) size() (int64, error) {
	if err := f.disk.injectedError(f.label + ".stat"); err != nil {
		return 0, err
	}
	fi, err := f.osFile.Stat()
	if err != nil {
		return 0, err
	}
	return fi.Size(), nil
}

// readFull reads len(p) bytes. At the end of the file it returns fewer, without an error.
func (f *file) readFull(p []byte, off int64) (int, error) {
	n, err := f.readAt(p, off)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return n, err
}

// close closes the file and ignores errors. It may be called on a nil file.
func (f *file) close() {
	if f != nil {
		_ = f.osFile.Close()
	}
}

// diskErr translates an error of the operating system: it wraps a full disk in ErrNoSpace, and returns
// ErrClosed for a closed file. Other errors are returned unchanged.
func diskErr(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		if errors.Is(err, ErrNoSpace) {
			return err // already wrapped
		}
		return fmt.Errorf("%w: %w", ErrNoSpace, err)
	case errors.Is(err, os.ErrClosed):
		return ErrClosed
	}
	return err
}
