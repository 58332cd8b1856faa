package reflate

import (
	"encoding/binary"
	"math/bits"
)

// This file has the parts of the deflate format (RFC 1951) that reading and writing share.
//
// A deflate stream is a series of blocks. A stored block contains its text as it is. A fixed or dynamic block contains
// tokens: a literal is one byte of the text, and a match repeats 3 to 258 bytes from up to 32 KiB earlier.
//
// Tokens are written as symbols with Huffman codes, from two alphabets. The first has the 256 literals, the end of the
// block, and symbols for the lengths of matches. The second has symbols for their distances. A symbol for a length or a
// distance stands for a range of them, and extra bits after it select one. A fixed block uses predefined codes, and a
// dynamic block describes its codes in a header.

// A token is a literal or a match. Its upper 16 bits hold the distance, which is 0 for a literal. Its lower 16
// bits hold its value: the byte of a literal, or firstLength + length - minMatch for a match, or altLength258.
type token uint32

// The values of tokens.
const (
	// firstLength is the value of the shortest match. All lower values are literals.
	firstLength = 256
	// length258 is the value of the longest match.
	length258 = 511
	// altLength258 is the value of a match of 258 bytes that is written in an unusual way: as the symbol for 227 with 31
	// in its extra bits, although that length has a symbol of its own.
	altLength258 = 512
	numValues    = 513
)

// The symbols and codes of deflate.
const (
	litSymbols       = 288 // the size of the alphabet for literals and lengths
	endOfBlock       = 256
	lastLengthSymbol = 285 // stands for the length 258

	distSymbols = 32 // the size of the alphabet for distances
	noDistance  = 30 // a symbol that deflate does not use. Here it is the distance of a literal, and takes no bits.

	maxCodeLength = 15     // in bits
	maxStoredSize = 0xffff // the most bytes in a stored block
	minMatch      = 3      // the length of the shortest match
)

func matchToken(length, dist int) token { return token(dist<<16 | (firstLength + length - minMatch)) }

// dist returns the distance of a match, or 0 for a literal.
func (t token) dist() int { return int(t >> 16) }

func (t token) value() int { return int(t & 1023) }

// length returns the number of bytes of text that the token stands for.
func (t token) length() int { return int(valueInfo[t.value()].length) }

// A symbolSpan is the range of values or distances that one symbol stands for. It begins at base, and extra is
// the number of extra bits that select a value in it.
type symbolSpan struct{ base, extra uint16 }

// extraBits returns s.extra. The mask does not change it, but lets the compiler omit the check for a large shift.
func (s symbolSpan) extraBits() int { return int(s.extra & 15) }

// pick returns the value or distance that the extra bits at the low end of input select.
func (s symbolSpan) pick(input uint64) int { return int(s.base) + int(input&(1<<s.extraBits()-1)) }

// These lookup tables are filled by init. Some are larger than necessary, so that their indexes need no bounds checks.
var (
	valueSpan  [litSymbols]symbolSpan                // by the symbol for a literal or a length
	distSpan   [distSymbols]symbolSpan               // by the symbol for a distance
	valueInfo  [1024]struct{ symbol, length uint16 } // by the value of a token
	distSymbol [1 << 16]uint8                        // by the distance of a token
	fixedCodes codeLengths                           // the code lengths of a fixed block
)

func init() {
	initValueTables()
	initDistanceTables()
	initFixedCodes()
}

// initValueTables fills valueSpan and valueInfo. It hands out the values v to the symbols s, in order.
func initValueTables() {
	v := 0
	for s := range lastLengthSymbol {
		if s == endOfBlock {
			continue
		}

		// The symbols below 265 have no extra bits. From there on, every 4 symbols have one more.
		extra := 0
		if s >= 265 {
			extra = 1 + (s-265)/4
		}
		valueSpan[s] = symbolSpan{uint16(v), uint16(extra)}
		for range 1 << extra {
			valueInfo[v].symbol = uint16(s)
			valueInfo[v].length = 1
			if v >= firstLength {
				valueInfo[v].length = uint16(v - firstLength + minMatch)
			}
			v++
		}
	}

	// The loop has given length258 to the symbol before the last. Keep that form as altLength258, and give
	// length258 its own symbol.
	valueInfo[altLength258] = valueInfo[length258]
	valueInfo[length258].symbol = lastLengthSymbol
	valueSpan[lastLengthSymbol].base = length258
}

