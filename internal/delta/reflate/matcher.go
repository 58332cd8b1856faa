package reflate

import "math/bits"

// A model has the parameters of one compression level of an encoder, such as zlib at level 6. With them, a
// matcher finds the same matches as that encoder.
//
// These encoders use hash chains. A chain links all positions of the text whose first bytes have the same
// hash, from the nearest one backwards. To find a match, the encoder tries the positions in the chain as
// candidates, and keeps the longest. The search is lazy: before the encoder takes a match, it also searches at
// the next position. If the match there is longer, it writes a literal instead.
type model struct {
	name       string
	minLength  int // the length of the shortest match, which also selects the hash and window: 4 for Go, 3 for zlib
	goodLength int // after a match of this length, the search at the next position gets a quarter of the tries
	lazyLength int // a match of this length is taken without a search at the next position
	niceLength int // a match of this length ends the search
	maxTries   int // the maximum number of candidates in a search, or 0 if the model does not search chains
}

const (
	// neverGood is a goodLength that no match reaches.
	neverGood = maxMatch + 1
	// zlibLookahead is the part of the window that zlib does not use for distances.
	zlibLookahead = 262
	// maxShortDistance is the longest distance at which the encoders take a match of only minLength bytes.
	maxShortDistance = 4096
	// chainBatch is the number of positions by which extendChains works ahead.
	chainBatch = 4096
	// zlibMinLength is the minLength of the models of zlib.
	zlibMinLength = 3
)

// noMatch is the result of a search that has found no match.
const noMatch token = 0

// The indexes of the models that do not search chains.
const (
	genericModel = 0  // predicts nothing, for encoders that no other model fits: see codec.spellToken
	goFastModel  = 13 // see fast.go
	guidedModel  = 14 // see guide.go
)

// models lists all models. A recipe names a model by its index, so the list is part of the format. Split tries
// the models in this order. The numbers are minLength, goodLength, lazyLength, niceLength and maxTries.
var models = [...]model{
	genericModel: {name: "another encoder", minLength: 4},
	{"Go, default level", 4, neverGood, 16, 128, 128},
	{"zlib, level 6", 3, 8, 16, 128, 128},
	{"zlib, level 9", 3, 32, 258, 258, 4096},
	{"Go, level 9", 4, neverGood, 258, 258, 4096},
	{"zlib, level 4", 3, 4, 4, 16, 16},
	{"zlib, level 5", 3, 8, 16, 32, 32},
	{"zlib, level 7", 3, 8, 32, 128, 256},
	{"zlib, level 8", 3, 32, 128, 258, 1024},
	{"Go, level 4", 4, neverGood, 4, 16, 16},
	{"Go, level 5", 4, neverGood, 16, 32, 32},
	{"Go, level 7", 4, neverGood, 32, 128, 256},
	{"Go, level 8", 4, neverGood, 128, 258, 1024},
	goFastModel: {name: "Go, level 1", minLength: 4},
	guidedModel: {name: "a guide", minLength: 4},
}

// A matcher predicts the tokens that an encoder has chosen for the text of a segment. A token is either a
// literal byte, or a match that repeats earlier text.
type matcher struct {
	model
	modelID int // the index of the model in models

	// hints is for guidedModel. It has the matches of the guide, another blob of the same text, that predict
	// has not passed yet.
	hints []hint
	fast  fastSearch // for goFastModel

	// text is the segment's text, followed by slack spare bytes, so that its end can be read as whole words.
	text        []byte
	floor       int // the first position to which a match may refer
	maxDistance int
	hashMask    uint32 // selects the bytes of a word that are hashed
	indexedEnd  int    // the chains contain the positions before this one
	deferred    token  // the longer match at the next position, if predict has just returned a literal because of it
	steps       int    // the number of candidates tried, which Probe uses as a measure of work

	// These tables form the hash chains. link and rank are indexed by the low 16 bits of a position.

	// head has the last position for each hash, plus 65536. So an empty entry is too far away for any match.
	head [1 << 17]uint32
	// link has the distance from each position to the previous one in its chain.
	link [1 << 16]uint16
	// rank numbers the positions of each chain consecutively. The difference of two ranks is the number of links between
	// the two positions.
	rank [1 << 16]uint16
}

