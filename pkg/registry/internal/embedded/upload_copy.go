package embedded

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/distribution/distribution/v3/registry/storage/driver"
)

// The distribution registry completes an upload by copying it, and stores the copy if that matches the digest. So a
// client can't change a stored blob with another request that still writes to the upload. But each layer would be
// written twice, and need its space twice. So if no request has the upload open, its file takes the place of the copy.

const (
	// copyPrefix begins the name of such a copy, which is in the directory of its upload.
	copyPrefix = "verified-"
	// uploadLockFile exists as long as its upload. Each request that has the upload open holds a shared lock on it.
	uploadLockFile = "startedat"
)

// errUploadChanged means that the file of an upload does not have the bytes that the registry has verified.
var errUploadChanged = errors.New("another request has changed the upload")

// uploadDriver is a storage driver that avoids the copy of an upload.
type uploadDriver struct {
	driver.StorageDriver
	usage *usage
}

// Writer implements driver.StorageDriver.
func (d uploadDriver) Writer(ctx context.Context, file string, isAppend bool) (driver.FileWriter, error) {
	dir, name := path.Split(strings.TrimPrefix(file, repositoriesInDriver))
	upload := filepath.Join(d.usage.repositoriesPath(), dir)
	isInUpload := filepath.Base(filepath.Dir(upload)) == "_uploads"

	if isInUpload && name == dataFile {
		return d.openUpload(ctx, upload, file, isAppend)
	}
	if isInUpload && strings.HasPrefix(name, copyPrefix) && renameIfClosed(upload, name) {
		renamed, err := os.Open(filepath.Join(upload, name))
		if err != nil {
			return nil, err
		}
		return &comparingWriter{file: renamed}, nil
	}
	return d.StorageDriver.Writer(ctx, file, isAppend)
}

// openUpload opens the file of the upload in a directory, and holds its lock until the writer is closed.
func (d uploadDriver) openUpload(ctx context.Context, upload, file string, isAppend bool) (driver.FileWriter, error) {
	unlock, err := lockShared(filepath.Join(upload, uploadLockFile))
	if err != nil {
		return nil, err
	}

	w, err := d.StorageDriver.Writer(ctx, file, isAppend)
	if err != nil {
		unlock()
		return nil, err
	}
	return lockedWriter{w, unlock}, nil
}

// renameIfClosed renames the file of the upload in a directory, unless a request has it open. Afterwards, no request
// can write to it.
func renameIfClosed(upload, name string) bool {
	unlock, ok := tryLockExisting(filepath.Join(upload, uploadLockFile))
	if !ok {
		return false
	}
	defer unlock()
	return os.Rename(filepath.Join(upload, dataFile), filepath.Join(upload, name)) == nil
}

// isEmptyUpload reports whether the upload in a directory has no bytes. After a crash, they may be under the name of a copy.
func isEmptyUpload(upload string) bool {
	files, _ := os.ReadDir(upload) // An upload that can't be read counts as empty.
	return !slices.ContainsFunc(files, func(file os.DirEntry) bool {
		isContent := file.Name() == dataFile || strings.HasPrefix(file.Name(), copyPrefix)
		info, err := file.Info()
		return isContent && err == nil && info.Size() > 0
	})
}

// lockedWriter is a driver.FileWriter that releases a lock when it is closed.
type lockedWriter struct {
	driver.FileWriter
	unlock func()
}

func (w lockedWriter) Close() error {
	defer w.unlock()
	return w.FileWriter.Close()
}

// comparingWriter is a driver.FileWriter for a file that should already have the content. It fails if the file differs.
type comparingWriter struct {
	file   *os.File
	size   int64
	buffer []byte
}

func (w *comparingWriter) Write(p []byte) (int, error) {
	w.buffer = slices.Grow(w.buffer[:0], len(p))[:len(p)]
	if _, err := io.ReadFull(w.file, w.buffer); err != nil {
		return 0, err
	}
	if !bytes.Equal(w.buffer, p) {
		return 0, errUploadChanged
	}
	w.size += int64(len(p))
	return len(p), nil
}

func (w *comparingWriter) Commit(context.Context) error {
	info, err := w.file.Stat()
	if err == nil && info.Size() != w.size {
		return errUploadChanged
	}
	return err
}

func (w *comparingWriter) Size() int64                  { return w.size }
func (w *comparingWriter) Cancel(context.Context) error { return os.Remove(w.file.Name()) }
func (w *comparingWriter) Close() error                 { return w.file.Close() }
