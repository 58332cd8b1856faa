package reflate

// The model of level 1 in Go up to 1.26, with which its linker compresses debug sections. That encoder remembers one
// position for each hash, and only the positions at which it has searched. It searches less often the longer it finds nothing.

const (
	fastBlockSize = 0xffff // the size of its blocks
	fastMargin    = 15     // bytes at the end of a block in which it does not search
	fastHashBits  = 14
)

type fastSearch struct {
	afterMatch bool                      // the last token of this block was a match
	next       int                       // the position of the next search
	skip       int                       // 32 times the distance from one search to the next
	table      [1 << fastHashBits]uint32 // for each hash, 1 + the last position
}

func (f *fastSearch) begin(at int) {
	f.afterMatch = false
	f.next = at
	f.skip = 32
}

// visit remembers a position, and returns the previous one with its hash, or -1.
func (f *fastSearch) visit(text []byte, at int) int {
	slot := &f.table[load32(text, at)*0x1e35a7bd>>(32-fastHashBits)]
	previous := int(*slot) - 1
	*slot = uint32(at + 1)
	return previous
}

// warmUp guesses what the encoder has remembered of the text before a segment.
func (m *matcher) warmUp(start int) {
	clear(m.fast.table[:])
	m.fast.begin(m.floor)
	for at := m.floor; at < start; {
		t := m.predictFast(at, start)
		at, m.fast.afterMatch = at+t.length(), t.dist() > 0
	}
}

func (m *matcher) predictFast(at, end int) token {
	search := &m.fast
	literal := token(m.text[at])
	switch {
	case at >= end-fastMargin, !search.afterMatch && at < search.next:
		return literal
	case search.afterMatch:
		search.visit(m.text, at-1)
		search.next = at + 1
		search.skip = 32
	default:
		search.next = at + search.skip/32
		search.skip += search.skip / 32
		if search.next > end-fastMargin {
			search.next = end
			return literal
		}
	}
	candidate := search.visit(m.text, at)
	if candidate < max(at-window, m.floor) || load32(m.text, candidate) != load32(m.text, at) {
		return literal
	}
	return matchToken(matchLength(m.text, candidate, at, min(maxMatch, end-at)), at-candidate)
}
