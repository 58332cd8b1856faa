package reflate

import (
	"bytes"
	"errors"
	"hash/crc32"
	"slices"
)

// This file writes and reads the recipe of one segment, which is a part of a blob with about 1 MiB of plain text.
//
// A segment is a list of items: deflate blocks, and the framing around them, such as gzip headers. Its body is its
// part of the recipe, and describes these items with an arithmetic coder. A model imitates one encoder, such as zlib
// at level 6, and predicts the tokens of the blocks. The body names the model, and corrects its wrong predictions.
//
// The entry points are codec.encode for Split, and codec.decode for Join.

// errMisfit ends a pass whose model is not that of the blob's encoder.
var errMisfit = errors.New("the model predicts too many tokens wrongly")

// The tolerances of the passes in encode. With a tolerance of n, a pass gives up if more than one in n
// predictions is wrong.
const (
	likelyTolerance    = 8    // for the result of likelyModel
	exactTolerance     = 1024 // in the search for a model that fits
	bestTolerance      = 16   // for the best model, if none fits
	unlimitedTolerance = 0    // the pass never gives up
)

// ignored is the argument of a "code" method when decoding. The method reads the value from the body instead.
const ignored = 0

// A codec encodes a segment of a blob to its body in the recipe, or decodes the body again. It keeps no state
// from one segment to the next.
//
// The methods whose names begin with "code" work in both directions, like those of coder. When encoding, they
// write the values that they are given. When decoding, they ignore these values, and return or set what they
// have read. A pass is one run over all items of a segment, with one model of the encoder.
type codec struct {
	// checkStop is called regularly, and returns an error when the work must end.
	checkStop func() error

	coder
	progress
	odds allOdds
	// marks has, by the low 16 bits of a position in the text, where that position lies within its token.
	marks   [1 << 16]uint8
	decoded []token // a reused buffer for the tokens of one block
	matcher
}

// allOdds has all probabilities that the coder learns within a segment. Each kind of value has its own. pad,
// final, hasHeader and hasEnd are for the fields of item with these names.
type allOdds struct {
	tokenOdds
	number numberOdds    // for all numbers without odds of their own
	size   [2]numberOdds // for the sizes of Huffman blocks and of stored blocks
	kind   [4][4]odds    // for the kind of an item, by the kind of the previous item
	// rawBytes[0] is for dynamic headers. The others are for gzip headers and trailers, by the position of the
	// byte.
	rawBytes                 [12][256]odds
	pad                      [128]odds
	style                    [4]odds
	final, hasHeader, hasEnd odds
}

// progress is the state of one pass over a segment.
type progress struct {
	at  int   // the position in the text
	err error // set when a decoded value is invalid

	tokenCount   int // the number of tokens so far
	mispredicted int // how many of them the model has predicted wrongly
	// Unless tolerance is 0, the pass ends when mispredicted exceeds freeMisses + tokenCount/tolerance.
	tolerance int

	offers   int // the number of candidates that spellToken has offered, which Probe uses as a measure of work
	rawSize  int // the number of bytes that codeBytes has coded
	lastKind int // the kind of the previous item
	// lastStyle is the style of the last dynamic header that was predicted. A style is an encoder's algorithm
	// for choosing Huffman codes: goStyle or zlibStyle.
	lastStyle int
}

// checkPass returns an error if the pass must end: because the recipe is invalid or would be too large, or because
// checkStop fails.
func (c *codec) checkPass() error {
	switch {
	case c.err != nil:
		return c.err
	case c.tokenCount > maxTokens || c.pos > len(c.buf): // too many tokens, or the decoder has passed the body's end
		return errRecipe
	case len(c.buf) > maxBody-4 && !c.decoding:
		// The limit leaves room for the 4 bytes that coder.finish appends.
		return decline("its recipe would be too large")
	}
	return c.checkStop()
}

