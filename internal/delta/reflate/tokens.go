package reflate

// The numMarks say what an encoder did at a position. Fast encoders remember only some positions, mostly near the ends of
// tokens, so the mark of a candidate tells much about its chances.
const (
	markInside = iota
	markLiteral
	markStart
	markAfterStart
	markBeforeLast
	markLast
	numMarks
)

// maxCandidates is the number of positions of a chain that spell offers.
const maxCandidates = 48

const (
	pollEvery     = 256 // tokens
	minLiteralRun = 8   // after so many literals, more are likely to follow
)

// lengthClass groups the lengths of candidates.
var lengthClass = [33]uint8{5: 1, 2, 3, 4, 4, 4, 4, 5, 5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 6, 6, 6, 6, 6, 6, 6, 6, 6, 7}

// tokenOdds has the odds for tokens.
type tokenOdds struct {
	predictionRight [2]odds // by whether the previous prediction was wrong
	candidate       [2][2][3][2][3][numMarks][8]odds
	literal         [2][4]odds
	longest         [2][2]odds
	altLength258    odds
	dist, length    numberOdds
}

// codeTokens codes the tokens of the text from c.at to end. When it decodes, it appends them to tokens.
func (c *codec) codeTokens(tokens []token, end int) ([]token, error) {
	m := &c.matcher
	missed := 0
	m.deferred = 0
	m.fast.begin(c.at)
	lastMatchEnd := c.at // where it ended
	for i, at := 0, c.at; at < end; i++ {
		if i%pollEvery == 0 {
			c.at = at
			if c.decoding {
				tokens = reserve(tokens, pollEvery, maxTokens+pollEvery)
			}
			if err := c.poll(); err != nil {
				return nil, err
			}
		}
		if at+maxMatch+1 >= m.indexedEnd {
			m.extendChains(at)
		}
		inRun := at-lastMatchEnd >= minLiteralRun && missed == 0 && m.deferred == 0
		if inRun && m.maxTries > 0 {
			// One more token follows before the end of the block, the next poll and the next call of index.
			limit := min(end-at, pollEvery-i%pollEvery, m.indexedEnd-maxMatch-1-at) - 1
			var n int
			tokens, n = c.codeLiteralRun(tokens, i, at, limit)
			i += n
			at += n
		}
		var t token
		if !c.decoding {
			t = tokens[i]
		}
		if m.modelID == genericModel {
			t = c.spellToken(t, at, end)
			c.markToken(t, at)
		} else if predicted := m.predict(at, end); c.codeFlag(&c.odds.predictionRight[missed], t == predicted) {
			t = predicted
			missed = 0
		} else {
			t = c.spellToken(t, at, end)
			missed = 1
			m.deferred = 0
			c.mispredicted++
			if c.tolerance > 0 && c.mispredicted > 16+c.tokenCount/c.tolerance {
				return nil, errMisfit
			}
		}
		if c.decoding {
			tokens = append(tokens, t)
		}
		at, m.fast.afterMatch = at+t.length(), t.dist() > 0
		if t.dist() > 0 {
			lastMatchEnd = at
		}
		c.tokenCount++
	}
	c.at = end
	return tokens, c.err
}

// codeLiteralRun codes up to most literals that a model with chains predicts rightly, from the i-th token on. It returns their
// number. This shortcut gives the same recipe, and matters for text that is compressed already, such as a jar.
func (c *codec) codeLiteralRun(tokens []token, i, at, limit int) (_ []token, n int) {
	n = c.countUnmatched(at, limit)
	if !c.decoding {
		for k, t := range tokens[i:min(i+n, len(tokens))] {
			if t.dist() > 0 {
				n = k
				break
			}
		}
	}
	n = c.codeTrueFlags(&c.odds.predictionRight[0], n)
	if c.decoding {
		for _, b := range c.text[at : at+n] {
			tokens = append(tokens, token(b))
		}
	}
	c.tokenCount += n
	return tokens, n
}

// spellToken codes a token without a prediction. It offers the candidates in the chain one by one, then a literal, and then
// any distance.
func (c *codec) spellToken(t token, at, end int) token {
	m := &c.matcher
	o := &c.odds.tokenOdds
	text := m.text
	maxLen := min(maxMatch, end-at)
	lowest := max(at-window, m.floor)
	afterLiteral := bit(c.marks[uint16(at-1)] == markLiteral)
	refused := 0
	refusedMark := 0
	longest := 0
	candidate := at - int(m.link[uint16(at)])
	for left := maxCandidates; candidate >= lowest && left > 0 && maxLen >= m.minLength; left-- {
		if n := matchLength(text, candidate, at, min(maxLen, 32)); n >= m.minLength {
			c.offers++
			mark, extends := c.marks[uint16(candidate)], bit(candidate > 0 && text[candidate-1] == text[at-1])
			odds := &o.candidate[afterLiteral][extends][min(refused, 2)][refusedMark][bit(n >= longest)+bit(n > longest)]
			if c.codeFlag(&odds[mark][lengthClass[n]], t.dist() == at-candidate) {
				return c.codeLength(t, at, at-candidate, maxLen, &o.longest[0])
			}
			refused++
			longest = max(longest, n)
			refusedMark |= bit(mark == markLiteral || mark == markStart || mark == markLast)
		}
		candidate -= int(m.link[uint16(candidate)])
	}
	if c.codeFlag(&o.literal[afterLiteral][min(refused, 1)+2*bit(candidate >= lowest && maxLen >= m.minLength)], t.dist() == 0) {
		return token(text[at])
	}
	dist := c.codeNumber(&o.dist, t.dist())
	if dist == 0 || dist > at-lowest {
		c.err = errRecipe
		return token(text[at])
	}
	return c.codeLength(t, at, dist, maxLen, &o.longest[1])
}

// codeLength codes the length of a match, which is usually as long as possible.
func (c *codec) codeLength(t token, at, dist, maxLen int, longest *[2]odds) token {
	n := matchLength(c.text, at-dist, at, maxLen)
	if !c.codeFlag(&longest[bit(n == maxMatch)], t.length() == n) {
		n -= c.codeNumber(&c.odds.length, n-t.length())
	}
	if n < 3 {
		c.err = errRecipe
		return token(c.text[at])
	}
	if n == maxMatch && c.codeFlag(&c.odds.altLength258, t.value() == altLength258) {
		return token(dist<<16 | altLength258)
	}
	return matchToken(n, dist)
}

func (c *codec) markToken(t token, at int) {
	n := t.length()
	if n == 1 {
		c.marks[uint16(at)] = markLiteral
		return
	}
	for i := at + 2; i < at+n-2; i++ {
		c.marks[uint16(i)] = markInside
	}
	c.marks[uint16(at+n-2)], c.marks[uint16(at+n-1)] = markBeforeLast, markLast
	c.marks[uint16(at)], c.marks[uint16(at+1)] = markStart, markAfterStart
}
