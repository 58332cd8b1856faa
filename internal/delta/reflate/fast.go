package reflate

// This file has the model of Go's encoder at level 1, up to Go 1.26. crane and ko compress layers with it,
// and Go's linker debug sections. A model imitates an encoder, in order to predict its tokens: literal bytes, and
// matches that repeat earlier text.
//
// That encoder has no hash chains. For each hash of 4 bytes it remembers only the last position, and only of
// the positions at which it has searched. The longer it finds no match, the more positions it skips between
// searches. The model repeats these steps, so it predicts the same tokens.

const (
	fastBlockSize = 0xffff // the number of bytes of text in each of its full blocks
	fastMargin    = 15     // the number of bytes at the end of a block in which it does not search
	fastHashBits  = 14
	fastSkipScale = 32 // see fastSearch.skip
)

// fastSearch is the state of that encoder.
type fastSearch struct {
	afterMatch bool // the previous token of this block was a match
	next       int  // the position of the next search
	skip       int  // the distance from one search to the next, times fastSkipScale

	// table has the last position plus 1 for each hash, or 0 if there is none.
	table [1 << fastHashBits]uint32
}

// begin starts a block at the given position. The table is kept from one block to the next.
func (f *fastSearch) begin(at int) {
	f.afterMatch = false
	f.next = at
	f.skip = fastSkipScale
}

// visit records a position in the table. It returns the previous position with the same hash, or -1.
func (f *fastSearch) visit(text []byte, at int) int {
	hash := (load32(text, at) * 0x1e35a7bd) >> (32 - fastHashBits) // the encoder's own hash
	slot := &f.table[hash]
	previous := int(*slot) - 1
	*slot = uint32(at + 1)
	return previous
}

// warmUp fills the table by running the model over the text from m.floor, the first position to which a match may
// refer, to start. The real encoder may have seen more text before that, so this only approximates its table.
func (m *matcher) warmUp(start int) {
	clear(m.fast.table[:])
	m.fast.begin(m.floor)
	for at := m.floor; at < start; {
		t := m.predictFast(at, start)
		at += t.length()
		m.fast.afterMatch = t.dist() > 0
	}
}

// predictFast returns the token that this encoder would write at the position at, in a block that ends at end.
// The caller must set m.fast.afterMatch after each token.
func (m *matcher) predictFast(at, end int) token {
	search := &m.fast
	literal := token(m.text[at])
	if at >= end-fastMargin {
		return literal
	}

	switch {
	case search.afterMatch:
		// After a match, the encoder records the match's last byte, and searches again at once.
		search.visit(m.text, at-1)
		search.next = at + 1
		search.skip = fastSkipScale
	case at < search.next:
		// The encoder skips this position.
		return literal
	default:
		// Search here, and step a little further to the next search than the last time.
		step := search.skip / fastSkipScale
		search.next = at + step
		search.skip += step
		if search.next > end-fastMargin {
			// If the next search would be in the margin, the encoder omits this one too, and ends with literals.
			search.next = end
			return literal
		}
	}

	candidate := search.visit(m.text, at)
	isInReach := candidate >= max(at-window, m.floor)
	if !isInReach || load32(m.text, candidate) != load32(m.text, at) {
		return literal
	}
	length := matchLength(m.text, candidate, at, min(maxMatch, end-at))
	return matchToken(length, at-candidate)
}
