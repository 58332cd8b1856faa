package files

import (
	"bytes"
	"fmt"
	"io"
	"os"
)

// A wrong path may lead to a disk image or to an endless device, so every read has a size limit.

const (
	// MaxBytes is the default limit for the size of a file.
	MaxBytes = 1 << 20
	// MaxBundle is the limit for a file that may hold all certificate authorities of a system.
	MaxBundle = 16 << 20
)

// ReadFile is like os.ReadFile, but refuses a file with more than MaxBytes.
func ReadFile(name string) ([]byte, error) { return ReadFileUpTo(name, MaxBytes) }

// ReadFileUpTo is like ReadFile, with a limit in bytes. The limit must be a multiple of 1 MiB, since the error
// reports it in MiB.
func ReadFileUpTo(name string, limit int) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	info, err := f.Stat()
	// The size is unknown, as for a pipe, so read with a growing buffer.
	if err != nil || !info.Mode().IsRegular() {
		return Read(name, f, limit)
	}
	if info.Size() > int64(limit) {
		return nil, tooLargeError(name, limit)
	}

	// Allocate the whole buffer at once, since a growing buffer would need twice the memory.
	data := bytes.NewBuffer(make([]byte, 0, info.Size()+bytes.MinRead))
	if _, err := data.ReadFrom(io.LimitReader(f, int64(limit)+1)); err != nil {
		return nil, err
	}
	if data.Len() > limit { // the file has grown
		return nil, tooLargeError(name, limit)
	}
	return data.Bytes(), nil
}

// Read reads r to its end, and fails if it has more than limit bytes. The limit must be a multiple of 1 MiB.
// name is only used in the error.
func Read(name string, r io.Reader, limit int) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(r, int64(limit)+1))
	switch {
	case err != nil:
		return nil, err
	case len(data) > limit:
		return nil, tooLargeError(name, limit)
	}
	return data, nil
}

func tooLargeError(name string, limit int) error {
	return fmt.Errorf("%s is larger than %d MiB; check that this is the right file", name, limit>>20)
}
