package embedded

import (
	"context"
	"os"
	"path"
	"path/filepath"
	"strings"

	"github.com/distribution/distribution/v3/registry/storage/driver"
)

// The distribution registry completes an upload by copying it, and stores the copy if that matches the digest. So a
// client can't change a stored blob with another request that still writes to the upload. For that time, the upload
// needs its space twice. The agent has claimed the space only once, and is trusted, so its uploads are not copied.

// copyPrefix begins the name of such a copy, which is in the directory of its upload.
const copyPrefix = "verified-"

// ownUploadDriver is a storage driver that replaces the copy of an upload from this process with a hard link.
type ownUploadDriver struct {
	driver.StorageDriver
	usage *usage
}

// Writer implements driver.StorageDriver. On a file system without hard links, it writes the copy.
func (d ownUploadDriver) Writer(ctx context.Context, file string, isAppend bool) (driver.FileWriter, error) {
	dir, name := path.Split(strings.TrimPrefix(file, repositoriesInDriver))
	if isInProcess(ctx) && strings.HasPrefix(name, copyPrefix) {
		upload := filepath.Join(d.usage.repositoriesPath(), dir)
		if os.Link(filepath.Join(upload, dataFile), filepath.Join(upload, name)) == nil {
			return &discardingWriter{}, nil
		}
	}
	return d.StorageDriver.Writer(ctx, file, isAppend)
}

// discardingWriter is a driver.FileWriter for a file that already has the content.
type discardingWriter struct{ size int64 }

func (w *discardingWriter) Write(p []byte) (int, error) {
	w.size += int64(len(p))
	return len(p), nil
}

func (w *discardingWriter) Size() int64                  { return w.size }
func (w *discardingWriter) Commit(context.Context) error { return nil }
func (w *discardingWriter) Cancel(context.Context) error { return nil }
func (w *discardingWriter) Close() error                 { return nil }
