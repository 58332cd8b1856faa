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
	stop func() error // returns an error when the work must end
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
	number             numberOdds
	size               [2]numberOdds // of Huffman and of stored blocks
	kind               [4][4]odds    // by the previous kind
	raw                [12][256]odds // for dynamic headers, and then for framing by position
	pad                [128]odds
	style              [4]odds
	final, first, last odds
}

// progress is the state of one pass over a segment.
type progress struct {
	at            int // the position in the text
	tokens, wrong int
	offers, raw   int
	kind, style   int // of the previous item, and of the last header that was predicted
	tolerance     int // if it is not 0, the pass ends when more than one token in so many is wrong
	err           error
}

func (c *codec) poll() error {
	switch {
	case c.err != nil:
		return c.err
	case c.tokens > maxTokens || c.pos > len(c.buf):
		return errRecipe
	case len(c.buf) > maxBody-4 && !c.decoding:
		return decline("its recipe would be too large")
	}
	return c.stop()
}

// encode chooses a model, and sets the segment's body. A model that does not fit usually fails within some hundred
// tokens, and a model that fits needs only one pass.
func (c *codec) encode(s *segment) error {
	s.sum = crc32.ChecksumIEEE(s.plain())
	if m := likelyModel(s); m != other {
		if err := c.encodeWith(s, m, 8); err != errMisfit {
			return err
		}
	}
	best := other
	farthest := -1
	last := goFast - 1
	if s.recipeKind != gzipRecipe {
		last = goFast
	}
	for m, spent := other+1, 0; m <= last && spent <= 2*len(s.tokens); m++ {
		if err := c.encodeWith(s, m, 1024); err != errMisfit {
			return err
		}
		spent += c.tokens
		if c.tokens > farthest {
			best = m
			farthest = c.tokens
		}
	}
	if err := c.encodeWith(s, best, 16); err != errMisfit {
		return err
	}
	return c.encodeWith(s, other, 0)
}

// likelyModel returns the model that a segment shows without a trial, or other.
func likelyModel(s *segment) int {
	switch {
	case s.recipeKind == guidedRecipe:
		return guided
	case s.recipeKind == streamsRecipe && slices.ContainsFunc(s.items, func(it item) bool { return it.tokens > 0 && it.size == fastBlock }):
		return goFast
	}
	return other
}

func (c *codec) encodeWith(s *segment, model, tolerance int) error {
	c.coder = coder{high: 1<<32 - 1, buf: s.body[:0]}
	_, err := c.begin(s, model, len(s.items))
	c.tolerance = tolerance
	for i := 0; i < len(s.items) && err == nil; i++ {
		it := s.items[i]
		err = c.item(s, &it, s.tokens[c.tokens:][:it.tokens])
	}
	if err == nil {
		err = c.poll()
	}
	s.body = c.finish()
	return err
}

// decode sets the segment's output. Its body starts with the checksum.
func (c *codec) decode(s *segment) error {
	c.coder = newDecoder(s.body[4:])
	items, err := c.begin(s, 0, 0)
	s.out = bitWriter{buf: s.out.buf[:0], n: uint(s.phase)}
	for i := 0; i < items && err == nil; i++ {
		err = c.item(s, &item{}, c.decoded[:0])
	}
	if err == nil && (c.at != len(s.text) || c.pos != len(c.buf) || c.tokens > maxTokens) {
		return errRecipe
	}
	return err
}

// begin starts a pass, and codes what precedes the items. It returns their number.
func (c *codec) begin(s *segment, model, items int) (int, error) {
	c.progress = progress{at: s.start}
	c.odds = allOdds{}
	for _, v := range []*int{&model, &s.phase, &s.floor, &items} {
		*v = c.number(&c.odds.number, *v)
	}
	if model >= len(models) || s.phase > 7 || s.floor > s.start || items == 0 || items > maxItems {
		return 0, errRecipe
	}
	clear(c.marks[:])
	c.reset(model, s)
	return items, nil
}

