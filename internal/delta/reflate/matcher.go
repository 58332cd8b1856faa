package reflate

import "math/bits"

// A model describes a lazy match finder with hash chains.
type model struct {
	name     string
	shortest int // the length of the shortest match: 4 with Go's hash and window, 3 with zlib's
	good     int // after a match of this length, the next position gets a quarter of the tries
	lazy     int // a match of this length is taken without a look at the next position
	nice     int // a match of this length ends the search
	tries    int // the most candidates of a search; 0: the model has no such search
}

const (
	never  = maxMatch + 1
	other  = 0  // the model for encoders that no other model fits
	goFast = 13 // see fast.go
	guided = 14 // see guide.go
)

// A recipe names a model by its index. Split tries them in this order.
var models = [...]model{
	other: {name: "another encoder", shortest: 4},
	{"Go, default level", 4, never, 16, 128, 128},
	{"zlib, level 6", 3, 8, 16, 128, 128},
	{"zlib, level 9", 3, 32, 258, 258, 4096},
	{"Go, level 9", 4, never, 258, 258, 4096},
	{"zlib, level 4", 3, 4, 4, 16, 16},
	{"zlib, level 5", 3, 8, 16, 32, 32},
	{"zlib, level 7", 3, 8, 32, 128, 256},
	{"zlib, level 8", 3, 32, 128, 258, 1024},
	{"Go, level 4", 4, never, 4, 16, 16},
	{"Go, level 5", 4, never, 16, 32, 32},
	{"Go, level 7", 4, never, 32, 128, 256},
	{"Go, level 8", 4, never, 128, 258, 1024},
	goFast: {name: "Go, level 1", shortest: 4},
	guided: {name: "a guide", shortest: 4},
}

// A matcher predicts the tokens of a text.
type matcher struct {
	model
	id     int    // of the model
	hints  []hint // those that predict has not passed
	fast   fastSearch
	text   []byte // with its slack
	floor  int    // no match starts before it
	reach  int    // the longest distance
	mask   uint32 // selects the bytes of a word that are hashed
	hashed int    // the chains have the positions before it
	ahead  token  // the match that made predict return a literal
	steps  int    // work done, in candidates

	head [1 << 17]uint32 // for each hash, 65536 + the last position
	link [1 << 16]uint16 // for each position, the distance to the previous one in its chain
	rank [1 << 16]uint16 // for each position, 1 + the rank of the previous one in its chain
}

func (m *matcher) reset(id int, s *segment) {
	m.model = models[id]
	m.text = s.text[:len(s.text)+slack]
	m.floor = s.floor
	m.hashed = 0
	m.steps = 0
	m.id = id
	m.hints = s.hints
	if id == goFast {
		m.warmUp(s.start)
	}
	m.reach = window
	m.mask = 1<<32 - 1
	if m.shortest == 3 {
		m.reach = window - 262
		m.mask = 1<<24 - 1
	}
	clear(m.head[:])
}

// index extends the chains beyond all matches at a position and the next one. It works in batches, so that its cache
// misses overlap, and skips text that is out of reach.
func (m *matcher) index(at int) {
	text := m.text
	from := max(m.hashed, at-window)
	to := min(at+4096, len(m.text)-slack)
	m.hashed = at + 4096
	if m.shortest == 3 {
		for i := from; i < to; i++ {
			v := load32(text, i)
			m.insert(i, (v<<10^v>>3&0x1fe0^v>>16&255)&0x7fff)
		}
	} else {
		for i := from; i < to; i++ {
			m.insert(i, bits.ReverseBytes32(load32(text, i))*0x1e35a7bd>>15)
		}
	}
	if m.tries > 0 {
		for i, end := uint16(from), uint16(max(from, to)); i != end; i++ {
			m.rank[i] = m.rank[i-m.link[i]] + 1
		}
	}
}

func (m *matcher) insert(i int, hash uint32) {
	previous := m.head[hash]
	this := uint32(i + 1<<16)
	m.head[hash] = this
	m.link[uint16(i)] = uint16(min(this-previous, 1<<16-1))
}

// common returns the length of the match between two positions, up to most.
func common(text []byte, a, b, maxLen int) int {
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
	mask := m.mask
	lowest := max(at-m.reach, m.floor)
	a := at - int(m.link[uint16(at)])
	k := best + 1 - m.shortest
	b := at - int(m.link[uint16(at+k)])
	if min(a, b) < lowest || best >= maxLen {
		return 0
	}
	first := load32(text, at)
	last := load32(text, at+k)
	for left := tries; min(a, b) >= lowest && left > 0; left-- {
		m.steps++
		if (load32(text, a+k)^last)&mask != 0 {
			if (load32(text, b)^first)&mask != 0 || b >= a {
				a -= int(m.link[uint16(a)])
				b -= int(m.link[uint16(b+k)])
				continue
			}
			a = b
		}
		left = tries + 1 - int(m.rank[uint16(at)]-m.rank[uint16(a)])
		if left <= 0 {
			break
		}
		if n := common(text, a, at, maxLen); n > best {
			if n > m.shortest || at-a <= 4096 {
				found = match(n, at-a)
			}
			if n >= min(m.nice, maxLen) {
				break
			}
			best = n
			k = n + 1 - m.shortest
			b, last = at-int(m.link[uint16(at+k)]), load32(text, at+k)
		} else if b >= a {
			b -= int(m.link[uint16(b+k)])
		}
		a -= int(m.link[uint16(a)])
	}
	return found
}

// unmatched returns how many positions in a row certainly have no match, up to most. It looks only at the first candidate
// of each, and has no branch that is hard to predict.
func (m *matcher) unmatched(at, limit int) int {
	text := m.text
	mask := m.mask
	reach := m.reach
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
	switch m.id {
	case goFast:
		return m.predictFast(at, end)
	case guided:
		return m.predictGuided(at, end)
	}
	here := m.ahead
	m.ahead = 0
	if here == 0 {
		if int(m.link[uint16(at)]) > m.reach {
			return token(m.text[at])
		}
		here = m.find(at, m.shortest-1, min(maxMatch, end-at), m.tries)
		if here == 0 {
			return token(m.text[at])
		}
	}
	if n := here.length(); n < m.lazy {
		tries := m.tries
		if n >= m.good {
			tries /= 4
		}
		m.ahead = m.find(at+1, n, min(maxMatch, end-at-1), tries)
		if m.ahead != 0 {
			return token(m.text[at])
		}
	}
	return here
}
