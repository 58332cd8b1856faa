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

// takePadding consumes the bits up to the start of the next byte, and returns them as a number.
func (r *bitReader) takePadding() int { return r.take(-r.pos & 7) }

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

	// The lengths for distances follow the others directly, and a run may cross that border.
	var all codeLengths
	if !r.readCodeLengths(&headerDecoder, all[:litCount+distCount]) {
		return false
	}

	clear(lengths[:])
	copy(lengths[:], all[:litCount])
	copy(lengths[litSymbols:], all[litCount:litCount+distCount])
	return lengths[endOfBlock] > 0 && !r.isPastEnd()
}

// readCodeLengths reads header symbols until they have filled lengths. It reports whether they are valid.
func (r *bitReader) readCodeLengths(headerDecoder *huffmanDecoder, lengths []uint8) (valid bool) {
	for i := 0; i < len(lengths); {
		entry := headerDecoder.lookup(r.peek())
		if entry == noCode {
			return false
		}
		r.pos += entry.length()

		var length uint8
		var count int
		switch symbol := entry.symbol(); symbol {
		case repeatPrevious:
			if i == 0 {
				return false
			}
			length, count = lengths[i-1], r.takeRunCount(symbol)
		case repeatZeroShort, repeatZeroLong:
			length, count = 0, r.takeRunCount(symbol)
		default:
			length, count = uint8(symbol), 1
		}
		if i+count > len(lengths) {
			return false
		}

		for range count {
			lengths[i] = length
			i++
		}
	}
	return true
}

// takeRunCount consumes the extra bits after a header symbol for a run, and returns how many lengths the run has.
func (r *bitReader) takeRunCount(symbol int) int {
	span := repeatSpans[symbol-repeatPrevious]
	return int(span.base) + r.take(int(span.extra))
}

// A codeEntry is the result of decoding one Huffman code: its symbol, and its length in bits.
type codeEntry uint16

// noCode is the entry for bits that are no code.
const noCode codeEntry = 0

func newCodeEntry(symbol int, length uint8) codeEntry {
	return codeEntry(symbol<<4) | codeEntry(length)
}

func (e codeEntry) symbol() int { return int(e >> 4) }
func (e codeEntry) length() int { return int(e & 15) }

// tableBits is the length of the longest code that a huffmanDecoder finds with one lookup.
const tableBits = 10

// A huffmanDecoder decodes a Huffman code. The code may be incomplete, so that some bit patterns stand for no
// symbol.
type huffmanDecoder struct {
	// table is indexed by the next tableBits bits of the input. It has noCode where the code is longer than that.
	table [1 << tableBits]codeEntry

	// long has the entries of the longer codes, sorted by their length and then by their symbol.
	long       [litSymbols]codeEntry
	longRanges [maxCodeLength + 1]codeRange // by the length
}

// A codeRange describes all codes of one length. As numbers they are consecutive, in the order of their symbols.
type codeRange struct {
	firstCode, count uint16
	firstIndex       uint16 // the index of the first code's entry in huffmanDecoder.long
}

// codeAsNumber returns the first length bits of the input as a number. A Huffman code is written with its highest
// bit first, so the bits must be reversed.
func codeAsNumber(input uint16, length uint8) uint16 { return bits.Reverse16(input) >> (16 - length) }

// init builds the tables from the code length of each symbol. It reports whether the lengths form a valid
// code.
func (d *huffmanDecoder) init(lengths []uint8) (valid bool) {
	var codes [litSymbols]uint16
	if !assignCodes(lengths, codes[:]) {
		return false
	}

	*d = huffmanDecoder{}
	d.addShortCodes(lengths, codes[:])
	d.addLongCodes(lengths, codes[:])
	return true
}

// addShortCodes fills d.table. A code takes all entries whose index has that code in its low bits.
func (d *huffmanDecoder) addShortCodes(lengths []uint8, codes []uint16) {
	for symbol, length := range lengths {
		if length == 0 || length > tableBits {
			continue
		}
		for i := int(codes[symbol]); i < len(d.table); i += 1 << length {
			d.table[i] = newCodeEntry(symbol, length)
		}
	}
}

// addLongCodes fills d.long and d.longRanges.
func (d *huffmanDecoder) addLongCodes(lengths []uint8, codes []uint16) {
	index := uint16(0)
	for length := uint8(tableBits + 1); length <= maxCodeLength; length++ {
		r := &d.longRanges[length]
		r.firstIndex = index
		for symbol := range lengths {
			if lengths[symbol] != length {
				continue
			}
			if r.count == 0 {
				r.firstCode = codeAsNumber(codes[symbol], length)
			}
			r.count++
			d.long[index] = newCodeEntry(symbol, length)
			index++
		}
	}
}

// lookup returns the entry for the code in the low bits of b, or noCode.
func (d *huffmanDecoder) lookup(b uint64) codeEntry {
	if e := d.table[b%(1<<tableBits)]; e != noCode {
		return e
	}
	return d.lookupLong(b)
}

// lookupLong is like lookup, for the codes that are longer than tableBits. It tries one length after another.
//
//go:noinline
func (d *huffmanDecoder) lookupLong(b uint64) codeEntry {
	for length := uint8(tableBits + 1); length <= maxCodeLength; length++ {
		r := &d.longRanges[length]
		// For a code below the range, the offset wraps around, and so is too large as well.
		if offset := codeAsNumber(uint16(b), length) - r.firstCode; offset < r.count {
			return d.long[r.firstIndex+offset]
		}
	}
	return noCode
}
