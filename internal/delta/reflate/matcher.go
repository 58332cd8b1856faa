package reflate

import "math/bits"

// A model describes a lazy match finder with hash chains.
type model struct {
	name       string
	minLength  int // the length of the shortest match: 4 with Go's hash and window, 3 with zlib's
	goodLength int // after a match of this length, the next position gets a quarter of the tries
	lazyLength int // a match of this length is taken without a look at the next position
	niceLength int // a match of this length ends the search
	maxTries   int // the most candidates of a search; 0: the model has no such search
}

const (
	neverGood    = maxMatch + 1
	genericModel = 0  // the model for encoders that no other model fits
	goFastModel  = 13 // see fast.go
	guidedModel  = 14 // see guide.go
)

// A recipe names a model by its index. Split tries them in this order.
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

// A matcher predicts the tokens of a text.
type matcher struct {
	model
	modelID     int    // of the model
	hints       []hint // those that predict has not passed
	fast        fastSearch
	text        []byte // with its slack
	floor       int    // no match starts before it
	maxDistance int    // the longest distance
	hashMask    uint32 // selects the bytes of a word that are hashed
	indexedEnd  int    // the chains have the positions before it
	deferred    token  // the match that made predict return a literal
	steps       int    // work done, in candidates

	head [1 << 17]uint32 // for each hash, 65536 + the last position
	link [1 << 16]uint16 // for each position, the distance to the previous one in its chain
	rank [1 << 16]uint16 // for each position, 1 + the rank of the previous one in its chain
}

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
	if m.minLength == 3 {
		m.maxDistance = window - 262
		m.hashMask = 1<<24 - 1
	}
	clear(m.head[:])
}

// extendChains extends the chains beyond all matches at a position and the next one. It works in batches, so that its cache
// misses overlap, and skips text that is out of reach.
func (m *matcher) extendChains(at int) {
	text := m.text
	from := max(m.indexedEnd, at-window)
	to := min(at+4096, len(m.text)-slack)
	m.indexedEnd = at + 4096
	if m.minLength == 3 {
		for i := from; i < to; i++ {
			v := load32(text, i)
			m.insert(i, (v<<10^v>>3&0x1fe0^v>>16&255)&0x7fff)
		}
	} else {
		for i := from; i < to; i++ {
			m.insert(i, bits.ReverseBytes32(load32(text, i))*0x1e35a7bd>>15)
		}
	}
	if m.maxTries > 0 {
		for i, end := uint16(from), uint16(max(from, to)); i != end; i++ {
			m.rank[i] = m.rank[i-m.link[i]] + 1
		}
	}
}

func (m *matcher) insert(i int, hash uint32) {
	previous := m.head[hash]
	current := uint32(i + 1<<16)
	m.head[hash] = current
	m.link[uint16(i)] = uint16(min(current-previous, 1<<16-1))
}

// matchLength returns the length of the match between two positions, up to most.
func matchLength(text []byte, a, b, maxLen int) int {
	for n := 0; n < maxLen; n += 8 {
		if x := load64(text, a+n) ^ load64(text, b+n); x != 0 {
			return min(n+bits.TrailingZeros64(x)>>3, maxLen)
		}
	}
	return maxLen
}

// find returns the nearest of the longest matches among the first tries candidates, or 0 if none is longer than best.
//
// A longer match must be in two chains: that of the first bytes, and that of the bytes which end at offset best. So find
// walks both at once, and stops at the end of the shorter one. The ranks tell how many candidates it has skipped. The
// result is the same as that of a walk along the first chain alone.
func (m *matcher) find(at, best, maxLen, tries int) (found token) {
	text := m.text
	mask := m.hashMask
	lowest := max(at-m.maxDistance, m.floor)
	candidate := at - int(m.link[uint16(at)])
	tailOffset := best + 1 - m.minLength
	tailCandidate := at - int(m.link[uint16(at+tailOffset)])
	if min(candidate, tailCandidate) < lowest || best >= maxLen {
		return 0
	}
	firstWord := load32(text, at)
	tailWord := load32(text, at+tailOffset)
	for triesLeft := tries; min(candidate, tailCandidate) >= lowest && triesLeft > 0; triesLeft-- {
		m.steps++
		if (load32(text, candidate+tailOffset)^tailWord)&mask != 0 {
			if (load32(text, tailCandidate)^firstWord)&mask != 0 || tailCandidate >= candidate {
				candidate -= int(m.link[uint16(candidate)])
				tailCandidate -= int(m.link[uint16(tailCandidate+tailOffset)])
				continue
			}
			candidate = tailCandidate
		}
		triesLeft = tries + 1 - int(m.rank[uint16(at)]-m.rank[uint16(candidate)])
		if triesLeft <= 0 {
			break
		}
		if n := matchLength(text, candidate, at, maxLen); n > best {
			if n > m.minLength || at-candidate <= 4096 {
				found = matchToken(n, at-candidate)
			}
			if n >= min(m.niceLength, maxLen) {
				break
			}
			best = n
			tailOffset = n + 1 - m.minLength
			tailCandidate, tailWord = at-int(m.link[uint16(at+tailOffset)]), load32(text, at+tailOffset)
		} else if tailCandidate >= candidate {
			tailCandidate -= int(m.link[uint16(tailCandidate+tailOffset)])
		}
		candidate -= int(m.link[uint16(candidate)])
	}
	return found
}

// countUnmatched returns how many positions in a row certainly have no match, up to most. It looks only at the first candidate
// of each, and has no branch that is hard to predict.
func (m *matcher) countUnmatched(at, limit int) int {
	text := m.text
	mask := m.hashMask
	reach := m.maxDistance
	for i := at; i < at+limit; i++ {
		distance := int(m.link[uint16(i)])
		candidate := max(i-distance, 0)
		hasSecond := distance+int(m.link[uint16(candidate)]) <= reach
		if hasSecond || (load32(text, candidate)^load32(text, i))&mask == 0 {
			return i - at
		}
	}
	return limit
}

// predict returns the token at a position of a block that ends at end.
func (m *matcher) predict(at, end int) token {
	switch m.modelID {
	case goFastModel:
		return m.predictFast(at, end)
	case guidedModel:
		return m.predictGuided(at, end)
	}
	current := m.deferred
	m.deferred = 0
	if current == 0 {
		if int(m.link[uint16(at)]) > m.maxDistance {
			return token(m.text[at])
		}
		current = m.find(at, m.minLength-1, min(maxMatch, end-at), m.maxTries)
		if current == 0 {
			return token(m.text[at])
		}
	}
	if n := current.length(); n < m.lazyLength {
		tries := m.maxTries
		if n >= m.goodLength {
			tries /= 4
		}
		m.deferred = m.find(at+1, n, min(maxMatch, end-at-1), tries)
		if m.deferred != 0 {
			return token(m.text[at])
		}
	}
	return current
}
