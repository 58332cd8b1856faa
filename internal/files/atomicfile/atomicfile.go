// Package atomicfile writes files atomically: a reader sees either the whole new content or none of it, even
// after a crash.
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

// timeOfWrite is the zero time. As the argument modTime, it lets the file keep the time at which it is written.
var timeOfWrite time.Time

// Replace writes a file, and replaces an existing file with the same path.
func Replace(path string, data []byte, mode os.FileMode) error {
	return write(path, data, mode, timeOfWrite, os.Rename)
}

// ReplaceAsOf is like Replace, but sets the file's modification time to modTime.
func ReplaceAsOf(path string, data []byte, mode os.FileMode, modTime time.Time) error {
	return write(path, data, mode, modTime, os.Rename)
}

// Create writes a new file. If the file exists, the error wraps fs.ErrExist. Create uses a hard link instead
// of a rename, because a link never replaces a file.
func Create(path string, data []byte, mode os.FileMode) error {
	return write(path, data, mode, timeOfWrite, os.Link)
}

// CreateAsOf is like Create, but sets the file's modification time to modTime.
func CreateAsOf(path string, data []byte, mode os.FileMode, modTime time.Time) error {
	return write(path, data, mode, modTime, os.Link)
}

// CreateBeside writes a new file without replacing an existing file, and returns the path that it has used. If
// path is taken, it tries the suffixes -2, -3 and so on. If one of these files already contains the data,
// apart from surrounding white space, it writes nothing and returns the path of that file.
func CreateBeside(path string, data []byte, mode os.FileMode) (string, error) {
	for i := 1; ; i++ {
		name := path
		if i > 1 {
			name += "-" + strconv.Itoa(i)
		}

		err := Create(name, data, mode)
		if !errors.Is(err, fs.ErrExist) {
			return name, err // nil if the file was created
		}

		existing, err := os.ReadFile(name)
		if err != nil {
			return name, err
		}
		if bytes.Equal(bytes.TrimSpace(existing), bytes.TrimSpace(data)) {
			return name, nil
		}
	}
}

// Supersede replaces the secret in a file. If the file had a different secret, Supersede first saves the old
// secret in a second file, and returns that file's path as oldPath. Otherwise oldPath is empty.
//
// The new file keeps the old file's read permission for its Unix group.
func Supersede(path string, data []byte) (oldPath string, err error) {
	mode := os.FileMode(0o600)
	if fi, err := os.Stat(path); err == nil {
		const groupRead = 0o040
		mode |= fi.Mode().Perm() & groupRead
	}

	previous, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", err
	}
	previous = bytes.TrimSpace(previous)
	if len(previous) > 0 && !bytes.Equal(previous, bytes.TrimSpace(data)) {
		if oldPath, err = CreateBeside(path+".old", append(previous, '\n'), 0o600); err != nil {
			return "", err
		}
	}

	return oldPath, Replace(path, data, mode)
}

// write writes data to a temporary file, syncs it, and calls moveIntoPlace to give it the name path. It sets
// the modification time unless modTime is zero.
func write(
	path string, data []byte, mode os.FileMode, modTime time.Time, moveIntoPlace func(from, to string) error,
) (err error) {
	dir := filepath.Dir(path)
	temp, err := os.CreateTemp(dir, "."+filepath.Base(path)+".*") // created with mode 0600
	if err != nil {
		return err
	}
	defer os.Remove(temp.Name()) // no longer there after a rename

	err = fillAndSync(temp, path, data, mode, modTime)
	if closeErr := temp.Close(); err == nil {
		err = closeErr
	}
	if err != nil {
		return fmt.Errorf("writing %s: %w", path, err)
	}

	if err := moveIntoPlace(temp.Name(), path); err != nil {
		return err
	}
	return SyncDir(dir)
}

// fillAndSync gives the temporary file for path its content and its attributes, and syncs it.
func fillAndSync(temp *os.File, path string, data []byte, mode os.FileMode, modTime time.Time) error {
	if _, err := temp.Write(data); err != nil {
		return err
	}
	if err := temp.Chmod(mode); err != nil {
		return err
	}

	// An agent that runs as its own user must be able to read the files that root writes for it with fanoutctl.
	// So the file gets the owner of the file that it replaces, or else of the directory.
	if os.Geteuid() == 0 {
		keepOwner(temp, path, filepath.Dir(path))
	}

	if !modTime.IsZero() {
		if err := os.Chtimes(temp.Name(), modTime, modTime); err != nil {
			return err
		}
	}
	return temp.Sync()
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