// reset prepares the matcher for a pass over a segment, with the model that has the given index.
func (m *matcher) reset(id int, s *segment) {
	m.model = models[id]
	m.text = s.text[:len(s.text)+slack]
	m.floor = s.floor
	m.indexedEnd = 0
	m.steps = 0
	m.modelID = id
	m.hints = s.hints
	if id == goFastModel {
		m.warmUp(s.start)
	}

	m.maxDistance = window
	m.hashMask = 1<<32 - 1
	if m.minLength == zlibMinLength {
		m.maxDistance = window - zlibLookahead
		m.hashMask = 1<<24 - 1
	}
	clear(m.head[:])
}

// extendChains adds positions to the chains, up to chainBatch positions after at. Before a search at some
// position, the chains must cover the longest possible match there and at the next position.
//
// It works in batches, so that the processor can wait for several cache misses at once. It skips text that is
// too far back for any match.
func (m *matcher) extendChains(at int) {
	text := m.text
	from := max(m.indexedEnd, at-window)
	to := min(at+chainBatch, len(m.text)-slack)
	m.indexedEnd = at + chainBatch

	if m.minLength == zlibMinLength {
		for i := from; i < to; i++ {
			m.insert(i, zlibHash(load32(text, i)))
		}
	} else {
		for i := from; i < to; i++ {
			m.insert(i, goHash(load32(text, i)))
		}
	}

	// Only find needs the ranks.
	if m.maxTries > 0 {
		for i := from; i < to; i++ {
			previous := i - m.linkAt(i)
			m.rank[uint16(i)] = m.rank[uint16(previous)] + 1
		}
	}
}

// zlibHash is zlib's hash of the first 3 bytes of a little-endian word.
func zlibHash(word uint32) uint32 {
	b0, b1, b2 := word&255, (word>>8)&255, (word>>16)&255
	return (b0<<10 ^ b1<<5 ^ b2) & 0x7fff
}

// goHash is Go's hash of the 4 bytes of a little-endian word.
func goHash(word uint32) uint32 { return (bits.ReverseBytes32(word) * 0x1e35a7bd) >> 15 }

// linkAt returns the distance from a position to the previous one in its chain.
func (m *matcher) linkAt(pos int) int { return int(m.link[uint16(pos)]) }

// linksBetween returns the number of links that lead from pos back to an earlier position of its chain.
func (m *matcher) linksBetween(pos, earlier int) int {
	return int(m.rank[uint16(pos)] - m.rank[uint16(earlier)])
}

// hasBytesAt reports whether the text at pos has those bytes of word that mask selects.
func hasBytesAt(text []byte, pos int, word, mask uint32) bool {
	return (load32(text, pos)^word)&mask == 0
}

// insert adds position i to the front of the chain for its hash.
func (m *matcher) insert(i int, hash uint32) {
	previous := m.head[hash]
	current := uint32(i + 1<<16)
	m.head[hash] = current
	m.link[uint16(i)] = uint16(min(current-previous, 1<<16-1))
}

// matchLength returns the number of equal bytes at the positions a and b of text, up to maxLen. It reads whole
// words, so text needs its slack.
func matchLength(text []byte, a, b, maxLen int) int {
	for n := 0; n < maxLen; n += 8 {
		if x := load64(text, a+n) ^ load64(text, b+n); x != 0 {
			return min(n+bits.TrailingZeros64(x)>>3, maxLen)
		}
	}
	return maxLen
}

