// Package bugreport builds the archive of diagnostic files that a user attaches to a bug report.
//
// The agent builds the whole archive in memory, so secrets are removed before anything leaves the site, and a
// full disk does not matter. Each file comes from a Source. The agent may be broken, so if a source fails,
// hangs or is too large, only its own file is left out.
//
// No source reads the environment, or a file that contains keys or passwords. But other programs may repeat a
// secret in an error message, and a URL may contain a secret. So all text passes through a Redactor. Profiles
// contain only stacks and counts.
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
	// MaxBytes is the maximum size of an archive. It is small because links are slow and metered.
	MaxBytes = 1 << 20
	// reservedBytes is the part of MaxBytes that is reserved for contents.txt and for the tar headers.
	reservedBytes = 64 << 10
	// readTimeout limits the time for reading all sources. They are read concurrently.
	readTimeout = 30 * time.Second
)

// Source produces one file of the archive.
type Source struct {
	name string
	// read returns the content of the file. It must pass all text through the Redactor.
	read func(context.Context, *Redactor) ([]byte, error)
}

// file is the result of reading a Source. If err is set, the file is left out of the archive.
type file struct {
	name string
	data []byte
	err  error
}

// Archive returns a compressed tar archive that contains one file for each source, in the directory dir. If
// not all files fit into MaxBytes, the earlier sources take precedence. The additional file contents.txt lists
// the files, and explains why any of them was left out.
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

// readAll reads the sources concurrently, and returns a file for each of them, in the same order. It returns
// after readTimeout at the latest, even if a source ignores its context, for example because of a deadlock.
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
		// The result replaces this entry if it arrives in time.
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

// pack returns a compressed tar archive with the files in the directory dir.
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
	// Writes to a bytes.Buffer never fail.
	_, _ = w.Write(data)
	_ = w.Close()
	return out.Bytes()
}
