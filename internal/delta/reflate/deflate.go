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

// These lookup tables are filled by init. Some are larger than necessary, so that their indexes need no bounds checks.
var (
	valueSpan  [litSymbols]symbolSpan                // by the symbol for a literal or a length
	distSpan   [distSymbols]symbolSpan               // by the symbol for a distance
	valueInfo  [1024]struct{ symbol, length uint16 } // by the value of a token
	distSymbol [1 << 16]uint8                        // by the distance of a token
	fixedCodes codeLengths                           // the code lengths of a fixed block
)

func init() {
	// Literals and the first 8 lengths (the symbols 257 to 264) have no extra bits. After them, the number of
	// extra bits grows by one every 4 symbols.
	v := 0
	for s := range lastLengthSymbol {
		if s == endOfBlock {
			continue
		}
		valueSpan[s] = symbolSpan{uint16(v), uint16(max(s-261, 0) / 4)}
		for range 1 << valueSpan[s].extra {
			valueInfo[v].symbol = uint16(s)
			valueInfo[v].length = 1
			if v >= firstLength {
				valueInfo[v].length = uint16(v - firstLength + minMatch)
			}
			v++
		}
	}

	// The loop has given the length 258 to the symbol before the last. Keep that form as altLength258, and give the
	// usual value its own symbol.
	valueSpan[lastLengthSymbol].base = altLength258 - 1
	valueInfo[altLength258] = valueInfo[altLength258-1]
	valueInfo[altLength258-1].symbol = lastLengthSymbol

	// The first 4 distances have no extra bits. After them, the number of extra bits grows every 2 symbols.
	distSymbol[0] = noDistance
	d := 1
	for s := range noDistance {
		distSpan[s] = symbolSpan{uint16(d), uint16(max(s-2, 0) / 2)}
		for range 1 << distSpan[s].extra {
			distSymbol[d] = uint8(s)
			d++
		}
	}

	// The fixed codes are defined by ranges of symbols (RFC 1951, section 3.2.6).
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

	// Precompute the bits for each value and each distance symbol. A literal has a distance of zero bits, so
	// the loop below writes literals and matches in the same way, without a branch that is hard to predict.
	//
	// An entry of valueCodes has the number of bits in its low byte. Above that, it has the code and then the
	// extra bits.
	var valueCodes [1024]uint32
	for v := range numValues {
		s := valueInfo[v].symbol
		extra := uint32(min(v, altLength258-1)) - uint32(valueSpan[s].base)
		valueCodes[v] = (uint32(codes[s])|extra<<lengths[s])<<8 | (uint32(lengths[s]) + uint32(valueSpan[s].extra))
	}

	// In distCodes, size is the length of the code, and total includes the extra bits.
	var distCodes [distSymbols]struct{ code, base, size, total uint16 }
	for s, span := range distSpan[:noDistance] {
		d := &distCodes[s]
		d.code = codes[litSymbols+s]
		d.base = span.base
		d.size = uint16(lengths[litSymbols+s])
		d.total = d.size + span.extra
	}

	// The loop works on local copies of the writer's fields. Its masks on shift counts do not change their
	// values. They let the compiler omit the checks for shifts that are too large.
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
			a := valueCodes[uint8(t)]
			b := valueCodes[uint8(tokens[k+1])]
			c := valueCodes[uint8(tokens[k+2])]
			joined := uint64(c>>8)<<(b&63) | uint64(b>>8)
			joined = joined<<(a&63) | uint64(a>>8)
			acc |= joined << (accBits & 63)
			accBits += uint((a + b + c) & 255)
			k += 3
		} else {
			v := valueCodes[t.value()]
			d := &distCodes[distSymbol[t.dist()]%distSymbols]
			acc |= uint64(v>>8) << (accBits & 63)
			accBits += uint(v & 255)
			acc |= (uint64(d.code) | uint64(uint16(t.dist())-d.base)<<(d.size&63)) << (accBits & 63)
			accBits += uint(d.total)
			k++
		}

		// Store all 8 bytes, but advance only past the complete ones.
		binary.LittleEndian.PutUint64(buf[outPos:outPos+8:outPos+8], acc)
		outPos += int(accBits >> 3)
		acc = acc >> (accBits & 56)
		accBits = accBits & 7
	}

	w.buf = buf[:outPos]
	w.acc = acc
	w.accBits = accBits
	if endsBlock {
		w.put(int(codes[endOfBlock]), uint(lengths[endOfBlock]))
	}
	return true
}
