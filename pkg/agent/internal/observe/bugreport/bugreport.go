// Package bugreport makes the archive that a report of a bug needs from a site.
//
// The site makes the whole archive in memory, so no secret leaves it, and a full disk does not matter. Each file has a
// Source. The agent may be broken, so a source that fails, hangs or is too large costs only its own file.
//
// No source reads a file of keys or passwords, or the environment. But other programs may repeat a secret in an error,
// and an address may contain one. So all text passes a Redactor. Profiles have only stacks and counts.
package bugreport

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"path"
	"time"
)

const (
	// MaxBytes bounds an archive, since links are slow and metered.
	MaxBytes = 1 << 20
	// reservedBytes of an archive are for the list of its contents, and for the headers of its files.
	reservedBytes = 64 << 10
	// readTimeout is how long the sources have. They are read at the same time.
	readTimeout = 30 * time.Second
)

// Source is where a file of the archive comes from.
type Source struct {
	name string
	read func(context.Context, *Redactor) ([]byte, error)
}

type file struct {
	name string
	data []byte
	err  error
}

// Archive returns a compressed tar archive with a file for each source in the directory dir. If not all of them fit,
// the earlier ones take precedence. The file contents.txt says what is missing, and why.
func Archive(ctx context.Context, dir string, now time.Time, redactor *Redactor, sources []Source) ([]byte, error) {
	var files []file
	var contents []byte
	bytesLeft := MaxBytes - reservedBytes
	for _, f := range readAll(ctx, redactor, sources) {
		size := len(compress(f.data))
		switch {
		case f.err != nil:
			contents = fmt.Appendf(contents, "%s: left out: %.500s\n", f.name, redactor.Text(f.err.Error()))
		case size > bytesLeft:
			contents = fmt.Appendf(contents, "%s: left out: its %d bytes do not fit\n", f.name, len(f.data))
		default:
			contents = fmt.Appendf(contents, "%s: %d bytes\n", f.name, len(f.data))
			files = append(files, f)
			bytesLeft -= size
		}
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	return pack(dir, now, append(files, file{name: "contents.txt", data: contents}))
}

// readAll returns a file for each source. It does not wait for a source that ignores its context, as in a deadlock.
func readAll(ctx context.Context, redactor *Redactor, sources []Source) []file {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	type result struct {
		file
		index int
	}
	files := make([]file, len(sources))
	results := make(chan result, len(sources))
	for i, s := range sources {
		files[i] = file{name: s.name, err: errors.New("the agent did not provide it in time")}
		go func() {
			data, err := s.read(ctx, redactor)
			results <- result{file{s.name, data, err}, i}
		}()
	}
	for range sources {
		select {
		case done := <-results:
			files[done.index] = done.file
		case <-ctx.Done():
			return files
		}
	}
	return files
}

func pack(dir string, now time.Time, files []file) ([]byte, error) {
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	for _, f := range files {
		header := &tar.Header{Name: path.Join(dir, f.name), Size: int64(len(f.data)), Mode: 0o600, ModTime: now}
		if err := w.WriteHeader(header); err != nil {
			return nil, err
		}
		if _, err := w.Write(f.data); err != nil {
			return nil, err
		}
	}
	if err := w.Close(); err != nil {
		return nil, err
	}
	return compress(out.Bytes()), nil
}

func compress(data []byte) []byte {
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	_, _ = w.Write(data) // a buffer takes everything
	_ = w.Close()
	return out.Bytes()
}