// item codes an item. When it decodes, it also writes the item to the segment's output.
func (c *codec) item(s *segment, it *item, tokens []token) error {
	if err := c.poll(); err != nil {
		return err
	}
	o := &c.odds
	w := &s.out
	it.kind = c.symbol(o.kind[c.kind][:], it.kind)
	c.kind = it.kind
	if it.kind == framing && s.recipeKind == streamsRecipe {
		return c.between(s, it)
	} else if it.kind == framing {
		it.pad, it.raw, c.floor = c.symbol(o.pad[:], it.pad), c.bytes(it.raw, o.raw[1:], maxFrame), c.at
		if c.decoding {
			w.align(it.pad)
			w.buf = append(reserve(w.buf, len(it.raw), maxOutput), it.raw...)
		}
		return c.err
	}
	it.final, it.size = c.flag(&o.final, it.final), c.number(&o.size[bit(it.kind == stored)], it.size)
	if it.size > len(s.text)-c.at || it.kind == stored && it.size > 0xffff {
		return errRecipe
	}
	if it.kind != stored {
		return c.huffman(it, tokens, w)
	}
	it.pad = c.symbol(o.pad[:], it.pad)
	if c.decoding {
		w.put(bit(it.final), 3)
		w.align(it.pad)
		w.put(it.size, 16)
		w.put(it.size^0xffff, 16)
		w.buf = append(reserve(w.buf, it.size, maxOutput), s.text[c.at:][:it.size]...)
	}
	c.at += it.size
	return nil
}

// between codes text that is not compressed.
func (c *codec) between(s *segment, it *item) error {
	it.pad, it.size = c.symbol(c.odds.pad[:], it.pad), c.number(&c.odds.number, it.size)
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

// bytes codes 1 to most bytes. Each of the first bytes has its own odds.
func (c *codec) bytes(b []byte, trees [][256]odds, maxLen int) []byte {
	n := c.number(&c.odds.number, len(b))
	c.raw += n
	if n == 0 || n > maxLen || c.raw > maxRaw {
		c.err = errRecipe
		return nil
	}
	if c.decoding {
		b = make([]byte, n)
	}
	for i, v := range b {
		if v := c.symbol(trees[min(i, len(trees)-1)][:], int(v)); c.decoding {
			b[i] = byte(v)
		}
	}
	return b
}

// huffman codes the rest of a fixed or dynamic item. The header follows the tokens, since it is predicted from them.
func (c *codec) huffman(it *item, tokens []token, w *bitWriter) error {
	it.first, it.last = c.flag(&c.odds.first, it.first), c.flag(&c.odds.last, it.last)
	tokens, err := c.block(tokens, c.at+it.size)
	if err != nil {
		return err
	}
	var h histogram
	if !c.decoding {
		if it.kind == dynamic {
			h.count(tokens)
			c.encodeHeader(it, &h)
		}
		return c.err
	}
	c.decoded = tokens
	h.count(tokens)
	lengths, header := fixedCodes, w
	if !it.first {
		header = new(bitWriter) // an earlier segment has written it
	}
	header.put(bit(it.final)|it.kind<<1, 3)
	if it.kind == dynamic && !c.decodeHeader(&h, &lengths, header) {
		return errRecipe
	}
	for s, n := range h {
		if n > 0 && lengths[s] == 0 {
			return errRecipe
		}
	}
	if !it.first && !it.last && it.size == 0 || !w.tokens(tokens, &lengths, it.last) {
		return errRecipe
	}
	return nil
}

func (c *codec) encodeHeader(it *item, h *histogram) {
	for _, style := range []int{c.style, goStyle + zlibStyle - c.style} {
		w := bitWriter{buf: make([]byte, 0, overrun)}
		predictHeader(style, *h, &w)
		w.align(0)
		if bytes.Equal(w.buf, it.raw) {
			c.style = c.symbol(c.odds.style[:], style)
			return
		}
	}
	c.symbol(c.odds.style[:], rawStyle)
	c.bytes(it.raw, c.odds.raw[:1], overrun)
}

func (c *codec) decodeHeader(h *histogram, lengths *codeLengths, w *bitWriter) bool {
	style := c.symbol(c.odds.style[:], 0)
	if style < rawStyle {
		*lengths = predictHeader(style, *h, w)
		return true
	}
	r := bitReader{buf: make([]byte, overrun+8)}
	r.end = copy(r.buf, c.bytes(nil, c.odds.raw[:1], overrun))
	if style != rawStyle || !r.header(lengths) {
		return false
	}
	w.copyBits(r.buf, r.pos)
	return true
}
