package reflate

import (
	"io"
	"math/bits"
)

// maxOverrun is the number of bytes that a parser may read before it checks for the end of its input. It is
// enough for the header of a dynamic block, which has at most 290 bytes.
const maxOverrun = 400

// A bitReader reads the bits of a deflate stream, starting with the lowest bit of each byte.
//
// For speed, peek and take neither refill the buffer nor check for the end. The user calls fill, reads up to
// maxOverrun bytes, and must then check isPastEnd, because the bits after the end of the input are arbitrary.
type bitReader struct {
	src io.Reader
	err error // the first error of src, which is io.EOF at its end

	buf       []byte // has room for maxOverrun+8 more bytes after end
	end       int    // the number of bytes of input in buf
	pos       int    // the position of the next bit in buf
	discarded int64  // the number of bytes of input before buf
}

// fill makes sure that at least maxOverrun unread bytes are in the buffer, unless the input ends sooner.
func (r *bitReader) fill() {
	from := r.pos >> 3
	if r.end-from >= maxOverrun || r.err != nil {
		return
	}

	// Move the unread bytes to the front of the buffer.
	r.end = copy(r.buf, r.buf[from:r.end])
	r.pos = r.pos & 7
	r.discarded += int64(from)

	for r.end < maxOverrun && r.err == nil {
		var n int
		n, r.err = r.src.Read(r.buf[r.end : len(r.buf)-maxOverrun-8])
		r.end += n
	}
}

// isPastEnd reports whether more bits have been consumed than the input has.
func (r *bitReader) isPastEnd() bool { return r.pos > 8*r.end }

// bitOffset returns the number of bits that have been consumed since the start of the input.
func (r *bitReader) bitOffset() int64 { return 8*r.discarded + int64(r.pos) }

// peek returns at least the next 57 bits, without consuming them.
func (r *bitReader) peek() uint64 { return load64(r.buf, r.pos>>3) >> (r.pos & 7) }

// take consumes n bits, and returns them as a number.
func (r *bitReader) take(n int) int {
	v := r.peek() & (1<<n - 1)
	r.pos += n
	return int(v)
}

// appendBytes consumes n bytes, and appends them to the slice. The reader must be at the start of a byte. If
// the input ends sooner, it appends fewer bytes, and isPastEnd then reports true.
func (r *bitReader) appendBytes(to []byte, n int) []byte {
	for n > 0 && !r.isPastEnd() {
		r.fill()
		from := r.pos >> 3
		part := r.buf[from:min(from+n, r.end)]
		to = append(to, part...)
		n -= len(part)

		// If no byte was left, advance anyway, so that the position is past the end.
		r.pos += 8 * max(len(part), 1)
	}
	return to
}

// The header of a dynamic block lists the length of the Huffman code for each symbol of the block. That list is itself
// compressed, with a small Huffman code of 19 header symbols. The header symbols 0 to 15 stand for one code length, and
// the other three for a run of equal lengths (RFC 1951, section 3.2.7).
const (
	repeatPrevious  = 16 // the previous length, 3 to 6 times
	repeatZeroShort = 17 // the length 0, 3 to 10 times
	repeatZeroLong  = 18 // the length 0, 11 to 138 times
)

// A header begins with three counts, each stored as its difference from one of these minimums.
const (
	minLitCount    = 257 // of the lengths for literals and match lengths
	minDistCount   = 1   // of the lengths for distances
	minHeaderCount = 4   // of the lengths for header symbols
)

// headerSymbolOrder is the order in which a header lists the code lengths of the header symbols.
var headerSymbolOrder = [19]uint8{16, 17, 18, 0, 8, 7, 9, 6, 10, 5, 11, 4, 12, 3, 13, 2, 14, 1, 15}

// repeatSpans has the shortest run and the number of extra bits for repeatPrevious, repeatZeroShort and
// repeatZeroLong.
var repeatSpans = [3]symbolSpan{{3, 2}, {3, 3}, {11, 7}}

