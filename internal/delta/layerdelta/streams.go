package layerdelta

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"github.com/klauspost/compress/flate"
)

// This file finds the deflate streams inside a tar, such as the entries of a jar, and unpacks them. The sender of a
// delta calls findStreams, and names the streams of the base with writeList. The receiver passes that list to
// unpackListed, which unpacks the same streams in its own copy of the base.

const (
	// maxStreams is the maximum number of streams in one level of nesting.
	maxStreams = 1 << 18
	// minStreamSize is the compressed size below which a stream is ignored.
	minStreamSize = 32
	// maxStreamHeader is the number of bytes in which the search looks for the end of a gzip header.
	maxStreamHeader = 1 << 10
	// trialCost is the minimum number of bytes that an attempt to read a stream counts towards the limit on
	// unpacked text. It limits the work for bytes that only look like a header.
	trialCost = 256
)

// A span is a range of bytes in a file.
type span struct{ offset, size int64 }

// skip returns the span without its first n bytes. Its size is negative if it has fewer.
func (s span) skip(n int64) span { return span{s.offset + n, s.size - n} }

// A stream is a raw deflate stream in a file, such as the content of a zip entry or of a .gz file. Its span
// covers the compressed bytes without any header. Its uncompressed content is called its text.
type stream struct {
	span
	textSize int64
	crc      uint32 // the CRC-32 of the text
	declared bool   // the values are taken from a zip file without a check, and may be wrong
}

// findStreams returns the streams within the given spans of a file, in order. It recognizes the headers of zip
// entries, gzip and zlib. It stops after about budget bytes of text.
//
// It reports no errors, since a stream that it misses only makes a delta larger.
func findStreams(ctx context.Context, file io.ReaderAt, spans []span, budget int64) []stream {
	f := streamFinder{file: file, inflater: newInflater(file), buf: make([]byte, bufferSize), budget: budget}
	for _, rest := range spans {
		for rest.size > 0 && ctx.Err() == nil {
			searched, stop := f.searchStart(ctx, rest)
			if stop {
				return f.found
			}
			rest = rest.skip(searched)
		}
	}
	return f.found
}

// streamFinder is the state of one call of findStreams.
type streamFinder struct {
	file     io.ReaderAt
	inflater *inflater
	buf      []byte
	budget   int64 // how many more bytes of text it may find or unpack
	found    []stream
}

// searchStart reads one buffer from the start of a span, and adds the streams that begin in it to f.found. It
// returns the number of bytes that are done. That is more than the buffer has if the last stream ends beyond it.
//
// stop is true if the file can't be read, or a limit is reached.
func (f *streamFinder) searchStart(ctx context.Context, within span) (searched int64, stop bool) {
	n, _ := f.file.ReadAt(f.buf[:min(int64(len(f.buf)), within.size)], within.offset)
	if n == 0 {
		return 0, true
	}

	// If the buffer is full, leave its last bytes for the next call, since a header in them may be incomplete.
	searchEnd := int64(n)
	if n == len(f.buf) {
		searchEnd -= maxStreamHeader
	}

	pos := int64(0)
	for pos < searchEnd {
		skipped, headerLen := nextStreamHeader(f.buf[pos:n], int(searchEnd-pos))
		pos += int64(skipped)
		if headerLen == 0 {
			break
		}

		s, valid := f.streamAfterHeader(ctx, f.buf[pos:n], headerLen, within.skip(pos+headerLen))
		f.budget -= max(s.size, s.textSize, trialCost)
		if f.budget < 0 || len(f.found) == maxStreams {
			return 0, true
		}
		if !valid {
			pos++ // a real header may begin inside the false one
			continue
		}

		if s.size >= minStreamSize {
			f.found = append(f.found, s)
		}
		pos += headerLen + s.size
	}
	return pos, false
}

// streamAfterHeader returns the stream whose header is at the start of b. rest is the part of the file after that
// header. It uses the sizes that a zip file declares. If there are none, or they exceed the budget, it unpacks
// the stream to measure it.
func (f *streamFinder) streamAfterHeader(ctx context.Context, b []byte, headerLen int64, rest span) (s stream, valid bool) {
	if declared, ok := declaredStream(b, headerLen, rest); ok && declared.textSize <= f.budget {
		return declared, true
	}
	return f.inflater.measure(ctx, rest, f.budget)
}

// nextStreamHeader returns the position and the length of the first stream header that begins in b[:end]. If there
// is none, it returns end and 0.
func nextStreamHeader(b []byte, end int) (at int, headerLen int64) {
	for at, c := range b[:end] {
		// These are the first bytes of a zip entry, of gzip and of zlib.
		if c == 'P' || c == 0x1f || c == 0x78 {
			if headerLen := streamHeaderLen(b[at:]); headerLen > 0 {
				return at, headerLen
			}
		}
	}
	return end, 0
}

