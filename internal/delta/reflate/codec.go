package reflate

import (
	"bytes"
	"errors"
	"hash/crc32"
	"slices"
)

var errMisfit = errors.New("the model predicts too many tokens wrongly")

// A codec turns segments into their bodies in the recipe, and back. It keeps no state from one segment to the next.
type codec struct {
	checkStop func() error // returns an error when the work must end
	coder
	progress
	odds    allOdds
	marks   [1 << 16]uint8
	decoded []token
	matcher
}

// allOdds has everything that the coder learns within a segment.
type allOdds struct {
	tokenOdds
	number                   numberOdds
	size                     [2]numberOdds // of Huffman and of stored blocks
	kind                     [4][4]odds    // by the previous kind
	rawBytes                 [12][256]odds // for dynamic headers, and then for framing by position
	pad                      [128]odds
	style                    [4]odds
	final, hasHeader, hasEnd odds
}

// progress is the state of one pass over a segment.
type progress struct {
	at                       int // the position in the text
	tokenCount, mispredicted int
	offers, rawSize          int
	lastKind, lastStyle      int // of the previous item, and of the last header that was predicted
	tolerance                int // if it is not 0, the pass ends when more than one token in so many is wrong
	err                      error
}

func (c *codec) poll() error {
	switch {
	case c.err != nil:
		return c.err
	case c.tokenCount > maxTokens || c.pos > len(c.buf):
		return errRecipe
	case len(c.buf) > maxBody-4 && !c.decoding:
		return decline("its recipe would be too large")
	}
	return c.checkStop()
}

// encode chooses a model, and sets the segment's body. A model that does not fit usually fails within some hundred
// tokens, and a model that fits needs only one pass.
func (c *codec) encode(s *segment) error {
	s.crc = crc32.ChecksumIEEE(s.plain())
	if m := likelyModel(s); m != genericModel {
		if err := c.encodeWith(s, m, 8); err != errMisfit {
			return err
		}
	}
	bestModel := genericModel
	maxTokensReached := -1
	lastModel := goFastModel - 1
	if s.recipeKind != gzipRecipe {
		lastModel = goFastModel
	}
	for m, spent := genericModel+1, 0; m <= lastModel && spent <= 2*len(s.tokens); m++ {
		if err := c.encodeWith(s, m, 1024); err != errMisfit {
			return err
		}
		spent += c.tokenCount
		if c.tokenCount > maxTokensReached {
			bestModel = m
			maxTokensReached = c.tokenCount
		}
	}
	if err := c.encodeWith(s, bestModel, 16); err != errMisfit {
		return err
	}
	return c.encodeWith(s, genericModel, 0)
}

// likelyModel returns the model that a segment shows without a trial, or other.
func likelyModel(s *segment) int {
	switch {
	case s.recipeKind == guidedRecipe:
		return guidedModel
	case s.recipeKind == streamsRecipe && slices.ContainsFunc(s.items, func(it item) bool { return it.tokenCount > 0 && it.size == fastBlockSize }):
		return goFastModel
	}
	return genericModel
}

func (c *codec) encodeWith(s *segment, model, tolerance int) error {
	c.coder = coder{high: 1<<32 - 1, buf: s.body[:0]}
	_, err := c.beginPass(s, model, len(s.items))
	c.tolerance = tolerance
	for i := 0; i < len(s.items) && err == nil; i++ {
		it := s.items[i]
		err = c.codeItem(s, &it, s.tokens[c.tokenCount:][:it.tokenCount])
	}
	if err == nil {
		err = c.poll()
	}
	s.body = c.finish()
	return err
}

// decode sets the segment's output. Its body starts with the checksum.
func (c *codec) decode(s *segment) error {
	c.coder = newDecodingCoder(s.body[4:])
	items, err := c.beginPass(s, 0, 0)
	s.out = bitWriter{buf: s.out.buf[:0], accBits: uint(s.bitPhase)}
	for i := 0; i < items && err == nil; i++ {
		err = c.codeItem(s, &item{}, c.decoded[:0])
	}
	if err == nil && (c.at != len(s.text) || c.pos != len(c.buf) || c.tokenCount > maxTokens) {
		return errRecipe
	}
	return err
}

// beginPass starts a pass, and codes what precedes the items. It returns their number.
func (c *codec) beginPass(s *segment, model, items int) (int, error) {
	c.progress = progress{at: s.start}
	c.odds = allOdds{}
	for _, v := range []*int{&model, &s.bitPhase, &s.floor, &items} {
		*v = c.codeNumber(&c.odds.number, *v)
	}
	if model >= len(models) || s.bitPhase > 7 || s.floor > s.start || items == 0 || items > maxItems {
		return 0, errRecipe
	}
	clear(c.marks[:])
	c.reset(model, s)
	return items, nil
}

