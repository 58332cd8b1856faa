package reflate

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"io"
)

// errTruncated means that the input ends in the middle of a gzip member or a stream.
var errTruncated = decline("it is truncated")

// segmentLimits determines where the inflater ends a segment, which is a part of the blob that is encoded
// independently of the others.
type segmentLimits struct {
	// A segment ends at the next border between blocks, once it has this many bytes of plain text or tokens.
	enoughPlain, enoughTokens int
	// A segment ends even within a block, before it would exceed one of these.
	maxPlain, maxTokens int
}

// fullLimits gives the largest segments that the format allows.
var fullLimits = segmentLimits{
	enoughPlain:  maxPlain * 3 / 4,
	enoughTokens: maxTokens * 3 / 4,
	maxPlain:     maxPlain,
	maxTokens:    maxTokens,
}

// An inflater decompresses a gzip blob, or the deflate streams in a file, into segments. Unlike an ordinary
// decompressor, it also keeps all choices of the encoder: the blocks, their headers and their tokens. It
// stores them as items. An item is a deflate block or a part of one, or else framing: a gzip header, a gzip
// trailer, or the bytes between two streams.
//
// It is a state machine. Each of its parse methods handles one item of the input, and sets step to the method
// for the next item. A gzip member takes these steps, of which the middle two repeat for each block:
//
//	parseGzipHeader, parseBlockHeader, parseHuffmanBlock, parseGzipTrailer
//
// In a file with streams, parseUncompressed takes the place of the first and the last step. If the input ends
// within an item, a parse method may return any result, since next checks for that first.
type inflater struct {
	bitReader
	recipeKind byte
	limits     segmentLimits
	streams    []int64 // for streamsRecipe: the offsets of the remaining streams, and then the size of the file
	guide      *guide  // for guidedRecipe

	step    func(*segment) error // parses the next item, or is nil after the last one
	history []byte               // the end of the text before the next segment, to which matches may refer
	rawSize int                  // the total size of item.raw in the current segment

	// These are the size and the CRC-32 of the plain text so far, in the current gzip member or stream.
	memberSize int64
	memberCRC  uint32

	// These are the current fixed or dynamic block, and the decoders for its two alphabets.
	openBlock item
	lit, dist huffmanDecoder
}

// newInflater returns an inflater for a gzip blob.
func newInflater(blob io.Reader, limits segmentLimits) *inflater {
	f := &inflater{bitReader: bitReader{src: blob, buf: make([]byte, 32<<10)}, recipeKind: gzipRecipe, limits: limits}
	f.step = f.parseGzipHeader
	return f
}

