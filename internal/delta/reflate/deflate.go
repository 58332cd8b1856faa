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

const (
	firstLength  = 256
	altLength258 = 512 // the length 258, written as 227 + 31 although it has its own symbol
	numValues    = 513

	endOfBlock  = 256
	litSymbols  = 288
	distSymbols = 32
	noDistance  = 30 // the distance symbol of a literal, which takes no bits
)

func matchToken(length, dist int) token { return token(dist<<16 | (firstLength + length - 3)) }
func (t token) dist() int               { return int(t >> 16) }
func (t token) value() int              { return int(t & 1023) }
func (t token) length() int             { return int(valueInfo[t.value()].length) }

// A symbolSpan is the range of values or distances that one symbol stands for. It begins at base, and extra is
// the number of extra bits that select a value in it.
type symbolSpan struct{ base, extra uint16 }

var (
	valueSpan  [litSymbols]symbolSpan
	distSpan   [distSymbols]symbolSpan
	valueInfo  [1024]struct{ symbol, length uint16 }
	distSymbol [1 << 16]uint8
	fixedCodes codeLengths
)

func init() {
	for s, v := 0, 0; s < 285; s++ {
		if s == endOfBlock {
			continue
		}
		valueSpan[s] = symbolSpan{uint16(v), uint16(max(s-261, 0) / 4)}
		for range 1 << valueSpan[s].extra {
			valueInfo[v].symbol = uint16(s)
			valueInfo[v].length = 1
			if v >= firstLength {
				valueInfo[v].length = uint16(v - firstLength + 3)
			}
			v++
		}
	}
	valueSpan[285].base = altLength258 - 1
	valueInfo[altLength258] = valueInfo[altLength258-1]
	valueInfo[altLength258-1].symbol = 285

	// The first 4 distances have no extra bits. After them, the number of extra bits grows every 2 symbols.
	distSymbol[0] = noDistance
	for s, d := 0, 1; s < noDistance; s++ {
		distSpan[s] = symbolSpan{uint16(d), uint16(max(s-2, 0) / 2)}
		for range 1 << distSpan[s].extra {
			distSymbol[d] = uint8(s)
			d++
		}
	}
	s := 0
	for _, r := range [][2]int{{144, 8}, {256, 9}, {280, 7}, {litSymbols, 8}, {len(fixedCodes), 5}} {
		for ; s < r[0]; s++ {
			fixedCodes[s] = uint8(r[1])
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
func assignCodes(lengths []uint8, codes []uint16) bool {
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
	return next[16] <= 1<<16
}

// load32 and load64 return the little-endian word at b[i:].
func load32(b []byte, i int) uint32 { return binary.LittleEndian.Uint32(b[i : i+4 : i+4]) }
func load64(b []byte, i int) uint64 { return binary.LittleEndian.Uint64(b[i : i+8 : i+8]) }

// A bitWriter writes bits, starting with the lowest bit of each byte.
type bitWriter struct {
	buf     []byte
	acc     uint64
	accBits uint
}

// maxOutput is the maximum number of bytes of the blob for one segment: 48 bits for each token, the text of
// stored blocks, the headers of blocks, and gzip headers and trailers.
const maxOutput = 6*maxTokens + (maxPlain - 3*maxTokens) + maxItems*maxOverrun + maxRaw

// put writes v as n bits. v must fit into them.
func (w *bitWriter) put(v int, n uint) {
	for w.acc, w.accBits = w.acc|uint64(v)<<w.accBits, w.accBits+n; w.accBits >= 8; w.acc, w.accBits = w.acc>>8, w.accBits-8 {
		w.buf = append(w.buf, byte(w.acc))
	}
}

// align fills the rest of the current byte with the low bits of pad.
func (w *bitWriter) align(pad int) {
	n := -w.accBits & 7
	w.put(pad&(1<<n-1), n)
}

// copyBits writes the first n bits of b.
func (w *bitWriter) copyBits(b []byte, n int) {
	for i := 0; n > 0; i, n = i+1, n-8 {
		w.put(int(b[i])&(1<<min(n, 8)-1), uint(min(n, 8)))
	}
}

// writeTokens writes tokens with the codes of the given lengths, and then the end of the block if last is set.
// It reports whether the lengths form valid codes.
func (w *bitWriter) writeTokens(tokens []token, lengths *codeLengths, last bool) bool {
	var codes [len(lengths)]uint16
	if !assignCodes(lengths[:litSymbols], codes[:]) || !assignCodes(lengths[litSymbols:], codes[litSymbols:]) {
		return false
	}

	// Precompute the bits for each value and each distance symbol. A literal has a distance of zero bits, so
	// the loop below writes literals and matches in the same way, without a branch that is hard to predict.
	//
	// An entry of valueCodes has the number of bits in its low byte. Above that, it has the code and then the
	// extra bits.
	var valueCodes [1024]uint32 // the code and its extra bits, above their number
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
		if threeLiterals { // they take at most 45 bits
			a := valueCodes[uint8(t)]
			b := valueCodes[uint8(tokens[k+1])]
			c := valueCodes[uint8(tokens[k+2])]
			joined := uint64(c>>8)<<(b&63) | uint64(b>>8)
			joined = joined<<(a&63) | uint64(a>>8)
			acc |= joined << (accBits & 63)
			accBits += uint((a + b + c) & 255)
			k += 3
		} else {
			v, d := valueCodes[t.value()], &distCodes[distSymbol[t.dist()]%distSymbols]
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
	if last {
		w.put(int(codes[endOfBlock]), uint(lengths[endOfBlock]))
	}
	return true
}
