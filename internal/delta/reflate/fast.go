package reflate

// The model of level 1 in Go up to 1.26, with which its linker compresses debug sections. That encoder remembers one
// position for each hash, and only the positions at which it has searched. It searches less often the longer it finds nothing.

const (
	fastBlock  = 0xffff // the size of its blocks
	fastMargin = 15     // bytes at the end of a block in which it does not search
	fastBits   = 14
)

type fastSearch struct {
	matched bool                  // the last token of this block was a match
	next    int                   // the position of the next search
	misses  int                   // 32 times the distance from one search to the next
	seen    [1 << fastBits]uint32 // for each hash, 1 + the last position
}

func (f *fastSearch) begin(at int) {
	f.matched = false
	f.next = at
	f.misses = 32
}

// visit remembers a position, and returns the previous one with its hash, or -1.
func (f *fastSearch) visit(text []byte, at int) int {
	slot := &f.seen[load32(text, at)*0x1e35a7bd>>(32-fastBits)]
	previous := int(*slot) - 1
	*slot = uint32(at + 1)
	return previous
}

// warmUp guesses what the encoder has remembered of the text before a segment.
func (m *matcher) warmUp(start int) {
	clear(m.fast.seen[:])
	m.fast.begin(m.floor)
	for at := m.floor; at < start; {
		t := m.predictFast(at, start)
		at, m.fast.matched = at+t.length(), t.dist() > 0
	}
}

func (m *matcher) predictFast(at, end int) token {
	f := &m.fast
	literal := token(m.text[at])
	switch {
	case at >= end-fastMargin, !f.matched && at < f.next:
		return literal
	case f.matched:
		f.visit(m.text, at-1)
		f.next = at + 1
		f.misses = 32
	default:
		f.next = at + f.misses/32
		f.misses += f.misses / 32
		if f.next > end-fastMargin {
			f.next = end
			return literal
		}
	}
	a := f.visit(m.text, at)
	if a < max(at-window, m.floor) || load32(m.text, a) != load32(m.text, at) {
		return literal
	}
	return match(common(m.text, a, at, min(maxMatch, end-at)), at-a)
}
