package reflate

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"io"
)

var errTruncated = decline("it is truncated")

// A segmentLimits says where segments end: between blocks once they have enough bytes or tokens, or else within a block.
type segmentLimits struct{ enoughPlain, enoughTokens, maxPlain, maxTokens int }

var fullLimits = segmentLimits{maxPlain * 3 / 4, maxTokens * 3 / 4, maxPlain, maxTokens}

// An inflater parses a gzip blob, or the streams of a file, into segments.
type inflater struct {
	bitReader
	recipeKind byte
	streams    []int64 // the offsets of the streams that follow, and then the end of the file
	guide      *guide
	limits     segmentLimits
	step       func(*segment) error // parses the next item; it is nil after the last one
	history    []byte
	rawSize    int    // bytes of item.raw in this segment
	memberSize int64  // bytes of plain text in this member
	memberCRC  uint32 // their CRC-32
	openBlock  item   // the current Huffman block
	lit, dist  huffmanDecoder
}

func newInflater(blob io.Reader, limits segmentLimits) *inflater {
	f := &inflater{bitReader: bitReader{src: blob, buf: make([]byte, 32<<10)}, recipeKind: gzipRecipe, limits: limits}
	f.step = f.parseGzipHeader
	return f
}

// next fills a segment, or returns io.EOF. After errTruncated the segment has the items before the cut.
func (f *inflater) next(s *segment) error {
	if f.step == nil {
		return io.EOF
	}
	s.begin(f.recipeKind, f.history, 0)
	s.bitPhase = f.pos & 7
	s.floor = int(max(0, int64(s.start)-f.memberSize))
	f.rawSize = 0
	for f.step != nil && len(s.plain()) < f.limits.enoughPlain && len(s.tokens) < f.limits.enoughTokens &&
		len(s.items) < maxItems && f.rawSize < maxRaw-maxGzipHeader {
		f.fill()
		from := len(s.text)
		err := f.step(s)
		if f.isPastEnd() && f.err != io.EOF {
			return readError("blob", f.err)
		} else if f.isPastEnd() {
			return errTruncated
		} else if err != nil {
			return err
		}
		f.memberCRC = crc32.Update(f.memberCRC, crc32.IEEETable, s.text[from:])
		f.memberSize += int64(len(s.text) - from)
	}
	f.history = append(f.history[:0], s.tail()...)
	if f.guide != nil {
		return f.guide.skipSegment(s)
	}
	return nil
}

// invalidBitsError returns the error for bits that make no sense. Near the end of the input they may be the arbitrary ones.
func (f *inflater) invalidBitsError(why string) error {
	if f.err != nil && f.pos+48 > 8*f.end {
		f.pos = 8*f.end + 1
	}
	return decline(why)
}

func (f *inflater) addItem(s *segment, it item) {
	s.items = append(s.items, it)
	f.rawSize += len(it.raw)
}

func (f *inflater) parseGzipHeader(s *segment) error {
	const hasSum, hasExtra, hasName, hasComment = 2, 4, 8, 16
	header := f.appendBytes(nil, 10)
	if len(header) == 0 || !bytes.HasPrefix([]byte{0x1f, 0x8b, 8}, header[:min(len(header), 3)]) {
		if f.err == nil || f.err == io.EOF {
			f.pos = 0 // it is wrong, however short it is
		}
		return decline("it has bytes that are not a gzip member")
	} else if f.isPastEnd() {
		return nil
	}
	if header[3]&hasExtra != 0 {
		header = f.appendBytes(header, 2)
		header = f.appendBytes(header, int(binary.LittleEndian.Uint16(header[len(header)-2:])))
	}
	for _, flag := range []byte{hasName, hasComment} {
		for more := header[3]&flag != 0; more && !f.isPastEnd() && len(header) <= maxGzipHeader; more = header[len(header)-1] != 0 {
			header = f.appendBytes(header, 1)
		}
	}
	if header[3]&hasSum != 0 {
		header = f.appendBytes(header, 2)
	}
	if len(header) > maxGzipHeader {
		return decline("a gzip header is longer than 128 KiB")
	}
	f.addItem(s, item{kind: framing, raw: header})
	f.step = f.parseBlockHeader
	return nil
}

func (f *inflater) parseGzipTrailer(s *segment) error {
	it := item{kind: framing, pad: f.take(-f.pos & 7)}
	it.raw = f.appendBytes(nil, 8)
	if f.isPastEnd() {
		return nil
	} else if load32(it.raw, 0) != f.memberCRC || load32(it.raw, 4) != uint32(f.memberSize) {
		return decline("a gzip member has a wrong checksum or size")
	}
	f.addItem(s, it)
	f.step = f.parseGzipHeader
	f.memberCRC = 0
	f.memberSize = 0
	f.fill()
	if f.pos == 8*f.end && f.err == io.EOF {
		f.step = nil
	}
	return nil
}

