package reflate

import (
	"io"
	"math/bits"
)

// overrun is the number of bytes that a parser may read before it checks for the end of its input. A dynamic header
// has at most 290.
const overrun = 400

// A bitReader reads a deflate stream. After the end it yields arbitrary bits, so its user must check short.
type bitReader struct {
	src  io.Reader
	err  error  // of src
	buf  []byte // has room for overrun bytes and a word after end
	end  int    // bytes of input in buf
	pos  int    // in bits
	gone int64  // bytes of input before buf
}

// fill buffers at least overrun bytes, if the input has them.
func (r *bitReader) fill() {
	from := r.pos >> 3
	if r.end-from >= overrun || r.err != nil {
		return
	}
	r.end = copy(r.buf, r.buf[from:r.end])
	r.pos = r.pos & 7
	r.gone += int64(from)
	for n := 0; r.end < overrun && r.err == nil; r.end += n {
		n, r.err = r.src.Read(r.buf[r.end : len(r.buf)-overrun-8])
	}
}

func (r *bitReader) short() bool   { return r.pos > 8*r.end }
func (r *bitReader) offset() int64 { return 8*r.gone + int64(r.pos) }
func (r *bitReader) peek() uint64  { return load64(r.buf, r.pos>>3) >> (r.pos & 7) }

func (r *bitReader) take(n int) int {
	v := r.peek() & (1<<n - 1)
	r.pos += n
	return int(v)
}

// appendBytes appends n bytes from a byte boundary, or fewer if the input is short.
func (r *bitReader) appendBytes(to []byte, n int) []byte {
	for n > 0 && !r.short() {
		r.fill()
		from := r.pos >> 3
		part := r.buf[from:min(from+n, r.end)]
		to = append(to, part...)
		n -= len(part)
		r.pos += 8 * max(len(part), 1)
	}
	return to
}

// lengthOrder is the order in which a dynamic header lists the code for its code lengths.
var lengthOrder = [19]uint8{16, 17, 18, 0, 8, 7, 9, 6, 10, 5, 11, 4, 12, 3, 13, 2, 14, 1, 15}

// repeats has the shortest run and the extra bits of the symbols 16, 17 and 18 of a dynamic header.
var repeats = [3]span{{3, 2}, {3, 3}, {11, 7}}

// header reads a dynamic header after the block type, and reports whether it is valid.
func (r *bitReader) header(lengths *codeLengths) bool {
	lits, dists, listed := r.take(5)+257, r.take(5)+1, r.take(4)+4
	var own [len(lengthOrder)]uint8
	for _, s := range lengthOrder[:listed] {
		own[s] = uint8(r.take(3))
	}
	var d decoder
	if !d.init(own[:]) {
		return false
	}
	var all codeLengths
	for i := 0; i < lits+dists; {
		e := d.lookup(r.peek())
		r.pos += int(e & 15)
		s := int(e >> 4)
		run := 1
		if e == 0 || s == 16 && i == 0 {
			return false
		}
		length := uint8(s)
		if s >= 16 {
			length = 0
			run = int(repeats[s-16].base) + r.take(int(repeats[s-16].extra))
		}
		if s == 16 {
			length = all[i-1]
		}
		if i+run > lits+dists {
			return false
		}
		for ; run > 0; i, run = i+1, run-1 {
			all[i] = length
		}
	}
	clear(lengths[:])
	copy(lengths[:], all[:lits])
	copy(lengths[litSymbols:], all[lits:lits+dists])
	return lengths[endOfBlock] > 0 && !r.short()
}

const tableBits = 10

// A decoder decodes a Huffman code, which may be incomplete. An entry is symbol<<4 | length, or 0 for an unused code.
type decoder struct {
	table [1 << tableBits]uint16
	long  [litSymbols]uint16 // the entries of the longer codes, in the order of their codes
	runs  [16]struct{ code, count, index uint16 }
}

func (d *decoder) init(lengths []uint8) bool {
	var codes [litSymbols]uint16
	if !canonical(lengths, codes[:]) {
		return false
	}
	*d = decoder{}
	for s, n := range lengths {
		if n > tableBits {
			d.runs[n].count++
			if d.runs[n].count == 1 {
				d.runs[n].code = bits.Reverse16(codes[s]) >> (16 - n)
			}
			continue
		}
		for i := int(codes[s]); n > 0 && i < len(d.table); i += 1 << n {
			d.table[i] = uint16(s<<4) | uint16(n)
		}
	}
	for n := tableBits + 1; n < 15; n++ {
		d.runs[n+1].index = d.runs[n].index + d.runs[n].count
	}
	for s, n := range lengths {
		if r := d.runs[n]; n > tableBits {
			d.long[r.index+bits.Reverse16(codes[s])>>(16-n)-r.code] = uint16(s<<4) | uint16(n)
		}
	}
	return true
}

func (d *decoder) lookup(b uint64) uint16 {
	if e := d.table[b%(1<<tableBits)]; e != 0 {
		return e
	}
	return d.lookupLong(b)
}

//go:noinline
func (d *decoder) lookupLong(b uint64) uint16 {
	code := bits.Reverse16(uint16(b))
	for n := tableBits + 1; n < 16; n++ {
		if r := &d.runs[n]; code>>(16-n)-r.code < r.count {
			return d.long[r.index+code>>(16-n)-r.code]
		}
	}
	return 0
}
