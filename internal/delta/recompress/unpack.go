package recompress

import (
	"bufio"
	"bytes"
	"io"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
)

// The bytes with which compressed blobs begin. For gzip, the third byte is the method deflate.
const (
	gzipMagic = "\x1f\x8b\x08"
	zstdMagic = "\x28\xb5\x2f\xfd"
)

// Unpack returns the plain text of a gzip or zstd blob, with all its members or frames. It returns any other
// blob unchanged, and then packed is false. A zstd window above 64 MiB is an error. Unpack starts no
// goroutines. Closing plain does not close blob.
func Unpack(blob io.Reader) (plain io.ReadCloser, packed bool, err error) {
	return unpack(blob, 64<<20)
}

// unpack is like Unpack, with the given limit for the zstd window.
func unpack(blob io.Reader, maxWindow uint64) (io.ReadCloser, bool, error) {
	buffered := bufio.NewReaderSize(blob, 32<<10)
	magic, err := buffered.Peek(len(zstdMagic))
	if err != nil && err != io.EOF {
		return nil, false, err
	}

	// A zstd blob may also begin with a skippable frame, whose magic number is from 0x184d2a50 to 0x184d2a5f.
	isSkippableFrame := len(magic) == 4 && magic[0]>>4 == 5 && string(magic[1:]) == "\x2a\x4d\x18"

	switch {
	case bytes.HasPrefix(magic, []byte(gzipMagic)):
		z, err := gzip.NewReader(buffered)
		// io.EOF here means that the header is cut off within a file name.
		if err == io.EOF {
			err = io.ErrUnexpectedEOF
		}
		if err != nil {
			return nil, true, err
		}
		return decoderReader{z, func() {}}, true, nil

	case string(magic) == zstdMagic || isSkippableFrame:
		// A frame may state only the size of its content, and no window. The memory limit covers that case.
		z, err := zstd.NewReader(buffered, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxWindow),
			zstd.WithDecoderMaxMemory(maxWindow))
		if err != nil {
			return nil, true, err
		}
		return decoderReader{z, z.Close}, true, nil
	}
	return io.NopCloser(buffered), false, nil
}

// A decoderReader exposes only the Read method of a decoder. It hides WriteTo, which cannot be mixed with
// Read.
type decoderReader struct {
	io.Reader
	// release frees the resources of the decoder.
	release func()
}

func (r decoderReader) Close() error {
	r.release()
	return nil
}