// codeItem codes an item. When it decodes, it also writes the item to the segment's output.
func (c *codec) codeItem(s *segment, it *item, tokens []token) error {
	if err := c.poll(); err != nil {
		return err
	}
	o := &c.odds
	out := &s.out
	it.kind = c.codeSymbol(o.kind[c.lastKind][:], it.kind)
	c.lastKind = it.kind
	if it.kind == framing && s.recipeKind == streamsRecipe {
		return c.codeUncompressed(s, it)
	} else if it.kind == framing {
		it.pad, it.raw, c.floor = c.codeSymbol(o.pad[:], it.pad), c.codeBytes(it.raw, o.rawBytes[1:], maxGzipHeader), c.at
		if c.decoding {
			out.align(it.pad)
			out.buf = append(reserve(out.buf, len(it.raw), maxOutput), it.raw...)
		}
		return c.err
	}
	it.final, it.size = c.codeFlag(&o.final, it.final), c.codeNumber(&o.size[bit(it.kind == stored)], it.size)
	if it.size > len(s.text)-c.at || it.kind == stored && it.size > 0xffff {
		return errRecipe
	}
	if it.kind != stored {
		return c.codeHuffman(it, tokens, out)
	}
	it.pad = c.codeSymbol(o.pad[:], it.pad)
	if c.decoding {
		out.put(bit(it.final), 3)
		out.align(it.pad)
		out.put(it.size, 16)
		out.put(it.size^0xffff, 16)
		out.buf = append(reserve(out.buf, it.size, maxOutput), s.text[c.at:][:it.size]...)
	}
	c.at += it.size
	return nil
}

// codeUncompressed codes text that is not compressed.
func (c *codec) codeUncompressed(s *segment, it *item) error {
	it.pad, it.size = c.codeSymbol(c.odds.pad[:], it.pad), c.codeNumber(&c.odds.number, it.size)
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

// codeBytes codes 1 to most bytes. Each of the first bytes has its own odds.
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
		if v := c.codeSymbol(trees[min(i, len(trees)-1)][:], int(v)); c.decoding {
			b[i] = byte(v)
		}
	}
	return b
}

// codeHuffman codes the rest of a fixed or dynamic item. The header follows the tokens, since it is predicted from them.
func (c *codec) codeHuffman(it *item, tokens []token, out *bitWriter) error {
	it.hasHeader, it.hasEnd = c.codeFlag(&c.odds.hasHeader, it.hasHeader), c.codeFlag(&c.odds.hasEnd, it.hasEnd)
	tokens, err := c.codeTokens(tokens, c.at+it.size)
	if err != nil {
		return err
	}
	var counts histogram
	if !c.decoding {
		if it.kind == dynamic {
			counts.count(tokens)
			c.encodeHeader(it, &counts)
		}
		return c.err
	}
	c.decoded = tokens
	counts.count(tokens)
	lengths, header := fixedCodes, out
	if !it.hasHeader {
		header = new(bitWriter) // an earlier segment has written it
	}
	header.put(bit(it.final)|it.kind<<1, 3)
	if it.kind == dynamic && !c.decodeHeader(&counts, &lengths, header) {
		return errRecipe
	}
	for s, n := range counts {
		if n > 0 && lengths[s] == 0 {
			return errRecipe
		}
	}
	if !it.hasHeader && !it.hasEnd && it.size == 0 || !out.writeTokens(tokens, &lengths, it.hasEnd) {
		return errRecipe
	}
	return nil
}

func (c *codec) encodeHeader(it *item, h *histogram) {
	for _, style := range []int{c.lastStyle, goStyle + zlibStyle - c.lastStyle} {
		w := bitWriter{buf: make([]byte, 0, maxOverrun)}
		predictHeader(style, *h, &w)
		w.align(0)
		if bytes.Equal(w.buf, it.raw) {
			c.lastStyle = c.codeSymbol(c.odds.style[:], style)
			return
		}
	}
	c.codeSymbol(c.odds.style[:], rawStyle)
	c.codeBytes(it.raw, c.odds.rawBytes[:1], maxOverrun)
}

func (c *codec) decodeHeader(h *histogram, lengths *codeLengths, w *bitWriter) bool {
	style := c.codeSymbol(c.odds.style[:], 0)
	if style < rawStyle {
		*lengths = predictHeader(style, *h, w)
		return true
	}
	r := bitReader{buf: make([]byte, maxOverrun+8)}
	r.end = copy(r.buf, c.codeBytes(nil, c.odds.rawBytes[:1], maxOverrun))
	if style != rawStyle || !r.readDynamicHeader(lengths) {
		return false
	}
	w.copyBits(r.buf, r.pos)
	return true
}
