package files

import (
	"fmt"
	"io"
	"os"
)

// A wrong path may name a disk image or a device without an end, so no read goes beyond a limit.

const (
	// MaxBytes is the largest size of a file, unless its reader has another limit.
	MaxBytes = 1 << 20
	// MaxBundle is the limit for a file that may hold all certificate authorities of a system.
	MaxBundle = 16 << 20
)

// ReadFile is like os.ReadFile, but refuses a file with more than MaxBytes.
func ReadFile(name string) ([]byte, error) { return ReadFileUpTo(name, MaxBytes) }

// ReadFileUpTo is ReadFile with another limit, which is a multiple of 1 MiB.
func ReadFileUpTo(name string, limit int) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return Read(name, f, limit)
}

// Read reads a stream of at most limit bytes, which is a multiple of 1 MiB. name is for the error.
func Read(name string, r io.Reader, limit int) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(r, int64(limit)+1))
	switch {
	case err != nil:
		return nil, err
	case len(data) > limit:
		return nil, fmt.Errorf("%s is larger than %d MiB; check that this is the right file", name, limit>>20)
	}
	return data, nil
}