// initDistanceTables fills distSpan and distSymbol. It hands out the distances d to the symbols s, in order.
func initDistanceTables() {
	distSymbol[0] = noDistance
	d := 1
	for s := range noDistance {
		// The symbols below 4 have no extra bits. From there on, every 2 symbols have one more.
		extra := 0
		if s >= 4 {
			extra = 1 + (s-4)/2
		}
		distSpan[s] = symbolSpan{uint16(d), uint16(extra)}
		for range 1 << extra {
			distSymbol[d] = uint8(s)
			d++
		}
	}
}

// initFixedCodes fills fixedCodes, which are defined by ranges of symbols (RFC 1951, section 3.2.6).
func initFixedCodes() {
	fixedRanges := []struct{ end, length int }{{144, 8}, {256, 9}, {280, 7}, {litSymbols, 8}, {len(fixedCodes), 5}}
	s := 0
	for _, r := range fixedRanges {
		for ; s < r.end; s++ {
			fixedCodes[s] = uint8(r.length)
		}
	}
}

// codeLengths has the length of the Huffman code for each symbol of a block: first for literals and lengths,
// then for distances. An unused symbol has the length 0.
type codeLengths [litSymbols + distSymbols]uint8

// A histogram counts a block's symbols, in the order of codeLengths.
type histogram [litSymbols + distSymbols]uint32

// count sets the histogram to the symbols of a block with these tokens, including the end of the block.
func (h *histogram) count(tokens []token) {
	*h = histogram{endOfBlock: 1}
	for _, t := range tokens {
		h[valueInfo[t.value()].symbol]++
		h[litSymbols+int(distSymbol[t.dist()]%distSymbols)]++
	}
	// The loop has counted literals under noDistance, to avoid a branch.
	h[litSymbols+noDistance] = 0
}

// assignCodes computes the Huffman code of each symbol from the code lengths. In deflate, the codes of one
// length are consecutive numbers in the order of their symbols, and follow those of the shorter lengths. The
// codes are stored with their bits reversed, which is the order of writing. It reports whether there are
// enough codes for these lengths.
func assignCodes(lengths []uint8, codes []uint16) (valid bool) {
	// For each length, count is the number of its codes, and next is its next free code.
	var count, next [17]int
	for _, n := range lengths {
		count[n]++
	}
	for n := 1; n < 16; n++ {
		next[n+1] = (next[n] + count[n]) << 1
	}

	for s, n := range lengths {
		codes[s] = bits.Reverse16(uint16(next[n])) >> (16 - n)
		next[n]++
	}
	return next[16] <= 1<<16 // otherwise the codes of some length have outgrown that length
}

// load32 and load64 return the little-endian word at b[i:].
func load32(b []byte, i int) uint32 { return binary.LittleEndian.Uint32(b[i : i+4 : i+4]) }
func load64(b []byte, i int) uint64 { return binary.LittleEndian.Uint64(b[i : i+8 : i+8]) }

// A bitWriter writes bits, starting with the lowest bit of each byte.
type bitWriter struct {
	buf     []byte // the complete bytes
	acc     uint64 // the bits after them, which do not fill a byte yet
	accBits uint   // the number of those bits, which is below 8 between calls
}

// maxOutput is the maximum number of bytes of the blob for one segment: 48 bits for each token, the text of
// stored blocks, the headers of blocks, and gzip headers and trailers.
const maxOutput = 6*maxTokens + (maxPlain - 3*maxTokens) + maxItems*maxOverrun + maxRaw

// put writes v as n bits. v must fit into them.
func (w *bitWriter) put(v int, n uint) {
	w.acc |= uint64(v) << w.accBits
	w.accBits += n
	for w.accBits >= 8 {
		w.buf = append(w.buf, byte(w.acc))
		w.acc >>= 8
		w.accBits -= 8
	}
}

// align fills the rest of the current byte with the low bits of pad.
func (w *bitWriter) align(pad int) {
	n := -w.accBits & 7
	w.put(pad&(1<<n-1), n)
}

// copyBits writes the first n bits of b.
func (w *bitWriter) copyBits(b []byte, n int) {
	for i := 0; n > 0; i++ {
		count := min(n, 8)
		w.put(int(b[i])&(1<<count-1), uint(count))
		n -= 8
	}
}

