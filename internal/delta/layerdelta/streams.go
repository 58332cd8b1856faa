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

const (
	// maxStreams bounds the streams of one level, and minStreamSize is the size from which one counts.
	maxStreams    = 1 << 18
	minStreamSize = 32
	// maxStreamHeader is how far the search looks for the end of a gzip header.
	maxStreamHeader = 1 << 10
	// trialCost is the least that a false start takes from the budget.
	trialCost = 256
)

// A span is a range of bytes in a file.
type span struct{ offset, size int64 }

// A stream is a raw deflate stream in a file, such as the content of a zip entry or of a .gz file. Its span
// covers the compressed bytes without any header. Its uncompressed content is called its text.
type stream struct {
	span
	textSize int64  // the size of its text
	crc      uint32 // the CRC-32 of that
	declared bool   // a zip file states these values, and they may be wrong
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
		for at, end := within.offset, within.offset+within.size; at < end && ctx.Err() == nil; {
			n, _ := file.ReadAt(buf[:min(int64(len(buf)), end-at)], at)
			searchEnd := n
			if n == 0 {
				return found
			} else if n == len(buf) {
				searchEnd -= maxStreamHeader
			}
			i := int64(0)
			for ; i < int64(searchEnd); i++ {
				skipped, headerLen := nextStream(buf[i:n], searchEnd-int(i))
				i += int64(skipped)
				if headerLen == 0 {
					break
				}

				rest := span{at + i + headerLen, end - at - i - headerLen}
				s, valid := declaredStream(buf[i:n], headerLen, rest)
				if !valid || s.textSize > budget {
					s, valid = in.measure(ctx, rest, budget)
				}

				budget -= max(s.size, s.textSize, trialCost)
				if budget < 0 || len(found) == maxStreams {
					return found
				} else if !valid {
					continue
				}
				i += headerLen + s.size - 1
				if s.size >= minStreamSize {
					found = append(found, s)
				}
			}
			at += i
		}
	}
	return found
}

// nextStream returns the position and the length of the first stream header that begins in b[:end]. If there
// is none, it returns end and 0.
func nextStream(b []byte, end int) (at int, headerLen int64) {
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
	const hasSum, hasExtra, hasName, hasComment = 2, 4, 8, 16
	le := binary.LittleEndian
	switch {
	case len(b) < minStreamSize:
	case b[0] == 0x78 && b[1]&0x20 == 0 && binary.BigEndian.Uint16(b)%31 == 0: // zlib, as in debug sections
		return 2
	case string(b[:4]) == zipHeader && le.Uint16(b[8:]) == 8:
		return 30 + int64(le.Uint16(b[26:])) + int64(le.Uint16(b[28:]))
	case string(b[:3]) == "\x1f\x8b\x08" && b[3] < 32:
		b := b[:min(len(b), maxStreamHeader)]
		n := 10
		if b[3]&hasExtra != 0 {
			n += 2 + int(le.Uint16(b[n:]))
		}
		for _, flag := range []byte{hasName, hasComment} {
			if b[3]&flag != 0 {
				n += bytes.IndexByte(b[min(n, len(b)):], 0) + 1
			}
		}
		return int64(n + int(b[3]&hasSum))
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
		if _, werr := w.Write(f.buf[:n]); werr != nil || ctx.Err() != nil {
			err = errors.Join(werr, context.Cause(ctx))
		}
	}

	// The stream ends where the decoder has stopped, which is before the bytes that are still buffered.
	read, _ := section.Seek(0, io.SeekCurrent)
	s.span = (span{within.offset, read - int64(f.in.Buffered())})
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
		} else if err != nil || gap > uint64(file.Size()-offset) || n == maxStreams {
			return fmt.Errorf("%w: its list of streams does not fit the base", ErrDamaged)
		}
		if _, err := io.CopyBuffer(struct{ io.Writer }{w}, io.NewSectionReader(file, offset, int64(gap)), in.buf); err != nil {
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
