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
// within an item, a parse method may return any result, since runStep checks for that first.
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
		if err := f.runStep(s); err != nil {
			return err
		}
	}

	f.history = append(f.history[:0], s.tail()...)
	if f.guide != nil {
		return f.guide.skipSegment(s)
	}
	return nil
}

// runStep parses one item, and adds its text to the size and the checksum of the current member.
func (f *inflater) runStep(s *segment) error {
	f.fill()
	from := len(s.text)
	err := f.step(s)

	// Check for the end of the input before err, which may be only an effect of the missing bytes.
	if f.isPastEnd() {
		if f.err == io.EOF {
			return errTruncated
		}
		return readError("blob", f.err)
	}
	if err != nil {
		return err
	}

	f.memberCRC = crc32.Update(f.memberCRC, crc32.IEEETable, s.text[from:])
	f.memberSize += int64(len(s.text) - from)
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
// moves the position past the end, so that runStep reports a truncated input instead.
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
	const fixedSize = 10

	header := f.appendBytes(nil, fixedSize)
	if !startsLikeGzip(header) {
		if f.err == nil || f.err == io.EOF {
			// More input could not make these bytes valid, so keep runStep from reporting them as truncated.
			f.pos = 0
		}
		return decline("it has bytes that are not a gzip member")
	}
	if f.isPastEnd() {
		return nil // the input is cut off, which runStep reports
	}

	header = f.appendOptionalFields(header)
	if len(header) > maxGzipHeader {
		return decline("a gzip header is longer than 128 KiB")
	}

	f.addItem(s, item{kind: framing, raw: header})
	f.step = f.parseBlockHeader
	return nil
}

// startsLikeGzip reports whether b is not empty, and agrees with the magic bytes of gzip as far as it goes.
func startsLikeGzip(b []byte) bool {
	magic := []byte{0x1f, 0x8b, 8}
	n := min(len(b), len(magic))
	return n > 0 && bytes.Equal(b[:n], magic[:n])
}

// appendOptionalFields reads the fields that the fixed part of a gzip header announces, and appends them to it.
func (f *inflater) appendOptionalFields(header []byte) []byte {
	const hasSum, hasExtra, hasName, hasComment = 2, 4, 8, 16
	flags := header[3]

	if flags&hasExtra != 0 {
		header = f.appendBytes(header, 2)
		extraSize := int(binary.LittleEndian.Uint16(header[len(header)-2:]))
		header = f.appendBytes(header, extraSize)
	}
	if flags&hasName != 0 {
		header = f.appendString(header)
	}
	if flags&hasComment != 0 {
		header = f.appendString(header)
	}
	if flags&hasSum != 0 {
		header = f.appendBytes(header, 2)
	}
	return header
}

// appendString appends a field that ends with a zero byte to a gzip header. It stops once the header is too long.
func (f *inflater) appendString(header []byte) []byte {
	for !f.isPastEnd() && len(header) <= maxGzipHeader {
		header = f.appendBytes(header, 1)
		if header[len(header)-1] == 0 {
			break
		}
	}
	return header
}