// readDynamicHeader reads the header of a dynamic block, from after the block type, and stores the code
// lengths in lengths. It reports whether the header is valid.
func (r *bitReader) readDynamicHeader(lengths *codeLengths) (valid bool) {
	litCount := r.take(5) + minLitCount
	distCount := r.take(5) + minDistCount
	headerCount := r.take(4) + minHeaderCount

	// Read the code for the header symbols.
	var headerLengths [len(headerSymbolOrder)]uint8
	for _, s := range headerSymbolOrder[:headerCount] {
		headerLengths[s] = uint8(r.take(3))
	}
	var headerDecoder huffmanDecoder
	if !headerDecoder.init(headerLengths[:]) {
		return false
	}

	// Read the code lengths. Those for distances follow the others directly, and a run may cross that border.
	var all codeLengths
	for i := 0; i < litCount+distCount; {
		// An entry is symbol<<4 | the length of its code, or 0 for bits that are no code.
		entry := headerDecoder.lookup(r.peek())
		r.pos += int(entry & 15)
		symbol := int(entry >> 4)
		if entry == 0 {
			return false
		}
		// The first length has no previous length to repeat.
		if symbol == repeatPrevious && i == 0 {
			return false
		}

		length := uint8(symbol)
		run := 1
		if symbol >= repeatPrevious {
			span := repeatSpans[symbol-repeatPrevious]
			length = 0
			run = int(span.base) + r.take(int(span.extra))
		}
		if symbol == repeatPrevious {
			length = all[i-1]
		}
		if i+run > litCount+distCount {
			return false
		}

		for range run {
			all[i] = length
			i++
		}
	}

	clear(lengths[:])
	copy(lengths[:], all[:litCount])
	copy(lengths[litSymbols:], all[litCount:litCount+distCount])
	return lengths[endOfBlock] > 0 && !r.isPastEnd()
}

// tableBits is the length of the longest code that a huffmanDecoder finds with one lookup.
const tableBits = 10

// A huffmanDecoder decodes a Huffman code. The code may be incomplete, so that some bit patterns stand for no
// symbol.
//
// Its tables hold entries of the form symbol<<4 | length, where length is the number of bits in the symbol's
// code. The entry 0 means that there is no such code.
type huffmanDecoder struct {
	// table is indexed by the next tableBits bits of the input. It has 0 where the code is longer than that.
	table [1 << tableBits]uint16

	// long has the entries of the longer codes, in the order of their codes. The codes of one length are consecutive
	// numbers. For each length, longRanges has the first of them, their count, and the index of the first one in long.
	long       [litSymbols]uint16
	longRanges [maxCodeLength + 1]struct{ code, count, index uint16 }
}

// init builds the tables from the code length of each symbol. It reports whether the lengths form a valid
// code.
func (d *huffmanDecoder) init(lengths []uint8) (valid bool) {
	var codes [litSymbols]uint16
	if !assignCodes(lengths, codes[:]) {
		return false
	}

	*d = huffmanDecoder{}
	for s, n := range lengths {
		if n > tableBits {
			d.longRanges[n].count++
			if d.longRanges[n].count == 1 {
				d.longRanges[n].code = bits.Reverse16(codes[s]) >> (16 - n)
			}
			continue
		}

		// A short code fills all entries whose index begins with its bits.
		for i := int(codes[s]); n > 0 && i < len(d.table); i += 1 << n {
			d.table[i] = uint16(s<<4) | uint16(n)
		}
	}

	// Place the long codes, now that their counts are known.
	for n := tableBits + 1; n < maxCodeLength; n++ {
		d.longRanges[n+1].index = d.longRanges[n].index + d.longRanges[n].count
	}
	for s, n := range lengths {
		if n > tableBits {
			r := d.longRanges[n]
			code := bits.Reverse16(codes[s]) >> (16 - n)
			d.long[r.index+code-r.code] = uint16(s<<4) | uint16(n)
		}
	}
	return true
}

// lookup returns the entry for the code in the low bits of b, or 0 if these bits are no code.
func (d *huffmanDecoder) lookup(b uint64) uint16 {
	if e := d.table[b%(1<<tableBits)]; e != 0 {
		return e
	}
	return d.lookupLong(b)
}

// lookupLong is like lookup, for the codes that are longer than tableBits. It tries one length after another.
//
//go:noinline
func (d *huffmanDecoder) lookupLong(b uint64) uint16 {
	code := bits.Reverse16(uint16(b))
	for n := tableBits + 1; n <= maxCodeLength; n++ {
		if r := &d.longRanges[n]; code>>(16-n)-r.code < r.count {
			return d.long[r.index+code>>(16-n)-r.code]
		}
	}
	return 0
}
