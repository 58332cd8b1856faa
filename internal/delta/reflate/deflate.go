package reflate

import (
	"encoding/binary"
	"math/bits"
)

// A token has a distance in its upper half, and a value in its lower half. The value is a literal byte, or
// firstLength + length - 3, or odd258. A literal has the distance 0.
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

// A symbolSpan is the range of values or distances that a symbol and its extra bits stand for.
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

// codeLengths has the lengths of a block's codes: first for literals and lengths, then for distances.
type codeLengths [litSymbols + distSymbols]uint8

// A histogram counts a block's symbols, in the order of codeLengths.
type histogram [litSymbols + distSymbols]uint32

func (h *histogram) count(tokens []token) {
	*h = histogram{endOfBlock: 1}
	for _, t := range tokens {
		h[valueInfo[t.value()].symbol]++
		h[litSymbols+int(distSymbol[t.dist()]%distSymbols)]++
	}
	h[litSymbols+noDistance] = 0
}

// assignCodes assigns the codes, with their bits in the order of writing. It reports whether all codes fit.
func assignCodes(lengths []uint8, codes []uint16) bool {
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

func load32(b []byte, i int) uint32 { return binary.LittleEndian.Uint32(b[i : i+4 : i+4]) }
func load64(b []byte, i int) uint64 { return binary.LittleEndian.Uint64(b[i : i+8 : i+8]) }

// A bitWriter collects whole bytes in buf, and keeps the last n < 8 bits in acc.
type bitWriter struct {
	buf     []byte
	acc     uint64
	accBits uint
}

// maxOutput is the most that a segment can write: 48 bits for each token, stored text, headers and framing.
const maxOutput = 6*maxTokens + (maxPlain - 3*maxTokens) + maxItems*maxOverrun + maxRaw

func (w *bitWriter) put(v int, n uint) {
	for w.acc, w.accBits = w.acc|uint64(v)<<w.accBits, w.accBits+n; w.accBits >= 8; w.acc, w.accBits = w.acc>>8, w.accBits-8 {
		w.buf = append(w.buf, byte(w.acc))
	}
}

// align fills the current byte with the bits of pad.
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

// writeTokens writes tokens, and the end of their block if last is set. It reports whether the codes are valid.
func (w *bitWriter) writeTokens(tokens []token, lengths *codeLengths, last bool) bool {
	var codes [len(lengths)]uint16
	if !assignCodes(lengths[:litSymbols], codes[:]) || !assignCodes(lengths[litSymbols:], codes[litSymbols:]) {
		return false
	}
	// The tables treat literals like matches, so that a mix of both needs no branch for each token.
	var valueCodes [1024]uint32 // the code and its extra bits, above their number
	for v := range numValues {
		s := valueInfo[v].symbol
		extra := uint32(min(v, altLength258-1)) - uint32(valueSpan[s].base)
		valueCodes[v] = (uint32(codes[s])|extra<<lengths[s])<<8 | (uint32(lengths[s]) + uint32(valueSpan[s].extra))
	}
	var distCodes [distSymbols]struct{ code, base, size, total uint16 }
	for s, span := range distSpan[:noDistance] {
		d := &distCodes[s]
		d.code = codes[litSymbols+s]
		d.base = span.base
		d.size = uint16(lengths[litSymbols+s])
		d.total = d.size + span.extra
	}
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
