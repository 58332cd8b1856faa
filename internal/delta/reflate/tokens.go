package reflate

// This file codes the tokens of a block: its literals and matches. To code a value means to write it to the recipe
// when encoding, and to read it from there when decoding. The same functions do both.
//
// A model imitates the blob's encoder, and predicts each token. A right prediction costs one flag. Any other token is
// spelled out, mostly by choosing among candidates: the earlier positions whose first bytes have the same hash, which
// are linked in a hash chain. Each flag is coded with odds, a probability that is learned from earlier flags.

// A mark records where a position of the text lies within its token. Fast encoders put only some positions
// into their hash tables, mostly those near the ends of tokens. So the mark of a candidate is a good predictor
// of whether such an encoder has used it for a match.
const (
	markInside     = iota // in a match, but none of the following
	markLiteral           // a literal
	markStart             // the first byte of a match
	markAfterStart        // the second byte of a match
	markBeforeLast        // the byte before the last of a match
	markLast              // the last byte of a match
	numMarks
)

// maxCandidates is the maximum number of positions in a hash chain that spellToken considers.
const maxCandidates = 48

const (
	// checkEvery is the number of tokens between two calls of codec.checkPass.
	checkEvery = 256
	// minLiteralRun is the number of literals in a row after which more of them are likely.
	minLiteralRun = 8
	// freeMisses is the number of wrong predictions that are always allowed, in addition to one in every
	// codec.tolerance tokens. After more than that, the model is given up.
	freeMisses = 16
)

// lengthClass maps the length of a candidate's match, up to 32, to one of 8 classes that share their odds. The
// classes are: up to 4, 5, 6, 7, 8 to 11, 12 to 15, 16 to 31, and 32.
var lengthClass = [33]uint8{5: 1, 2, 3, 4, 4, 4, 4, 5, 5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 6, 6, 6, 6, 6, 6, 6, 6, 6, 7}

// tokenOdds has the probabilities for coding tokens. Each array index is a fact that both the encoder and the
// decoder have at that point, so the coder learns a separate probability for each combination of facts.
type tokenOdds struct {
	// predictionRight is for the flag that the model's prediction is right, by whether the previous one was wrong.
	predictionRight [2]odds

	// candidate is for the flag that the token is a match with the offered candidate. Its indexes are:
	//   - whether the previous token was a literal,
	//   - whether the bytes before the candidate and before the token are equal too,
	//   - how many candidates were refused before: 0, 1 or more,
	//   - whether one of those had a mark that encoders prefer,
	//   - whether this match is shorter than, as long as, or longer than the longest refused one,
	//   - the mark of the candidate,
	//   - the lengthClass of its match.
	candidate [2][2][3][2][3][numMarks][8]odds

	// literal is for the flag that the token is a literal. The first index is whether the previous token was one. The
	// second combines whether any candidate was refused, and whether the chain has further candidates.
	literal [2][4]odds

	// longest is for the flag that a match is as long as possible. The first index is 0 for an offered candidate, and 1
	// for any other distance. The second is whether the possible length is maxMatch.
	longest [2][2]odds

	altLength258 odds       // for the flag that a match has this value
	dist         numberOdds // for a distance that was not offered
	length       numberOdds // for the number of bytes by which a match is shorter than possible
}