// parseGzipTrailer parses the end of a gzip member, and checks its checksum and size.
func (f *inflater) parseGzipTrailer(s *segment) error {
	it := item{kind: framing, pad: f.takePadding()}
	it.raw = f.appendBytes(nil, 8) // the checksum and the size, with 4 bytes each
	if f.isPastEnd() {
		return nil // the input is cut off, which runStep reports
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
	pad := f.takePadding()
	untilStream := f.streams[0] - f.bitOffset()/8
	if untilStream < 0 {
		return decline("its streams overlap")
	}

	n := int(min(untilStream, 64<<10))
	s.text = f.appendBytes(reserve(s.text, n+slack, maxText), n)

	// The matches of the next stream may not refer to these bytes, so memberSize must be 0 when that stream
	// begins. Set it to -n, because runStep adds n after this step.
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
		return f.finishStoredBlock(s, it)

	case dynamic:
		headerStart := f.bitReader
		if !f.readDynamicHeader(&lengths) {
			return f.invalidBitsError("a block has an invalid header")
		}
		it.raw = f.bitsSince(headerStart)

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

// finishStoredBlock parses a stored block from after its type, and adds its item.
func (f *inflater) finishStoredBlock(s *segment, it item) error {
	it.pad = f.takePadding()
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
}

// bitsSince returns the bits that were consumed since earlier was copied from the reader. The buffer must not have
// been filled in between.
func (f *inflater) bitsSince(earlier bitReader) []byte {
	raw := make([]byte, 0, (f.pos-earlier.pos+7)/8)
	for earlier.pos < f.pos {
		count := min(8, f.pos-earlier.pos)
		raw = append(raw, byte(earlier.take(count)))
	}
	return raw
}

// parseHuffmanBlock parses the tokens of the open block, until the block ends or the segment is full. In the
// second case, the next segment continues with the rest of the block, as an item without a header.
func (f *inflater) parseHuffmanBlock(s *segment) error {
	from := len(s.text)
	firstToken := len(s.tokens)
	blockEnded, err := f.decodePortions(s)

	// The item is added even after an error, since a truncated segment keeps the tokens before the cut.
	it := f.openBlock
	it.hasEnd = blockEnded
	it.size = len(s.text) - from
	it.tokenCount = len(s.tokens) - firstToken
	f.addItem(s, it)

	f.openBlock.hasHeader = false
	if blockEnded {
		f.endBlock(it.final)
	}
	return err
}

// decodePortions decodes tokens until the block or the input ends, or the segment is full. It works in portions,
// so that the buffers grow only as far as needed.
func (f *inflater) decodePortions(s *segment) (blockEnded bool, err error) {
	floor := int(max(0, int64(len(s.text))-f.memberSize))
	for !f.isPastEnd() {
		textRoom := min(f.limits.maxPlain-len(s.plain()), 16<<10)
		tokenRoom := min(f.limits.maxTokens-len(s.tokens), 4<<10)
		if textRoom < maxMatch || tokenRoom == 0 {
			break
		}

		f.fill()
		s.text = reserve(s.text, textRoom+slack, maxText)
		s.tokens = reserve(s.tokens, tokenRoom, maxTokens)
		blockEnded, err := f.decodeTokens(s, floor, len(s.text)+textRoom-maxMatch, tokenRoom)
		if blockEnded || err != nil {
			return blockEnded, err
		}
	}
	return false, nil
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
		// Decode a symbol for a literal or a length.
		word := load64(in, pos>>3) >> (pos & 7)
		entry := f.lit.table[word%(1<<tableBits)]
		if entry == noCode {
			entry = f.lit.lookupLong(word)
			if entry == noCode {
				valid = false
				break
			}
		}
		pos += entry.length()
		symbol := entry.symbol()

		if symbol < endOfBlock {
			text[at] = byte(symbol)
			tokens[n] = token(symbol)
			at++
			continue
		}
		if symbol == endOfBlock {
			blockEnded = true
			break
		}
		if symbol > lastLengthSymbol {
			valid = false
			break
		}

		// The token is a match. Add the extra bits to its length.
		word >>= entry.length()
		lengthRange := valueSpan[symbol]
		value := lengthRange.pick(word)
		length := value - firstLength + minMatch
		if length == maxMatch && symbol == lastLengthSymbol-1 {
			value = altLength258
		}

		// Decode the symbol and the extra bits of its distance. A symbol that deflate does not use gives the
		// distance 0.
		word >>= lengthRange.extraBits()
		distEntry := f.dist.table[word%(1<<tableBits)]
		if distEntry == noCode {
			distEntry = f.dist.lookupLong(word)
		}
		distRange := distSpan[distEntry.symbol()%distSymbols]
		dist := distRange.pick(word >> distEntry.length())
		pos += lengthRange.extraBits() + distEntry.length() + distRange.extraBits()
		if distEntry == noCode || dist == 0 || at-dist < floor {
			valid = false
			break
		}
		tokens[n] = token(dist<<16 | value)

		if dist >= 8 {
			copyFarMatch(text, at, length, dist)
		} else {
			copyNearMatch(text, at, length, dist)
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

// copyFarMatch writes the text of a match whose distance is at least 8. It copies whole words, and so may write up
// to 7 bytes too many, for which the text has spare capacity.
func copyFarMatch(text []byte, at, length, dist int) {
	for i := at; i < at+length; i += 8 {
		binary.LittleEndian.PutUint64(text[i:i+8:i+8], load64(text, i-dist))
	}
}

// copyNearMatch writes the text of a match that may overlap its source. Each round copies all that has been
// written so far.
func copyNearMatch(text []byte, at, length, dist int) {
	for i := at; i < at+length; {
		i += copy(text[i:at+length], text[at-dist:i])
	}
}
