package files

import (
	"bytes"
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
	info, err := f.Stat()
	if err != nil || !info.Mode().IsRegular() {
		return Read(name, f, limit)
	}
	if info.Size() > int64(limit) {
		return nil, tooLargeError(name, limit)
	}
	// A buffer that grows would need twice the memory.
	data := bytes.NewBuffer(make([]byte, 0, info.Size()+bytes.MinRead))
	if _, err := data.ReadFrom(io.LimitReader(f, int64(limit)+1)); err != nil {
		return nil, err
	}
	if data.Len() > limit { // the file has grown
		return nil, tooLargeError(name, limit)
	}
	return data.Bytes(), nil
}

// Read reads a stream of at most limit bytes, which is a multiple of 1 MiB. name is for the error.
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
