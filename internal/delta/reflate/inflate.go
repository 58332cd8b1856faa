package reflate

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"io"
)

var errTruncated = decline("it is truncated")

// A size says where segments end: between blocks once they have enough bytes or tokens, or else within a block.
type size struct{ enoughPlain, enoughTokens, plain, tokens int }

var fullSize = size{maxPlain * 3 / 4, maxTokens * 3 / 4, maxPlain, maxTokens}

// An inflater parses a gzip blob, or the streams of a file, into segments.
type inflater struct {
	bitReader
	recipeKind byte
	streams    []int64 // the offsets of the streams that follow, and then the end of the file
	guide      *guide
	size       size
	step       func(*segment) error // parses the next item; it is nil after the last one
	history    []byte
	raw        int    // bytes of item.raw in this segment
	member     int64  // bytes of plain text in this member
	sum        uint32 // their CRC-32
	open       item   // the current Huffman block
	lit, dist  decoder
}

func newInflater(blob io.Reader, size size) *inflater {
	f := &inflater{bitReader: bitReader{src: blob, buf: make([]byte, 32<<10)}, recipeKind: gzipRecipe, size: size}
	f.step = f.gzipHeader
	return f
}

// next fills a segment, or returns io.EOF. After errTruncated the segment has the items before the cut.
func (f *inflater) next(s *segment) error {
	if f.step == nil {
		return io.EOF
	}
	s.begin(f.recipeKind, f.history, 0)
	s.phase = f.pos & 7
	s.floor = int(max(0, int64(s.start)-f.member))
	f.raw = 0
	for f.step != nil && len(s.plain()) < f.size.enoughPlain && len(s.tokens) < f.size.enoughTokens &&
		len(s.items) < maxItems && f.raw < maxRaw-maxFrame {
		f.fill()
		from := len(s.text)
		err := f.step(s)
		if f.short() && f.err != io.EOF {
			return readError("blob", f.err)
		} else if f.short() {
			return errTruncated
		} else if err != nil {
			return err
		}
		f.sum = crc32.Update(f.sum, crc32.IEEETable, s.text[from:])
		f.member += int64(len(s.text) - from)
	}
	f.history = append(f.history[:0], s.tail()...)
	if f.guide != nil {
		return f.guide.skip(s)
	}
	return nil
}

// invalid returns the error for bits that make no sense. Near the end of the input they may be the arbitrary ones.
func (f *inflater) invalid(why string) error {
	if f.err != nil && f.pos+48 > 8*f.end {
		f.pos = 8*f.end + 1
	}
	return decline(why)
}

func (f *inflater) add(s *segment, it item) {
	s.items = append(s.items, it)
	f.raw += len(it.raw)
}

func (f *inflater) gzipHeader(s *segment) error {
	const hasSum, hasExtra, hasName, hasComment = 2, 4, 8, 16
	h := f.appendBytes(nil, 10)
	if len(h) == 0 || !bytes.HasPrefix([]byte{0x1f, 0x8b, 8}, h[:min(len(h), 3)]) {
		if f.err == nil || f.err == io.EOF {
			f.pos = 0 // it is wrong, however short it is
		}
		return decline("it has bytes that are not a gzip member")
	} else if f.short() {
		return nil
	}
	if h[3]&hasExtra != 0 {
		h = f.appendBytes(h, 2)
		h = f.appendBytes(h, int(binary.LittleEndian.Uint16(h[len(h)-2:])))
	}
	for _, flag := range []byte{hasName, hasComment} {
		for more := h[3]&flag != 0; more && !f.short() && len(h) <= maxFrame; more = h[len(h)-1] != 0 {
			h = f.appendBytes(h, 1)
		}
	}
	if h[3]&hasSum != 0 {
		h = f.appendBytes(h, 2)
	}
	if len(h) > maxFrame {
		return decline("a gzip header is longer than 128 KiB")
	}
	f.add(s, item{kind: framing, raw: h})
	f.step = f.block
	return nil
}

func (f *inflater) gzipTrailer(s *segment) error {
	it := item{kind: framing, pad: f.take(-f.pos & 7)}
	it.raw = f.appendBytes(nil, 8)
	if f.short() {
		return nil
	} else if load32(it.raw, 0) != f.sum || load32(it.raw, 4) != uint32(f.member) {
		return decline("a gzip member has a wrong checksum or size")
	}
	f.add(s, it)
	f.step = f.gzipHeader
	f.sum = 0
	f.member = 0
	f.fill()
	if f.pos == 8*f.end && f.err == io.EOF {
		f.step = nil
	}
	return nil
}

// between copies a part of the file up to its next stream.
func (f *inflater) between(s *segment) error {
	pad := f.take(-f.pos & 7)
	left := f.streams[0] - f.offset()/8
	if left < 0 {
		return decline("its streams overlap")
	}
	n := int(min(left, 64<<10))
	s.text = f.appendBytes(reserve(s.text, n+slack, maxText), n)
	f.member = int64(-n) // a new window begins after it
	if last := len(s.items) - 1; last >= 0 && s.items[last].kind == framing {
		s.items[last].size += n
	} else {
		f.add(s, item{kind: framing, pad: pad, size: n})
	}
	if int64(n) == left {
		f.streams, f.step = f.streams[1:], f.block
		if len(f.streams) == 0 {
			f.step = nil
		}
	}
	return nil
}