// find searches for a match at the position at that has more than bestLength and at most maxLen bytes. It
// considers as many candidates of the chain as tries allows. It returns the longest match, or the nearest of
// several equally long ones, or noMatch if there is none.
//
// The result is the same as from a plain walk along the chain, but find takes a shortcut. A longer match must
// agree in two places, and each place has its own chain:
//   - its first minLength bytes, whose chain yields candidate;
//   - its tail, the minLength bytes up to and including the byte that makes it longer. That chain yields
//     tailCandidate, which is also given as the position at which the match would begin.
//
// find walks both chains at once, and stops at the end of the shorter one.
func (m *matcher) find(at, bestLength, maxLen, tries int) (found token) {
	text := m.text
	mask := m.hashMask
	lowest := max(at-m.maxDistance, m.floor)

	candidate := at - m.linkAt(at)
	tailOffset := bestLength + 1 - m.minLength
	tailCandidate := at - m.linkAt(at+tailOffset)
	if min(candidate, tailCandidate) < lowest || bestLength >= maxLen {
		return noMatch
	}

	firstWord := load32(text, at)
	tailWord := load32(text, at+tailOffset)
	for triesLeft := tries; min(candidate, tailCandidate) >= lowest && triesLeft > 0; triesLeft-- {
		m.steps++
		if !hasBytesAt(text, candidate+tailOffset, tailWord, mask) {
			// The candidate can't be longer. If tailCandidate is further back in the same chain, all candidates
			// between the two have the wrong tail too, so jump over them.
			canJump := hasBytesAt(text, tailCandidate, firstWord, mask) && tailCandidate < candidate
			if !canJump {
				candidate -= m.linkAt(candidate)
				tailCandidate -= m.linkAt(tailCandidate + tailOffset)
				continue
			}
			candidate = tailCandidate
		}

		// The plain walk would have spent one try on each candidate before this one, even those jumped over.
		triesLeft = tries - (m.linksBetween(at, candidate) - 1)
		if triesLeft <= 0 {
			break
		}

		length := matchLength(text, candidate, at, maxLen)
		if length > bestLength {
			if dist := at - candidate; length > m.minLength || dist <= maxShortDistance {
				found = matchToken(length, dist)
			}
			if length >= min(m.niceLength, maxLen) {
				break
			}

			// From now on a match must be longer than this one, so it has another tail.
			bestLength = length
			tailOffset = bestLength + 1 - m.minLength
			tailCandidate = at - m.linkAt(at+tailOffset)
			tailWord = load32(text, at+tailOffset)
		} else if tailCandidate >= candidate {
			// The tail's chain has fallen behind, so it advances too.
			tailCandidate -= m.linkAt(tailCandidate + tailOffset)
		}
		candidate -= m.linkAt(candidate)
	}
	return found
}

// countUnmatched returns how many consecutive positions, from at on, certainly have no match. It returns at
// most limit.
//
// To be fast, it compares only the first candidate of each position, and stops at any position that has a
// second one. So it has no branch that is hard to predict.
func (m *matcher) countUnmatched(at, limit int) int {
	text := m.text
	mask := m.hashMask
	reach := m.maxDistance

	for i := at; i < at+limit; i++ {
		distance := m.linkAt(i)
		candidate := max(i-distance, 0)
		hasSecond := distance+m.linkAt(candidate) <= reach
		if hasSecond || hasBytesAt(text, candidate, load32(text, i), mask) {
			return i - at
		}
	}
	return limit
}

// predict returns the token that the model's encoder would write at the position at, in a block that ends at
// end. It must be called for the tokens in order.
func (m *matcher) predict(at, end int) token {
	switch m.modelID {
	case goFastModel:
		return m.predictFast(at, end)
	case guidedModel:
		return m.predictGuided(at, end)
	}

	// Find the match at this position, unless the previous call has already found it. Without a match, the
	// prediction is the literal token(m.text[at]).
	current := m.deferred
	m.deferred = noMatch
	if current == noMatch {
		if m.linkAt(at) > m.maxDistance { // even the nearest candidate is too far back
			return token(m.text[at])
		}
		current = m.find(at, m.minLength-1, min(maxMatch, end-at), m.maxTries)
		if current == noMatch {
			return token(m.text[at])
		}
	}

	// If the next position has a longer match, the encoder writes a literal now, and considers that match
	// next.
	if n := current.length(); n < m.lazyLength {
		tries := m.maxTries
		if n >= m.goodLength {
			tries /= 4
		}
		m.deferred = m.find(at+1, n, min(maxMatch, end-at-1), tries)
		if m.deferred != noMatch {
			return token(m.text[at])
		}
	}
	return current
}
