package local

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/fanout-io/fanout/internal/registry"
)

// OpenBlob is like Client.OpenBlob, but reads the file of an embedded registry directly. If that file is missing or too
// short, it sends the request after all, so that each failure has the same error in all kinds of registries.
func (r *Registry) OpenBlob(ctx context.Context, repo, digest string, off, length int64) (io.ReadCloser, error) {
	if r.Embedded != nil {
		if content, ok := r.openRange(ctx, repo, digest, off, length); ok {
			return content, nil
		}
	}
	return r.Client.OpenBlob(ctx, repo, digest, off, length)
}

// statFile is like StatBlob for an embedded registry. A delivery asks twice for each blob, so the two usual answers
// come from the disk. Any other case is left to a request, which also repairs the registry's links.
func (r *Registry) statFile(ctx context.Context, repo, digest string) (int64, error) {
	file, size, err := r.openFile(repo, digest)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, fmt.Errorf("blob %s@%s: %w", repo, digest, registry.ErrNotFound)
	}
	if err != nil {
		return r.StatBlob(ctx, repo, digest)
	}
	file.Close()
	return size, nil
}

// openFile opens the file of a blob in the embedded registry, and returns its size. The caller closes the file.
func (r *Registry) openFile(repo, digest string) (_ *os.File, size int64, _ error) {
	file, err := r.Embedded.OpenBlob(r.Store.Name(repo), digest)
	if err != nil {
		return nil, 0, err
	}

	info, err := file.Stat()
	if err != nil || !info.Mode().IsRegular() {
		file.Close()
		return nil, 0, fmt.Errorf("%s can't be read as a file", file.Name())
	}
	return file, info.Size(), nil
}

// openRange opens a range of a blob in the embedded registry. A negative length means the rest of the blob.
func (r *Registry) openRange(ctx context.Context, repo, digest string, off, length int64) (_ io.ReadCloser, ok bool) {
	file, size, err := r.openFile(repo, digest)
	if err != nil {
		return nil, false
	}

	rest := size - off
	if length < 0 {
		length = rest
	}
	if off < 0 || rest < 0 || length > rest {
		file.Close()
		return nil, false
	}
	return &fileRange{ctx: ctx, content: io.NewSectionReader(file, off, length), Closer: file}, true
}

// fileRange reads a range of a file until its context ends, as the body of a response does.
type fileRange struct {
	ctx     context.Context
	content io.Reader
	io.Closer
}

func (f *fileRange) Read(p []byte) (int, error) {
	if f.ctx.Err() != nil {
		return 0, context.Cause(f.ctx)
	}

	n, err := f.content.Read(p)
	if err != nil && err != io.EOF {
		// A registry breaks off its response at a bad sector, and registry.MayBeDamage knows that error.
		err = fmt.Errorf("%w: %w", io.ErrUnexpectedEOF, err)
	}
	return n, err
}
