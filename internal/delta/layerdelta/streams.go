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

// A stream is a raw deflate stream in a file, such as the content of a zip entry or of a .gz file. Its span
// covers the compressed bytes without any header. Its uncompressed content is called its text.
type stream struct {
	span
	textSize int64
	crc      uint32 // the CRC-32 of the text
	declared bool   // the values are taken from a zip file without a check, and may be wrong
}

// findStreams returns the streams within the given spans of a file, in order. It recognizes the headers of zip
// entries, gzip and zlib. To find the end of a stream, it unpacks the stream, unless a zip file declares its
// sizes. It stops after about budget bytes of text.
//
// It reports no errors, since a stream that it misses only makes a delta larger.
func findStreams(ctx context.Context, file io.ReaderAt, spans []span, budget int64) (found []stream) {
	in := newInflater(file)
	buf := make([]byte, bufferSize)

	for _, within := range spans {
		end := within.offset + within.size
		for at := within.offset; at < end && ctx.Err() == nil; {
			n, _ := file.ReadAt(buf[:min(int64(len(buf)), end-at)], at)
			if n == 0 {
				return found
			}

			// If the buffer is full, leave its last bytes for the next round, since a header in them may be incomplete.
			searchEnd := n
			if n == len(buf) {
				searchEnd -= maxStreamHeader
			}

			// Each round finds the next header in the buffer, and then the end of its stream. buf begins at the
			// offset "at" of the file.
			bufPos := int64(0)
			for ; bufPos < int64(searchEnd); bufPos++ {
				skipped, headerLen := nextStreamHeader(buf[bufPos:n], searchEnd-int(bufPos))
				bufPos += int64(skipped)
				if headerLen == 0 {
					break
				}

				// Use the sizes that a zip file declares. If there are none, or they exceed the budget, unpack
				// the stream to measure it.
				rest := span{at + bufPos + headerLen, end - at - bufPos - headerLen}
				s, valid := declaredStream(buf[bufPos:n], headerLen, rest)
				if !valid || s.textSize > budget {
					s, valid = in.measure(ctx, rest, budget)
				}

				budget -= max(s.size, s.textSize, trialCost)
				if budget < 0 || len(found) == maxStreams {
					return found
				}
				if !valid {
					continue
				}

				// Continue after the stream, which may end beyond the buffer. The -1 makes up for the loop's
				// increment.
				bufPos += headerLen + s.size - 1
				if s.size >= minStreamSize {
					found = append(found, s)
				}
			}
			at += bufPos
		}
	}
	return found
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

	// gzip (RFC 1952), without any of the reserved flags. The flags announce optional fields after the fixed part.
	case string(b[:3]) == "\x1f\x8b\x08" && b[3] < 32:
		const hasSum, hasExtra, hasName, hasComment = 2, 4, 8, 16
		b := b[:min(len(b), maxStreamHeader)]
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
		return int64(n + int(flags&hasSum)) // the checksum has 2 bytes, which is also the value of its flag
	}
	return 0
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
	err = f.decoder.(flate.Resetter).Reset(f.in, nil)

	for err == nil {
		var n int
		n, err = f.decoder.Read(f.buf)
		s.textSize += int64(n)
		_, writeErr := w.Write(f.buf[:n])
		if writeErr != nil || ctx.Err() != nil {
			err = errors.Join(writeErr, context.Cause(ctx))
		}
	}

	// The stream ends where the decoder has stopped, which is before the bytes that are still buffered.
	read, _ := section.Seek(0, io.SeekCurrent)
	s.span = span{within.offset, read - int64(f.in.Buffered())}
	if err == io.EOF {
		return s, nil
	}
	return s, err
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