// codeTokens codes the tokens for the text from c.at to end. When encoding, tokens has them. When decoding, it
// appends them to tokens. It returns errMisfit if too many predictions are wrong.
//
// For each token, it codes a flag that states whether the model's prediction is right. Only if it is wrong, or
// the model makes no predictions, does spellToken code the token itself.
func (c *codec) codeTokens(tokens []token, end int) ([]token, error) {
	m := &c.matcher
	wasWrong := false // about the latest prediction
	m.deferred = noMatch
	m.fast.begin(c.at)

	lastMatchEnd := c.at
	for i, at := 0, c.at; at < end; i++ {
		if i%checkEvery == 0 {
			c.at = at
			if c.decoding {
				tokens = reserve(tokens, checkEvery, maxTokens+checkEvery)
			}
			if err := c.checkPass(); err != nil {
				return nil, err
			}
		}
		if at+maxMatch+1 >= m.indexedEnd {
			m.extendChains(at)
		}

		if !wasWrong && m.expectsLiteralRun(at-lastMatchEnd) {
			var n int
			tokens, n = c.codeLiteralRun(tokens, i, at, m.maxLiteralRun(i, at, end))
			i += n
			at += n
		}

		var t token
		if !c.decoding {
			t = tokens[i]
		}
		// genericModel predicts nothing, so each token is spelled out.
		if m.modelID == genericModel {
			t = c.spellToken(t, at, end)
			c.markToken(t, at)
		} else {
			t, wasWrong = c.codePredicted(t, at, end, wasWrong)
			if wasWrong && c.exceedsTolerance() {
				return nil, errMisfit
			}
		}

		if c.decoding {
			tokens = append(tokens, t)
		}
		at += t.length()
		m.fast.afterMatch = t.dist() > 0
		if t.dist() > 0 {
			lastMatchEnd = at
		}
		c.tokenCount++
	}

	c.at = end
	return tokens, c.err
}

// codePredicted codes whether the model predicts the token t at the position at, and spells it out if not.
func (c *codec) codePredicted(t token, at, end int, previousWasWrong bool) (_ token, isWrong bool) {
	predicted := c.predict(at, end)
	if c.codeFlag(&c.odds.predictionRight[bit(previousWasWrong)], t == predicted) {
		return predicted, false
	}

	t = c.spellToken(t, at, end)
	c.deferred = noMatch // the match that the model has planned for the next position assumed its own prediction
	c.mispredicted++
	return t, true
}

// exceedsTolerance reports whether so many predictions were wrong that the model should be given up.
func (c *codec) exceedsTolerance() bool {
	return c.tolerance > 0 && c.mispredicted > freeMisses+c.tokenCount/c.tolerance
}

// expectsLiteralRun reports whether codeLiteralRun is worth a try, after the given number of literals in a row. It
// needs a model that searches hash chains, and that has not already found a match for the next position.
func (m *matcher) expectsLiteralRun(literals int) bool {
	searchesChains := m.maxTries > 0
	return literals >= minLiteralRun && m.deferred == noMatch && searchesChains
}

// maxLiteralRun returns the limit for a run that begins with token i, at the position at. The same round of
// codeTokens codes one more token after the run, so the limit leaves room for it.
func (m *matcher) maxLiteralRun(i, at, end int) int {
	untilBlockEnd := end - at
	untilCheck := checkEvery - i%checkEvery
	untilExtendChains := m.indexedEnd - maxMatch - 1 - at
	return min(untilBlockEnd, untilCheck, untilExtendChains) - 1
}