// streamHeaderLen returns the length of the zlib, zip or gzip header at the start of b. It returns 0 if b
// begins with no such header, or the header announces something other than a deflate stream.
func streamHeaderLen(b []byte) int64 {
	switch {
	case len(b) < minStreamSize:
		return 0

	// zlib (RFC 1950), as in debug sections: no preset dictionary, and both bytes together are a multiple of 31.
	case b[0] == 0x78 && b[1]&0x20 == 0 && binary.BigEndian.Uint16(b)%31 == 0:
		return 2

	// A zip entry with the method deflate. The fixed part of its header is followed by a name and an extra field.
	case string(b[:4]) == zipHeader && binary.LittleEndian.Uint16(b[zipMethodOffset:]) == zipMethodDeflate:
		nameLen := binary.LittleEndian.Uint16(b[zipNameLenOffset:])
		extraLen := binary.LittleEndian.Uint16(b[zipExtraLenOffset:])
		return zipFixedHeaderLen + int64(nameLen) + int64(extraLen)

	// gzip (RFC 1952), without any of the reserved flags.
	case string(b[:3]) == "\x1f\x8b\x08" && b[3] < 32:
		return gzipHeaderLen(b[:min(len(b), maxStreamHeader)])
	}
	return 0
}

// gzipHeaderLen returns the length of the gzip header at the start of b. Its flags announce optional fields after
// the fixed part.
func gzipHeaderLen(b []byte) int64 {
	const hasSum, hasExtra, hasName, hasComment = 2, 4, 8, 16
	flags := b[3]

	n := 10 // the size of the fixed part
	if flags&hasExtra != 0 {
		n += 2 + int(binary.LittleEndian.Uint16(b[n:]))
	}
	for _, flag := range []byte{hasName, hasComment} {
		if flags&flag != 0 {
			n += bytes.IndexByte(b[min(n, len(b)):], 0) + 1 // the field ends with a zero byte
		}
	}
	if flags&hasSum != 0 {
		n += 2
	}
	return int64(n)
}

// An inflater unpacks the streams of a file, one after another, with the same decoder and buffers.
type inflater struct {
	file io.ReaderAt
	in   *bufio.Reader
	// decoder reads from in, and consumes no byte after the end of its stream.
	decoder io.ReadCloser
	buf     []byte
}

func newInflater(file io.ReaderAt) *inflater {
	in := bufio.NewReaderSize(nil, 8<<10)
	return &inflater{file: file, in: in, decoder: flate.NewReader(in), buf: make([]byte, 32<<10)}
}

// measure unpacks the stream at the start of a span, and returns its sizes and checksum. valid is false if the
// stream is invalid, or has more than limit bytes of text.
func (f *inflater) measure(ctx context.Context, within span, limit int64) (s stream, valid bool) {
	sum := crc32.NewIEEE()
	s, err := f.inflate(ctx, within, &limitedWriter{sum, limit})
	s.crc = sum.Sum32()
	return s, err == nil
}

// inflate unpacks the stream at the start of a span, writes its text to w, and returns its sizes. After an
// error, the sizes show how much it has read and unpacked.
func (f *inflater) inflate(ctx context.Context, within span, w io.Writer) (s stream, err error) {
	section := io.NewSectionReader(f.file, within.offset, max(within.size, 0))
	f.in.Reset(section)
	s.textSize, err = f.decode(ctx, w)

	// The stream ends where the decoder has stopped, which is before the bytes that are still buffered.
	read, _ := section.Seek(0, io.SeekCurrent)
	s.span = span{within.offset, read - int64(f.in.Buffered())}
	return s, err
}

// decode unpacks the stream at the start of f.in, and writes its text to w.
func (f *inflater) decode(ctx context.Context, w io.Writer) (textSize int64, err error) {
	if err := f.decoder.(flate.Resetter).Reset(f.in, nil); err != nil {
		return 0, err
	}

	for {
		n, readErr := f.decoder.Read(f.buf)
		textSize += int64(n)
		_, writeErr := w.Write(f.buf[:n])
		switch {
		case writeErr != nil || ctx.Err() != nil:
			return textSize, errors.Join(writeErr, context.Cause(ctx))
		case readErr == io.EOF:
			return textSize, nil
		case readErr != nil:
			return textSize, readErr
		}
	}
}

// writeList writes the positions of the streams. Each is a uvarint with the distance from the end of the
// previous stream.
func writeList(w io.Writer, streams []stream) error {
	var list []byte
	end := int64(0)
	for _, s := range streams {
		list = binary.AppendUvarint(list, uint64(s.offset-end))
		end = s.offset + s.size
	}
	_, err := w.Write(list)
	return err
}

// unpackListed writes a copy of a file in which each stream of the list is replaced by its text. The list has
// the format of writeList, and is untrusted.
func unpackListed(ctx context.Context, file File, list io.Reader, w io.Writer) error {
	in := newInflater(file)
	entries := bufio.NewReader(list)
	offset := int64(0)

	for n := 0; ; n++ {
		gap, err := binary.ReadUvarint(entries)
		if err == io.EOF {
			return copyAll(ctx, w, io.NewSectionReader(file, offset, file.Size()-offset))
		}
		if err != nil || gap > uint64(file.Size()-offset) || n == maxStreams {
			return fmt.Errorf("%w: its list of streams does not fit the base", ErrDamaged)
		}

		// Copy the bytes before the stream. The wrapper hides a ReadFrom method of w, so that in.buf is used.
		before := io.NewSectionReader(file, offset, int64(gap))
		if _, err := io.CopyBuffer(struct{ io.Writer }{w}, before, in.buf); err != nil {
			return err
		}
		offset += int64(gap)

		s, err := in.inflate(ctx, span{offset, file.Size() - offset}, w)
		if err != nil {
			return fmt.Errorf("unpacking the stream at byte %d of the base: %w", offset, err)
		}
		offset += s.size
	}
}