// next fills s with the next segment, or returns io.EOF after the last one. If it returns errTruncated, s has
// the items before the cut.
func (f *inflater) next(s *segment) error {
	if f.step == nil {
		return io.EOF
	}

	s.begin(f.recipeKind, f.history, 0 /* size: not known yet */)
	s.bitPhase = f.pos & 7
	// A match may not refer to text before the start of the current gzip member or stream.
	s.floor = int(max(0, int64(s.start)-f.memberSize))
	f.rawSize = 0

	for f.step != nil && f.hasRoom(s) {
		f.fill()
		from := len(s.text)
		err := f.step(s)
		// Check for the end of the input before err, which may be only an effect of the missing bytes.
		if f.isPastEnd() && f.err != io.EOF {
			return readError("blob", f.err)
		}
		if f.isPastEnd() {
			return errTruncated
		}
		if err != nil {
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

// hasRoom reports whether another item may be added to the segment.
func (f *inflater) hasRoom(s *segment) bool {
	if len(s.plain()) >= f.limits.enoughPlain || len(s.tokens) >= f.limits.enoughTokens {
		return false
	}
	return len(s.items) < maxItems && f.rawSize < maxRaw-maxGzipHeader
}

// invalidBitsError returns the error for bits that are not valid deflate.
//
// Near the end of the input, the parser may have looked at the arbitrary bits after the end. In that case it
// moves the position past the end, so that next reports a truncated input instead.
func (f *inflater) invalidBitsError(why string) error {
	const maxTokenBits = 48
	if f.err != nil && f.pos+maxTokenBits > 8*f.end {
		f.pos = 8*f.end + 1
	}
	return decline(why)
}

func (f *inflater) addItem(s *segment, it item) {
	s.items = append(s.items, it)
	f.rawSize += len(it.raw)
}

// parseGzipHeader parses the header of a gzip member (RFC 1952). The item keeps its bytes as they are.
func (f *inflater) parseGzipHeader(s *segment) error {
	const hasSum, hasExtra, hasName, hasComment = 2, 4, 8, 16 // the flags in header[3]
	const fixedSize = 10

	header := f.appendBytes(nil, fixedSize)
	if len(header) == 0 || !bytes.HasPrefix([]byte{0x1f, 0x8b, 8}, header[:min(len(header), 3)]) {
		if f.err == nil || f.err == io.EOF {
			// More input could not make these bytes valid, so keep next from reporting them as truncated.
			f.pos = 0
		}
		return decline("it has bytes that are not a gzip member")
	}
	// The input is cut off, which next reports.
	if f.isPastEnd() {
		return nil
	}

	// Read the optional fields. The extra field begins with its size, and the name and the comment end with a
	// zero byte.
	if header[3]&hasExtra != 0 {
		header = f.appendBytes(header, 2)
		extraSize := int(binary.LittleEndian.Uint16(header[len(header)-2:]))
		header = f.appendBytes(header, extraSize)
	}
	for _, flag := range []byte{hasName, hasComment} {
		if header[3]&flag == 0 {
			continue
		}
		for !f.isPastEnd() && len(header) <= maxGzipHeader {
			header = f.appendBytes(header, 1)
			if header[len(header)-1] == 0 {
				break
			}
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

// parseGzipTrailer parses the end of a gzip member, and checks its checksum and size.
func (f *inflater) parseGzipTrailer(s *segment) error {
	pad := f.take(-f.pos & 7) // the bits up to the next byte
	it := item{kind: framing, pad: pad}
	it.raw = f.appendBytes(nil, 8) // the checksum and the size, with 4 bytes each
	// The input is cut off, which next reports.
	if f.isPastEnd() {
		return nil
	}
	if load32(it.raw, 0) != f.memberCRC || load32(it.raw, 4) != uint32(f.memberSize) {
		return decline("a gzip member has a wrong checksum or size")
	}
	f.addItem(s, it)

	// Another member follows, unless the input ends here.
	f.step = f.parseGzipHeader
	f.memberCRC = 0
	f.memberSize = 0
	f.fill()
	if f.pos == 8*f.end && f.err == io.EOF {
		f.step = nil
	}
	return nil
}

// parseUncompressed copies bytes that lie between the streams of a file to the plain text. It copies up to the
// next stream, but at most 64 KiB at a time.
func (f *inflater) parseUncompressed(s *segment) error {
	pad := f.take(-f.pos & 7) // the bits up to the next byte
	untilStream := f.streams[0] - f.bitOffset()/8
	if untilStream < 0 {
		return decline("its streams overlap")
	}

	n := int(min(untilStream, 64<<10))
	s.text = f.appendBytes(reserve(s.text, n+slack, maxText), n)

	// The matches of the next stream may not refer to these bytes, so memberSize must be 0 when that stream
	// begins. Set it to -n, because inflater.next adds n after this step.
	f.memberSize = int64(-n)

	// Consecutive parts share one item.
	if last := len(s.items) - 1; last >= 0 && s.items[last].kind == framing {
		s.items[last].size += n
	} else {
		f.addItem(s, item{kind: framing, pad: pad, size: n})
	}

	if int64(n) == untilStream {
		f.streams = f.streams[1:]
		f.step = f.parseBlockHeader
		if len(f.streams) == 0 { // the last entry was no stream, but the size of the file
			f.step = nil
		}
	}
	return nil
}

// endBlock chooses the step after a block. final is set if that block is the last one of its stream.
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

// parseBlockHeader parses the start of a deflate block. It handles a stored block completely. For a fixed or
// dynamic block, it prepares the decoders for parseHuffmanBlock.
func (f *inflater) parseBlockHeader(s *segment) error {
	it := item{hasHeader: true}
	it.final = f.take(1) == 1
	it.kind = f.take(2)

	lengths := fixedCodes
	switch it.kind {
	case stored:
		it.pad = f.take(-f.pos & 7) // the bits up to the next byte
		n := f.take(16)
		complement := f.take(16)
		if n != complement^0xffff {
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

		// Read the header a second time, with a copy of the reader, to keep its bits.
		it.raw = make([]byte, 0, (f.pos-headerStart.pos+7)/8)
		for headerStart.pos < f.pos {
			count := min(8, f.pos-headerStart.pos)
			it.raw = append(it.raw, byte(headerStart.take(count)))
		}

	case framing:
		// Deflate does not use this block type.
		return decline("a block has an invalid type")
	}

	// All fixed blocks have the same codes, so the decoders of a previous fixed block are still valid.
	hasDecoders := it.kind == fixed && f.openBlock.kind == fixed
	if !hasDecoders {
		isValid := f.lit.init(lengths[:litSymbols]) && f.dist.init(lengths[litSymbols:])
		if !isValid {
			return decline("a block has too many codes")
		}
	}

	f.openBlock = it
	f.step = f.parseHuffmanBlock
	return nil
}

// parseHuffmanBlock parses the tokens of the open block, until the block ends or the segment is full. In the
// second case, the next segment continues with the rest of the block, as an item without a header.
func (f *inflater) parseHuffmanBlock(s *segment) (err error) {
	it := f.openBlock
	from := len(s.text)
	firstToken := len(s.tokens)
	floor := int(max(0, int64(from)-f.memberSize))

	// Decode in portions, so that the buffers grow only as far as needed.
	for !it.hasEnd && err == nil && !f.isPastEnd() {
		textRoom := min(s.start+f.limits.maxPlain-len(s.text), 16<<10)
		tokenRoom := min(f.limits.maxTokens-len(s.tokens), 4<<10)
		if textRoom < maxMatch || tokenRoom == 0 {
			break
		}

		f.fill()
		s.text = reserve(s.text, textRoom+slack, maxText)
		s.tokens = reserve(s.tokens, tokenRoom, maxTokens)
		it.hasEnd, err = f.decodeTokens(s, floor, len(s.text)+textRoom-maxMatch, tokenRoom)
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

// decodeTokens decodes up to count tokens, and appends them and their text to the segment. It reports whether
// the block has ended. It also returns early when the text has passed the position stop, or the buffered input
// runs low. A match may not refer to text before the position floor.
//
// The caller must have reserved the memory in the segment. This is the inner loop of Split, so it works on
// local variables, and has the fast path of huffmanDecoder.lookup written out.
func (f *inflater) decodeTokens(s *segment, floor, stop, count int) (blockEnded bool, err error) {
	text := s.text[:cap(s.text)]
	at := len(s.text)
	tokens := s.tokens[:len(s.tokens)+count]
	n := len(s.tokens)
	in := f.buf
	pos := f.pos

	// A token is decoded from one word of 64 bits. While more input may come, that whole word must be in the
	// buffer.
	lastSafePos := 8 * f.end
	if f.err == nil {
		lastSafePos -= 64
	}

	valid := true
	for ; n < len(tokens) && at <= stop && pos <= lastSafePos; n++ {
		// Decode a symbol for a literal or a length. An entry of a decoder is symbol<<4 | the length of its
		// code.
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
		if symbol == endOfBlock || symbol > lastLengthSymbol {
			blockEnded = symbol == endOfBlock
			valid = symbol == endOfBlock
			break
		}

		// The token is a match. Add the extra bits to its length.
		word >>= entry & 15
		lengthSpan := valueSpan[symbol]
		value := int(lengthSpan.base) + int(word&(1<<(lengthSpan.extra&15)-1))
		length := value - firstLength + minMatch
		if length == maxMatch && symbol == lastLengthSymbol-1 {
			value = altLength258
		}

		// Decode the symbol and the extra bits of its distance. A symbol that deflate does not use gives the
		// distance 0.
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

		// Copy the text of the match. Whole words may write up to 7 bytes too many, for which the text has
		// spare capacity. For a short distance, source and destination overlap, and each round copies all that
		// has been written so far.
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
	return blockEnded, nil
}