// parseUncompressed copies a part of the file up to its next stream.
func (f *inflater) parseUncompressed(s *segment) error {
	pad := f.take(-f.pos & 7)
	left := f.streams[0] - f.bitOffset()/8
	if left < 0 {
		return decline("its streams overlap")
	}
	n := int(min(left, 64<<10))
	s.text = f.appendBytes(reserve(s.text, n+slack, maxText), n)
	f.memberSize = int64(-n) // a new window begins after it
	if last := len(s.items) - 1; last >= 0 && s.items[last].kind == framing {
		s.items[last].size += n
	} else {
		f.addItem(s, item{kind: framing, pad: pad, size: n})
	}
	if int64(n) == left {
		f.streams, f.step = f.streams[1:], f.parseBlockHeader
		if len(f.streams) == 0 {
			f.step = nil
		}
	}
	return nil
}

func (f *inflater) endBlock(final bool) {
	switch {
	case !final:
		f.step = f.parseBlockHeader
	case f.recipeKind == streamsRecipe:
		f.step = f.parseUncompressed
	default:
		f.step = f.parseGzipTrailer
	}
}

func (f *inflater) parseBlockHeader(s *segment) error {
	it := item{final: f.take(1) == 1, kind: f.take(2), hasHeader: true}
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
		f.addItem(s, it)
		f.endBlock(it.final)
		return nil
	case dynamic:
		headerStart := f.bitReader
		if !f.readDynamicHeader(&lengths) {
			return f.invalidBitsError("a block has an invalid header")
		}
		for it.raw = make([]byte, 0, (f.pos-headerStart.pos+7)/8); headerStart.pos < f.pos; {
			it.raw = append(it.raw, byte(headerStart.take(min(8, f.pos-headerStart.pos))))
		}
	case framing:
		return decline("a block has an invalid type")
	}
	hasDecoders := it.kind == fixed && f.openBlock.kind == fixed
	if !hasDecoders && (!f.lit.init(lengths[:litSymbols]) || !f.dist.init(lengths[litSymbols:])) {
		return decline("a block has too many codes")
	}
	f.openBlock, f.step = it, f.parseHuffmanBlock
	return nil
}

// parseHuffmanBlock parses the open block until it ends, or the segment is full.
func (f *inflater) parseHuffmanBlock(s *segment) (err error) {
	it := f.openBlock
	from := len(s.text)
	firstToken := len(s.tokens)
	floor := int(max(0, int64(from)-f.memberSize))
	for !it.hasEnd && err == nil && !f.isPastEnd() {
		room := min(s.start+f.limits.maxPlain-len(s.text), 16<<10)
		count := min(f.limits.maxTokens-len(s.tokens), 4<<10)
		if room < maxMatch || count == 0 {
			break
		}
		f.fill()
		s.text = reserve(s.text, room+slack, maxText)
		s.tokens = reserve(s.tokens, count, maxTokens)
		it.hasEnd, err = f.decodeTokens(s, floor, len(s.text)+room-maxMatch, count)
	}
	it.size = len(s.text) - from
	it.tokenCount = len(s.tokens) - firstToken
	f.openBlock.hasHeader = false
	f.addItem(s, it)
	if it.hasEnd {
		f.endBlock(it.final)
	}
	return err
}

// decodeTokens decodes up to count tokens that start at or before the position stop. It reports whether the block has ended.
func (f *inflater) decodeTokens(s *segment, floor, stop, count int) (last bool, err error) {
	text := s.text[:cap(s.text)]
	at := len(s.text)
	tokens := s.tokens[:len(s.tokens)+count]
	n := len(s.tokens)
	in := f.buf
	pos := f.pos
	lastSafePos := 8 * f.end
	if f.err == nil {
		lastSafePos -= 64
	}
	valid := true
	for ; n < len(tokens) && at <= stop && pos <= lastSafePos; n++ {
		word := load64(in, pos>>3) >> (pos & 7)
		entry := f.lit.table[word%(1<<tableBits)]
		if entry == 0 {
			entry = f.lit.lookupLong(word)
			if entry == 0 {
				valid = false
				break
			}
		}
		pos += int(entry & 15)
		symbol := entry >> 4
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
		word >>= entry & 15
		lengthSpan := valueSpan[symbol]
		value := int(lengthSpan.base) + int(word&(1<<(lengthSpan.extra&15)-1))
		length := value - firstLength + 3
		if length == maxMatch && symbol == 284 {
			value = altLength258
		}
		word >>= lengthSpan.extra & 15
		entry = f.dist.table[word%(1<<tableBits)]
		if entry == 0 {
			entry = f.dist.lookupLong(word)
		}
		distRange := distSpan[entry>>4%distSymbols]
		dist := int(distRange.base) + int(word>>(entry&15)&(1<<(distRange.extra&15)-1))
		pos += int(lengthSpan.extra + entry&15 + distRange.extra)
		if entry == 0 || dist == 0 || at-dist < floor {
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
		return false, f.invalidBitsError("a block has an invalid code or distance")
	}
	return last, nil
}