func (f *inflater) endBlock(final bool) {
	switch {
	case !final:
		f.step = f.block
	case f.recipeKind == streamsRecipe:
		f.step = f.between
	default:
		f.step = f.gzipTrailer
	}
}

func (f *inflater) block(s *segment) error {
	it := item{final: f.take(1) == 1, kind: f.take(2), first: true}
	lengths := fixedCodes
	switch it.kind {
	case stored:
		it.pad = f.take(-f.pos & 7)
		n := f.take(16)
		if n != f.take(16)^0xffff {
			return decline("a stored block has a wrong length")
		}
		from := len(s.text)
		s.text = f.appendBytes(reserve(s.text, n+slack, maxText), n)
		it.size = len(s.text) - from
		f.add(s, it)
		f.endBlock(it.final)
		return nil
	case dynamic:
		again := f.bitReader
		if !f.header(&lengths) {
			return f.invalid("a block has an invalid header")
		}
		for it.raw = make([]byte, 0, (f.pos-again.pos+7)/8); again.pos < f.pos; {
			it.raw = append(it.raw, byte(again.take(min(8, f.pos-again.pos))))
		}
	case framing:
		return decline("a block has an invalid type")
	}
	known := it.kind == fixed && f.open.kind == fixed
	if !known && (!f.lit.init(lengths[:litSymbols]) || !f.dist.init(lengths[litSymbols:])) {
		return decline("a block has too many codes")
	}
	f.open, f.step = it, f.huffman
	return nil
}

// huffman parses the open block until it ends, or the segment is full.
func (f *inflater) huffman(s *segment) (err error) {
	it := f.open
	from := len(s.text)
	tokens := len(s.tokens)
	floor := int(max(0, int64(from)-f.member))
	for !it.last && err == nil && !f.short() {
		room := min(s.start+f.size.plain-len(s.text), 16<<10)
		count := min(f.size.tokens-len(s.tokens), 4<<10)
		if room < maxMatch || count == 0 {
			break
		}
		f.fill()
		s.text = reserve(s.text, room+slack, maxText)
		s.tokens = reserve(s.tokens, count, maxTokens)
		it.last, err = f.symbols(s, floor, len(s.text)+room-maxMatch, count)
	}
	it.size = len(s.text) - from
	it.tokens = len(s.tokens) - tokens
	f.open.first = false
	f.add(s, it)
	if it.last {
		f.endBlock(it.final)
	}
	return err
}

// symbols decodes up to count tokens that start at or before the position stop. It reports whether the block has ended.
func (f *inflater) symbols(s *segment, floor, stop, count int) (last bool, err error) {
	text := s.text[:cap(s.text)]
	at := len(s.text)
	tokens := s.tokens[:len(s.tokens)+count]
	n := len(s.tokens)
	in := f.buf
	pos := f.pos
	safe := 8 * f.end
	if f.err == nil {
		safe -= 64
	}
	valid := true
	for ; n < len(tokens) && at <= stop && pos <= safe; n++ {
		b := load64(in, pos>>3) >> (pos & 7)
		e := f.lit.table[b%(1<<tableBits)]
		if e == 0 {
			e = f.lit.lookupLong(b)
			if e == 0 {
				valid = false
				break
			}
		}
		pos += int(e & 15)
		symbol := e >> 4
		if symbol < endOfBlock {
			text[at] = byte(symbol)
			tokens[n] = token(symbol)
			at++
			continue
		}
		if symbol == endOfBlock || symbol > 285 {
			last = symbol == endOfBlock
			valid = symbol == endOfBlock
			break
		}
		b >>= e & 15
		v := valueSpan[symbol]
		value := int(v.base) + int(b&(1<<(v.extra&15)-1))
		length := value - firstLength + 3
		if length == maxMatch && symbol == 284 {
			value = odd258
		}
		b >>= v.extra & 15
		e = f.dist.table[b%(1<<tableBits)]
		if e == 0 {
			e = f.dist.lookupLong(b)
		}
		d := distSpan[e>>4%distSymbols]
		dist := int(d.base) + int(b>>(e&15)&(1<<(d.extra&15)-1))
		pos += int(v.extra + e&15 + d.extra)
		if e == 0 || dist == 0 || at-dist < floor {
			valid = false
			break
		}
		tokens[n] = token(dist<<16 | value)
		if dist >= 8 {
			for i := at; i < at+length; i += 8 {
				binary.LittleEndian.PutUint64(text[i:i+8:i+8], load64(text, i-dist))
			}
		} else {
			for i := at; i < at+length; {
				i += copy(text[i:at+length], text[at-dist:i])
			}
		}
		at += length
	}
	s.text = text[:at]
	s.tokens = tokens[:n]
	f.pos = pos
	if !valid {
		return false, f.invalid("a block has an invalid code or distance")
	}
	return last, nil
}