// encode chooses the model that predicts the segment's tokens, and sets s.body and s.crc.
//
// It finds the model by trial. That is cheap, since a model that does not fit usually fails within a few
// hundred tokens, and the pass with a model that fits already yields the body. Only errMisfit leads to the next
// trial. Success and any other error are final.
func (c *codec) encode(s *segment) error {
	s.crc = crc32.ChecksumIEEE(s.plain())

	if m := likelyModel(s); m != genericModel {
		if err := c.encodeWith(s, m, likelyTolerance); err != errMisfit {
			return err
		}
	}

	bestModel, err := c.encodeWithExactModel(s)
	if err != errMisfit {
		return err
	}

	// No model fits exactly. Try the best one with a looser tolerance, and at last encode without predictions.
	if err := c.encodeWith(s, bestModel, bestTolerance); err != errMisfit {
		return err
	}
	return c.encodeWith(s, genericModel, unlimitedTolerance)
}

// encodeWithExactModel tries the models in order, until one fits. It gives up once the failed passes together have
// taken twice the work of a complete pass. It then returns errMisfit, and the model that has coded the most tokens.
func (c *codec) encodeWithExactModel(s *segment) (bestModel int, err error) {
	bestModel = genericModel
	bestTokenCount := -1
	spentTokens := 0
	for m := genericModel + 1; m <= goFastModel && spentTokens <= 2*len(s.tokens); m++ {
		if err := c.encodeWith(s, m, exactTolerance); err != errMisfit {
			return m, err
		}
		spentTokens += c.tokenCount
		if c.tokenCount > bestTokenCount {
			bestModel = m
			bestTokenCount = c.tokenCount
		}
	}
	return bestModel, errMisfit
}

// likelyModel returns the model that is evident from the segment without a trial, or genericModel if there is
// none.
func likelyModel(s *segment) int {
	if s.recipeKind == guidedRecipe {
		return guidedModel
	}

	isFastBlock := func(it item) bool { return it.tokenCount > 0 && it.size == fastBlockSize }
	if slices.ContainsFunc(s.items, isFastBlock) {
		return goFastModel
	}
	return genericModel
}

// encodeWith makes one pass with the given model, and sets s.body. It returns errMisfit if too many
// predictions are wrong for the tolerance.
func (c *codec) encodeWith(s *segment, model, tolerance int) error {
	c.coder = coder{high: 1<<32 - 1, buf: s.body[:0]}
	err := c.encodeItems(s, model, tolerance)
	s.body = c.finish() // also after an error, since Probe measures the body of a pass that it has stopped
	return err
}

// encodeItems is the pass of encodeWith.
func (c *codec) encodeItems(s *segment, model, tolerance int) error {
	if _, err := c.beginPass(s, model, len(s.items)); err != nil {
		return err
	}
	c.tolerance = tolerance

	for _, it := range s.items {
		tokens := s.tokens[c.tokenCount:][:it.tokenCount]
		if err := c.codeItem(s, &it, tokens); err != nil {
			return err
		}
	}
	return c.checkPass()
}

// decode rebuilds the segment's part of the blob in s.out, from s.text and s.body. The first 4 bytes of s.body
// are the checksum of the text, which the caller has verified.
func (c *codec) decode(s *segment) error {
	c.coder = newDecodingCoder(s.body[4:])
	// When decoding, beginPass reads the model and the number of items from the body.
	itemCount, err := c.beginPass(s, ignored, ignored)
	if err != nil {
		return err
	}

	s.out = bitWriter{buf: s.out.buf[:0], accBits: uint(s.bitPhase)}
	for range itemCount {
		if err := c.codeItem(s, &item{}, c.decoded[:0]); err != nil {
			return err
		}
	}

	// The items must use up both the text and the body exactly.
	if c.at != len(s.text) || c.pos != len(c.buf) || c.tokenCount > maxTokens {
		return errRecipe
	}
	return nil
}

