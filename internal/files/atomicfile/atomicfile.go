// Package atomicfile writes files of which a reader sees everything or nothing, also after a crash.
package atomicfile

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"time"
)

// Replace writes a file in place of one that may exist.
func Replace(path string, data []byte, mode os.FileMode) error {
	return write(path, data, mode, time.Time{}, os.Rename)
}

// ReplaceAsOf is Replace for a file that was changed at an earlier time.
func ReplaceAsOf(path string, data []byte, mode os.FileMode, changed time.Time) error {
	return write(path, data, mode, changed, os.Rename)
}

// Create writes a new file. The error is fs.ErrExist if there is one, because a link never replaces a file.
func Create(path string, data []byte, mode os.FileMode) error {
	return write(path, data, mode, time.Time{}, os.Link)
}

// CreateAsOf is Create for a file that was changed at an earlier time.
func CreateAsOf(path string, data []byte, mode os.FileMode, changed time.Time) error {
	return write(path, data, mode, changed, os.Link)
}

// CreateBeside writes a new file, and never replaces another one: if the name is taken, it adds -2, -3 and so on. Nothing is
// written if one of these files has the data already, apart from space around it. It returns the name.
func CreateBeside(path string, data []byte, mode os.FileMode) (string, error) {
	for i := 1; ; i++ {
		name := path
		if i > 1 {
			name += "-" + strconv.Itoa(i)
		}
		err := Create(name, data, mode)
		if !errors.Is(err, fs.ErrExist) {
			return name, err
		}
		there, err := os.ReadFile(name)
		if err != nil || bytes.Equal(bytes.TrimSpace(there), bytes.TrimSpace(data)) {
			return name, err
		}
	}
}

// Supersede writes a secret in place of another one. A group that may read the file may do so afterwards. Other content stays
// in a file beside it, whose name is returned; "": there was none.
func Supersede(path string, data []byte) (old string, err error) {
	mode := os.FileMode(0o600)
	if fi, err := os.Stat(path); err == nil {
		mode |= fi.Mode().Perm() & 0o040
	}
	had, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", err
	}
	had = bytes.TrimSpace(had)
	if len(had) > 0 && !bytes.Equal(had, bytes.TrimSpace(data)) {
		if old, err = CreateBeside(path+".old", append(had, '\n'), 0o600); err != nil {
			return "", err
		}
	}
	return old, Replace(path, data, mode)
}

// write writes a file and then places it. What root writes belongs to the owner of the file that it replaces, or of
// the directory: an agent with a user of its own must be able to read what fanoutctl writes for it.
func write(path string, data []byte, mode os.FileMode, changed time.Time, place func(from, to string) error) (err error) {
	dir := filepath.Dir(path)
	f, err := os.CreateTemp(dir, "."+filepath.Base(path)+".*") // created with mode 0600
	if err != nil {
		return err
	}
	defer os.Remove(f.Name()) // no longer there after a rename
	_, err = f.Write(data)
	if err == nil {
		err = f.Chmod(mode)
	}
	if err == nil && os.Geteuid() == 0 {
		keepOwner(f, path, dir)
	}
	if err == nil && !changed.IsZero() {
		err = os.Chtimes(f.Name(), changed, changed)
	}
	if err == nil {
		err = f.Sync()
	}
	if cerr := f.Close(); err == nil {
		err = cerr
	}
	if err != nil {
		return fmt.Errorf("writing %s: %w", path, err)
	}
	if err := place(f.Name(), path); err != nil {
		return err
	}
	return SyncDir(dir)
}

// SyncDir makes the names in a directory durable. It does nothing on Windows, which refuses to sync a directory.
func SyncDir(dir string) error {
	if runtime.GOOS == "windows" {
		return nil
	}
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer d.Close()
	return d.Sync()
}
