package embedded

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/fanout-io/fanout/internal/names/digests"
)

// DropDamaged removes a blob or a manifest from the registry's storage if its bytes don't match its digest.
// From then on the registry reports it as missing in all repositories, and accepts it again. Otherwise the
// registry would keep the damaged file, and discard every new upload of it.
//
// DropDamaged returns false if there is no such content, or if it is intact. It reads the whole file, and the
// registry may serve requests meanwhile.
func (e *Registry) DropDamaged(ctx context.Context, digest string) (bool, error) {
	// The storage has the content under its SHA-256 digest, even if digest is a SHA-512 digest.
	stored, err := e.collector.storedAs(digest)
	if err != nil {
		return false, err
	}
	if stored == "" { // no repository knows this SHA-512 digest
		return false, nil
	}

	path := filepath.Join(e.collector.blobPath(stored), dataFile)
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("checking %s: %w", digest, err)
	}
	defer f.Close()

	h := digests.New(digest)
	_, readErr := io.Copy(h, contextReader{ctx, f})
	if ctx.Err() != nil {
		return false, ctx.Err()
	}
	// Keep the file only if it is readable and matches the digest. A file that the disk cannot read is lost as
	// well.
	if readErr == nil && digests.Sum(h) == digest {
		return false, nil
	}

	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, fmt.Errorf("removing damaged content: %w", err)
	}
	return true, nil
}

// contextReader is a reader that fails once its context has ended.
type contextReader struct {
	ctx    context.Context
	reader io.Reader
}

func (r contextReader) Read(p []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.reader.Read(p)
}