// writeTokens writes tokens with the codes of the given lengths, and then the end of the block if endsBlock is
// set. It reports whether the lengths form valid codes.
func (w *bitWriter) writeTokens(tokens []token, lengths *codeLengths, endsBlock bool) (valid bool) {
	var codes [len(lengths)]uint16
	if !assignCodes(lengths[:litSymbols], codes[:]) || !assignCodes(lengths[litSymbols:], codes[litSymbols:]) {
		return false
	}

	var table tokenCodes
	table.fill(lengths, codes[:])
	w.putTokens(tokens, &table)
	if endsBlock {
		w.put(int(codes[endOfBlock]), uint(lengths[endOfBlock]))
	}
	return true
}

// tokenCodes has the precomputed bits for the tokens of one block. A literal has a distance of zero bits, so
// literals and matches are written in the same way, without a branch that is hard to predict.
type tokenCodes struct {
	values [1024]valueCode       // by the value of a token
	dists  [distSymbols]distCode // by the symbol for a distance
}

// A valueCode packs the bits for a value with their number. They are the code of its symbol and the extra bits.
type valueCode uint32

func newValueCode(bits, size uint32) valueCode { return valueCode(bits<<8 | size) }

func (c valueCode) bits() uint64 { return uint64(c >> 8) }
func (c valueCode) size() uint   { return uint(c & 63) }

// A distCode describes how to write the distances of one symbol.
type distCode struct {
	code, codeSize uint16
	base           uint16 // the distance for which the extra bits are 0
	size           uint16 // the number of bits in the code and the extra bits together
}

// bits returns the code, followed by the extra bits for dist.
func (c *distCode) bits(dist int) uint64 {
	extra := uint64(uint16(dist) - c.base)
	return uint64(c.code) | extra<<(c.codeSize&63)
}

// fill computes the table from the length and the Huffman code of each symbol.
func (t *tokenCodes) fill(lengths *codeLengths, codes []uint16) {
	for v := range numValues {
		s := valueInfo[v].symbol
		span := valueSpan[s]
		extra := uint32(min(v, length258)) - uint32(span.base) // altLength258 stands for the same length
		t.values[v] = newValueCode(uint32(codes[s])|extra<<lengths[s], uint32(lengths[s])+uint32(span.extra))
	}

	for s, span := range distSpan[:noDistance] {
		codeSize := uint16(lengths[litSymbols+s])
		t.dists[s] = distCode{code: codes[litSymbols+s], codeSize: codeSize, base: span.base, size: codeSize + span.extra}
	}
}

// putTokens is the inner loop of Join, so it works on local copies of the writer's fields. The masks on its shift
// counts do not change their values. They let the compiler omit the checks for shifts that are too large.
func (w *bitWriter) putTokens(tokens []token, table *tokenCodes) {
	buf := reserve(w.buf, 6*len(tokens)+8, maxOutput)
	outPos := len(w.buf)
	acc := w.acc
	accBits := w.accBits
	buf = buf[:cap(buf)]

	for k := 0; k < len(tokens); {
		t := tokens[k]
		threeLiterals := k+2 < len(tokens) && (t|tokens[k+1]|tokens[k+2]).dist() == 0
		if threeLiterals {
			// Three literals take at most 45 bits, so they fit into acc together.
			a := table.values[uint8(t)]
			b := table.values[uint8(tokens[k+1])]
			c := table.values[uint8(tokens[k+2])]
			joined := c.bits()<<b.size() | b.bits()
			joined = joined<<a.size() | a.bits()
			acc |= joined << (accBits & 63)
			accBits += a.size() + b.size() + c.size()
			k += 3
		} else {
			v := table.values[t.value()]
			d := &table.dists[distSymbol[t.dist()]%distSymbols]
			acc |= v.bits() << (accBits & 63)
			accBits += v.size()
			acc |= d.bits(t.dist()) << (accBits & 63)
			accBits += uint(d.size)
			k++
		}

		// Store all 8 bytes, but advance only past the complete ones.
		binary.LittleEndian.PutUint64(buf[outPos:outPos+8:outPos+8], acc)
		completeBytes := accBits / 8
		outPos += int(completeBytes)
		acc >>= (8 * completeBytes) & 63
		accBits %= 8
	}

	w.buf = buf[:outPos]
	w.acc = acc
	w.accBits = accBits
}