// codeLiteralRun codes up to limit literals that a model with hash chains predicts correctly. The run begins
// with token i, at the position at. It returns tokens, with the literals appended when decoding, and their
// number.
//
// This is only a shortcut, and gives the same recipe as the loop in codeTokens. It matters for text that is
// already compressed, such as a jar, which is almost all literals.
func (c *codec) codeLiteralRun(tokens []token, i, at, limit int) (_ []token, n int) {
	n = c.countUnmatched(at, limit)
	// Where no match is possible, the model predicts a literal. The run ends where the real token is a match.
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

// spellToken codes the token at the position at without a prediction, as a series of questions with a flag for
// each answer. First it offers the candidates in the hash chain one by one: is the token a match with this
// candidate? If all are refused, it asks whether the token is a literal. If not, it codes the distance as a
// number.
//
// Like all methods that code, it ignores t when decoding, and returns the token. If the decoded values are
// invalid, it sets c.err, and returns a literal so that the caller can continue until its next check.
func (c *codec) spellToken(t token, at, end int) token {
	o := &c.odds.tokenOdds
	maxLen := min(maxMatch, end-at)
	lowest := max(at-window, c.floor) // the first position to which a match may refer

	offers := c.offerCandidates(t, at, lowest, maxLen)
	if offers.isAccepted {
		return c.codeLength(t, at, offers.dist, maxLen, &o.longest[0])
	}

	literalOdds := &o.literal[bit(c.followsLiteral(at))][bit(offers.anyRefused)+2*bit(offers.hasMore)]
	if c.codeFlag(literalOdds, t.dist() == 0) {
		return token(c.text[at])
	}

	dist := c.codeNumber(&o.dist, t.dist())
	if dist == 0 || dist > at-lowest {
		c.err = errRecipe
		return token(c.text[at])
	}
	return c.codeLength(t, at, dist, maxLen, &o.longest[1])
}

func (c *codec) followsLiteral(at int) bool { return c.marks[uint16(at-1)] == markLiteral }

// offerResult is the outcome of offerCandidates.
type offerResult struct {
	isAccepted bool // the token is a match with one of the candidates
	dist       int  // the distance of that candidate

	// These are set only if no candidate was accepted.
	anyRefused bool // at least one was offered
	hasMore    bool // the chain goes on after maxCandidates
}

// offerCandidates walks the hash chain of the position at, back to lowest. For each candidate with a match that is
// long enough, it codes whether t has that distance. It stops at the first one that t has.
func (c *codec) offerCandidates(t token, at, lowest, maxLen int) offerResult {
	if maxLen < c.minLength {
		return offerResult{}
	}
	text := c.text
	afterLiteral := bit(c.followsLiteral(at))

	// These describe the candidates that were refused so far: see tokenOdds.candidate.
	refused := 0
	refusedPreferredMark := 0
	longestRefused := 0
	candidate := at - c.linkAt(at)
	for triesLeft := maxCandidates; candidate >= lowest && triesLeft > 0; triesLeft-- {
		if n := matchLength(text, candidate, at, min(maxLen, 32)); n >= c.minLength {
			c.offers++
			mark := c.marks[uint16(candidate)]
			extendsBack := bit(candidate > 0 && text[candidate-1] == text[at-1])
			lengthRank := bit(n >= longestRefused) + bit(n > longestRefused)
			odds := &c.odds.candidate[afterLiteral][extendsBack][min(refused, 2)][refusedPreferredMark][lengthRank]
			if dist := at - candidate; c.codeFlag(&odds[mark][lengthClass[n]], t.dist() == dist) {
				return offerResult{isAccepted: true, dist: dist}
			}

			refused++
			longestRefused = max(longestRefused, n)
			refusedPreferredMark |= bit(mark == markLiteral || mark == markStart || mark == markLast)
		}
		candidate -= c.linkAt(candidate)
	}
	return offerResult{anyRefused: refused > 0, hasMore: candidate >= lowest}
}

// codeLength codes the length of a match with a known distance, and returns the token. A match is usually as
// long as the text allows, so that takes only a flag. Otherwise the difference follows as a number.
func (c *codec) codeLength(t token, at, dist, maxLen int, longest *[2]odds) token {
	n := matchLength(c.text, at-dist, at, maxLen)
	if !c.codeFlag(&longest[bit(n == maxMatch)], t.length() == n) {
		n -= c.codeNumber(&c.odds.length, n-t.length())
	}
	if n < minMatch {
		c.err = errRecipe
		return token(c.text[at])
	}

	if n == maxMatch && c.codeFlag(&c.odds.altLength258, t.value() == altLength258) {
		return token(dist<<16 | altLength258)
	}
	return matchToken(n, dist)
}

// markToken records the marks for the positions that a token covers.
func (c *codec) markToken(t token, at int) {
	n := t.length()
	if n == 1 {
		c.marks[uint16(at)] = markLiteral
		return
	}

	for i := at + 2; i < at+n-2; i++ {
		c.marks[uint16(i)] = markInside
	}

	// The order matters: in a match of 3 bytes, the middle one gets markAfterStart.
	c.marks[uint16(at+n-2)] = markBeforeLast
	c.marks[uint16(at+n-1)] = markLast
	c.marks[uint16(at)] = markStart
	c.marks[uint16(at+1)] = markAfterStart
}