// beginPass resets the state for a pass, and codes the values that precede the items: the model, the position
// of the segment's first bit within its byte, the first position to which a match may refer, and the number of
// items. It returns that number.
func (c *codec) beginPass(s *segment, model, itemCount int) (int, error) {
	c.progress = progress{at: s.start}
	c.odds = allOdds{}

	model = c.codeNumber(&c.odds.number, model)
	s.bitPhase = c.codeNumber(&c.odds.number, s.bitPhase)
	s.floor = c.codeNumber(&c.odds.number, s.floor)
	itemCount = c.codeNumber(&c.odds.number, itemCount)
	if model >= len(models) || s.bitPhase > 7 || s.floor > s.start {
		return 0, errRecipe
	}
	if itemCount == 0 || itemCount > maxItems {
		return 0, errRecipe
	}

	clear(c.marks[:])
	c.reset(model, s)
	return itemCount, nil
}

// codeItem codes an item with its tokens. When decoding, it also writes the item's bits to s.out.
func (c *codec) codeItem(s *segment, it *item, tokens []token) error {
	if err := c.checkPass(); err != nil {
		return err
	}

	it.kind = c.codeSymbol(c.odds.kind[c.lastKind][:], it.kind)
	c.lastKind = it.kind

	switch {
	case it.kind == framing && s.recipeKind == streamsRecipe:
		return c.codeUncompressed(s, it)
	case it.kind == framing:
		return c.codeGzipFraming(s, it)
	default:
		return c.codeBlock(s, it, tokens)
	}
}

// codeGzipFraming codes a gzip header or trailer. It is not part of the plain text, so the recipe has its bytes.
func (c *codec) codeGzipFraming(s *segment, it *item) error {
	it.pad = c.codeSymbol(c.odds.pad[:], it.pad)
	it.raw = c.codeBytes(it.raw, c.odds.rawBytes[1:], maxGzipHeader)
	c.floor = c.at // no match reaches back into an earlier gzip member
	if c.decoding {
		s.out.align(it.pad)
		s.out.buf = append(reserve(s.out.buf, len(it.raw), maxOutput), it.raw...)
	}
	return c.err
}

// codeBlock codes an item that is a deflate block.
func (c *codec) codeBlock(s *segment, it *item, tokens []token) error {
	it.final = c.codeFlag(&c.odds.final, it.final)
	it.size = c.codeNumber(&c.odds.size[bit(it.kind == stored)], it.size)
	if it.size > len(s.text)-c.at {
		return errRecipe
	}

	if it.kind == stored {
		return c.codeStored(s, it)
	}
	return c.codeHuffman(it, tokens, &s.out)
}

// codeStored codes the rest of an item that is a stored block. In the blob, such a block has padding up to the next
// byte, its size, the complement of its size, and then the text itself.
func (c *codec) codeStored(s *segment, it *item) error {
	if it.size > maxStoredSize {
		return errRecipe
	}

	it.pad = c.codeSymbol(c.odds.pad[:], it.pad)
	if c.decoding {
		out := &s.out
		out.put(bit(it.final), 3)
		out.align(it.pad)
		out.put(it.size, 16)
		out.put(it.size^0xffff, 16)
		out.buf = append(reserve(out.buf, it.size, maxOutput), s.text[c.at:][:it.size]...)
	}
	c.at += it.size
	return nil
}

// codeUncompressed codes an item for the bytes between two deflate streams of a file. They are part of the
// plain text, so the recipe needs only their number.
func (c *codec) codeUncompressed(s *segment, it *item) error {
	it.pad = c.codeSymbol(c.odds.pad[:], it.pad)
	it.size = c.codeNumber(&c.odds.number, it.size)
	if it.size > len(s.text)-c.at {
		return errRecipe
	}

	if c.decoding {
		s.out.align(it.pad)
		s.out.buf = append(reserve(s.out.buf, it.size, maxOutput), s.text[c.at:][:it.size]...)
	}
	c.at += it.size
	c.floor = c.at
	return nil
}

// codeBytes codes a slice of 1 to maxLen bytes. Byte i uses the odds in trees[i], and all bytes beyond these
// use the last tree. It sets c.err if the length is invalid.
func (c *codec) codeBytes(b []byte, trees [][256]odds, maxLen int) []byte {
	n := c.codeNumber(&c.odds.number, len(b))
	c.rawSize += n
	if n == 0 || n > maxLen || c.rawSize > maxRaw {
		c.err = errRecipe
		return nil
	}

	if c.decoding {
		b = make([]byte, n)
	}
	for i, v := range b {
		coded := c.codeSymbol(trees[min(i, len(trees)-1)][:], int(v))
		if c.decoding {
			b[i] = byte(coded)
		}
	}
	return b
}

