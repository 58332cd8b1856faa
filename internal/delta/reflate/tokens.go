package reflate

// The marks say what an encoder did at a position. Fast encoders remember only some positions, mostly near the ends of
// tokens, so the mark of a candidate tells much about its chances.
const (
	inside = iota
	atLiteral
	atStart
	afterStart
	beforeLast
	atLast
	marks
)

// maxCandidates is the number of positions of a chain that spell offers.
const maxCandidates = 48

const (
	pollEvery = 256 // tokens
	leastRun  = 8   // after so many literals, more are likely to follow
)

// lengthClass groups the lengths of candidates.
var lengthClass = [33]uint8{5: 1, 2, 3, 4, 4, 4, 4, 5, 5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 6, 6, 6, 6, 6, 6, 6, 6, 6, 7}

// tokenOdds has the odds for tokens.
type tokenOdds struct {
	right        [2]odds // by whether the previous prediction was wrong
	candidate    [2][2][3][2][3][marks][8]odds
	literal      [2][4]odds
	longest      [2][2]odds
	odd          odds
	dist, length numberOdds
}

// block codes the tokens of the text from c.at to end. When it decodes, it appends them to tokens.
func (c *codec) block(tokens []token, end int) ([]token, error) {
	m := &c.matcher
	missed := 0
	m.ahead = 0
	m.fast.begin(c.at)
	lastMatch := c.at // where it ended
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
		if at+maxMatch+1 >= m.hashed {
			m.index(at)
		}
		inRun := at-lastMatch >= leastRun && missed == 0 && m.ahead == 0
		if inRun && m.tries > 0 {
			// One more token follows before the end of the block, the next poll and the next call of index.
			limit := min(end-at, pollEvery-i%pollEvery, m.hashed-maxMatch-1-at) - 1
			var n int
			tokens, n = c.literals(tokens, i, at, limit)
			i += n
			at += n
		}
		var t token
		if !c.decoding {
			t = tokens[i]
		}
		if m.id == other {
			t = c.spell(t, at, end)
			c.mark(t, at)
		} else if guess := m.predict(at, end); c.flag(&c.odds.right[missed], t == guess) {
			t = guess
			missed = 0
		} else {
			t = c.spell(t, at, end)
			missed = 1
			m.ahead = 0
			c.wrong++
			if c.tolerance > 0 && c.wrong > 16+c.tokens/c.tolerance {
				return nil, errMisfit
			}
		}
		if c.decoding {
			tokens = append(tokens, t)
		}
		at, m.fast.matched = at+t.length(), t.dist() > 0
		if t.dist() > 0 {
			lastMatch = at
		}
		c.tokens++
	}
	c.at = end
	return tokens, c.err
}

// literals codes up to most literals that a model with chains predicts rightly, from the i-th token on. It returns their
// number. This shortcut gives the same recipe, and matters for text that is compressed already, such as a jar.
func (c *codec) literals(tokens []token, i, at, limit int) (_ []token, n int) {
	n = c.unmatched(at, limit)
	if !c.decoding {
		for k, t := range tokens[i:min(i+n, len(tokens))] {
			if t.dist() > 0 {
				n = k
				break
			}
		}
	}
	n = c.trueFlags(&c.odds.right[0], n)
	if c.decoding {
		for _, b := range c.text[at : at+n] {
			tokens = append(tokens, token(b))
		}
	}
	c.tokens += n
	return tokens, n
}

// spell codes a token without a prediction. It offers the candidates in the chain one by one, then a literal, and then
// any distance.
func (c *codec) spell(t token, at, end int) token {
	m := &c.matcher
	o := &c.odds.tokenOdds
	text := m.text
	maxLen := min(maxMatch, end-at)
	lowest := max(at-window, m.floor)
	afterLiteral := bit(c.marks[uint16(at-1)] == atLiteral)
	refused := 0
	refusedMark := 0
	longest := 0
	a := at - int(m.link[uint16(at)])
	for left := maxCandidates; a >= lowest && left > 0 && maxLen >= m.shortest; left-- {
		if n := common(text, a, at, min(maxLen, 32)); n >= m.shortest {
			c.offers++
			mark, extends := c.marks[uint16(a)], bit(a > 0 && text[a-1] == text[at-1])
			odds := &o.candidate[afterLiteral][extends][min(refused, 2)][refusedMark][bit(n >= longest)+bit(n > longest)]
			if c.flag(&odds[mark][lengthClass[n]], t.dist() == at-a) {
				return c.length(t, at, at-a, maxLen, &o.longest[0])
			}
			refused++
			longest = max(longest, n)
			refusedMark |= bit(mark == atLiteral || mark == atStart || mark == atLast)
		}
		a -= int(m.link[uint16(a)])
	}
	if c.flag(&o.literal[afterLiteral][min(refused, 1)+2*bit(a >= lowest && maxLen >= m.shortest)], t.dist() == 0) {
		return token(text[at])
	}
	dist := c.number(&o.dist, t.dist())
	if dist == 0 || dist > at-lowest {
		c.err = errRecipe
		return token(text[at])
	}
	return c.length(t, at, dist, maxLen, &o.longest[1])
}

// length codes the length of a match, which is usually as long as possible.
func (c *codec) length(t token, at, dist, maxLen int, longest *[2]odds) token {
	n := common(c.text, at-dist, at, maxLen)
	if !c.flag(&longest[bit(n == maxMatch)], t.length() == n) {
		n -= c.number(&c.odds.length, n-t.length())
	}
	if n < 3 {
		c.err = errRecipe
		return token(c.text[at])
	}
	if n == maxMatch && c.flag(&c.odds.odd, t.value() == odd258) {
		return token(dist<<16 | odd258)
	}
	return match(n, dist)
}

func (c *codec) mark(t token, at int) {
	n := t.length()
	if n == 1 {
		c.marks[uint16(at)] = atLiteral
		return
	}
	for i := at + 2; i < at+n-2; i++ {
		c.marks[uint16(i)] = inside
	}
	c.marks[uint16(at+n-2)], c.marks[uint16(at+n-1)] = beforeLast, atLast
	c.marks[uint16(at)], c.marks[uint16(at+1)] = atStart, afterStart
}
