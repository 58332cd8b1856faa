package recompress

import (
	"bufio"
	"bytes"
	"io"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
)

const (
	gzipMagic = "\x1f\x8b\x08"
	zstdMagic = "\x28\xb5\x2f\xfd"
)

// Unpack returns the plain text of a gzip or zstd blob, with all its members or frames. It returns any other blob as
// it is, and then packed is false. A zstd window above 64 MiB is an error. Unpack starts no goroutines. Closing plain
// does not close blob.
func Unpack(blob io.Reader) (plain io.ReadCloser, packed bool, err error) {
	return unpack(blob, 64<<20)
}

func unpack(blob io.Reader, window uint64) (io.ReadCloser, bool, error) {
	r := bufio.NewReaderSize(blob, 32<<10)
	magic, err := r.Peek(len(zstdMagic))
	if err != nil && err != io.EOF {
		return nil, false, err
	}
	skippable := len(magic) == 4 && magic[0]>>4 == 5 && string(magic[1:]) == "\x2a\x4d\x18"
	switch {
	case bytes.HasPrefix(magic, []byte(gzipMagic)):
		z, err := gzip.NewReader(r)
		if err == io.EOF { // the header ends within a name
			err = io.ErrUnexpectedEOF
		}
		if err != nil {
			return nil, true, err
		}
		return reader{z, func() {}}, true, nil
	case string(magic) == zstdMagic || skippable:
		// The limit on memory bounds the window of a frame that states only its size.
		z, err := zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(window),
			zstd.WithDecoderMaxMemory(window))
		if err != nil {
			return nil, true, err
		}
		return reader{z, z.Close}, true, nil
	}
	return io.NopCloser(r), false, nil
}

// A reader hides a decoder's WriteTo, which cannot be mixed with Read.
type reader struct {
	io.Reader
	release func()
}

func (r reader) Close() error {
	r.release()
	return nil
}