// codeHuffman codes the rest of an item that is a fixed or dynamic block. In the recipe, the block's header
// follows its tokens, because the header is predicted from them.
func (c *codec) codeHuffman(it *item, tokens []token, out *bitWriter) error {
	it.hasHeader = c.codeFlag(&c.odds.hasHeader, it.hasHeader)
	it.hasEnd = c.codeFlag(&c.odds.hasEnd, it.hasEnd)
	tokens, err := c.codeTokens(tokens, c.at+it.size)
	if err != nil {
		return err
	}

	if c.decoding {
		c.decoded = tokens
		return c.rebuildHuffman(it, tokens, out)
	}
	if it.kind == dynamic {
		var counts histogram
		counts.count(tokens)
		c.encodeHeader(it, &counts)
	}
	return c.err
}

// rebuildHuffman decodes the header of a fixed or dynamic block, and writes the block with its tokens to out.
func (c *codec) rebuildHuffman(it *item, tokens []token, out *bitWriter) error {
	var counts histogram
	counts.count(tokens)

	// Write the header. If an earlier segment has written it, only its code lengths are needed, and its bits
	// are discarded.
	lengths := fixedCodes
	header := out
	if !it.hasHeader {
		header = new(bitWriter)
	}
	header.put(bit(it.final)|it.kind<<1, 3)
	if it.kind == dynamic && !c.decodeHeader(&counts, &lengths, header) {
		return errRecipe
	}

	// Each symbol that occurs must have a code.
	for s, n := range counts {
		if n > 0 && lengths[s] == 0 {
			return errRecipe
		}
	}

	// An item without header, end and text stands for no bits of the blob, so reject it.
	isEmpty := !it.hasHeader && !it.hasEnd && it.size == 0
	if isEmpty {
		return errRecipe
	}
	if !out.writeTokens(tokens, &lengths, it.hasEnd) {
		return errRecipe
	}
	return nil
}

// encodeHeader codes the header of a dynamic block, given the counts of the block's symbols. If goStyle or
// zlibStyle predicts the header exactly, it codes only that style. Otherwise it codes rawStyle, and then the
// header's bits.
func (c *codec) encodeHeader(it *item, counts *histogram) {
	otherStyle := goStyle
	if c.lastStyle == goStyle {
		otherStyle = zlibStyle
	}
	for _, style := range []int{c.lastStyle, otherStyle} {
		w := bitWriter{buf: make([]byte, 0, maxOverrun)}
		predictHeader(style, *counts, &w)
		w.align(0 /* pad */)
		if bytes.Equal(w.buf, it.raw) {
			c.lastStyle = c.codeSymbol(c.odds.style[:], style)
			return
		}
	}

	c.codeSymbol(c.odds.style[:], rawStyle)
	c.codeBytes(it.raw, c.odds.rawBytes[:1], maxOverrun)
}

// decodeHeader is the inverse of encodeHeader. It writes the header to w, and stores its code lengths in
// lengths. It reports whether the header is valid.
func (c *codec) decodeHeader(counts *histogram, lengths *codeLengths, w *bitWriter) (valid bool) {
	style := c.codeSymbol(c.odds.style[:], ignored)
	if style == goStyle || style == zlibStyle {
		*lengths = predictHeader(style, *counts, w)
		return true
	}

	r := bitReader{buf: make([]byte, maxOverrun+8)}
	raw := c.codeBytes(nil /* ignored */, c.odds.rawBytes[:1], maxOverrun)
	r.end = copy(r.buf, raw)
	isUnknownStyle := style != rawStyle
	if isUnknownStyle || !r.readDynamicHeader(lengths) {
		return false
	}
	w.copyBits(r.buf, r.pos)
	return true
}
