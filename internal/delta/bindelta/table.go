package bindelta

// Programs contain tables of addresses, such as the lists of their functions or relocations. In a new version,
// every row of such a table changes, and all rows look alike. So the number of equal bytes does not show which
// rows of the base belong to which rows of the frame.
//
// The search in this file subtracts the words of the base from those of the frame instead. On the right
// diagonal (offset in the base minus position in the frame), the addresses have all moved by the same few
// amounts, so there are few distinct differences. Their number is called the variety.
const (
	// rowSize is a multiple of the usual sizes of a row.
	rowSize = 24
	// tableWindow is the number of bytes that are compared to rate a diagonal.
	tableWindow = 384
	// lowVariety is the variety up to which the current diagonal is kept without a search.
	lowVariety = 28
	// maxVariety is the variety at which the rating of the current diagonal stops counting.
	maxVariety = 4 * lowVariety
	// maxTableFailures limits tableSearch.failures.
	maxTableFailures = 7
)

// tableSearch is the state of the search in tables, for one frame.
type tableSearch struct {
	// nextAttempt is the position in the frame before which no search is made.
	nextAttempt int
	// failures counts the failed attempts in a row. Each failure doubles the range of the base that the next
	// attempt searches, and the number of bytes that are skipped before that attempt.
	failures int
	// diagonalsTried counts the diagonals that have been rated, to limit the work.
	diagonalsTried int
	// baseBuf is a reused buffer for bytes of the base.
	baseBuf []byte
}

// tableDiagonal returns the diagonal for the table at pos. found is false if the frame has no table there, if
// no diagonal fits it, or if the search is skipped to limit the work.
func (s *searcher) tableDiagonal(pos int) (diagonal int64, found bool) {
	state := &s.tableSearch
	if pos < state.nextAttempt || !s.isTableAt(pos) {
		return 0, false
	}

	diagonal, found = s.alignRows(pos)
	if !found {
		state.nextAttempt = pos + (64 << state.failures)
		state.failures = min(state.failures+1, maxTableFailures)
		return 0, false
	}
	state.failures = 0
	return diagonal, true
}

// wordStart rounds a position down to a multiple of 4. The words of a table are compared from there on.
func wordStart(pos int) int { return pos &^ 3 }

// isTableAt reports whether the frame seems to have a table at pos, and both the frame and the base have a whole
// tableWindow to rate the current diagonal.
func (s *searcher) isTableAt(pos int) bool {
	if pos+tableWindow > len(s.frame) {
		return false
	}
	baseOffset := int64(wordStart(pos)) + s.lastMatch().diagonal
	if baseOffset < 0 || baseOffset+tableWindow > s.base.size {
		return false
	}

	// In a table, at least half of the bytes are equal to those of the next row. Test that on two rows.
	return countEqual(s.frame[pos:], s.frame[pos+rowSize:], 2*rowSize) >= rowSize
}

// alignRows returns the current diagonal if it fits the table at pos, and otherwise looks for a better one.
func (s *searcher) alignRows(pos int) (diagonal int64, found bool) {
	rowsStart := wordStart(pos)
	current := s.lastMatch().diagonal
	baseRows := s.readBaseRows(int64(rowsStart)+current, tableWindow)
	currentVariety := variety(s.frame[rowsStart:rowsStart+tableWindow], baseRows, maxVariety)
	if currentVariety <= lowVariety {
		return current, true
	}

	// The limit on the work grows with pos, so that later tables get their share.
	maxDiagonals := 16<<10 + pos/8
	if s.tableSearch.diagonalsTried >= maxDiagonals {
		return 0, false
	}

	// Another diagonal must be better than the current one by at least a quarter.
	return s.leastVariedDiagonal(rowsStart, currentVariety*3/4)
}

// leastVariedDiagonal rates the diagonals around the current one, for the rows at rowsStart in the frame. It
// returns the one with the lowest variety, if that is below limit.
func (s *searcher) leastVariedDiagonal(rowsStart, limit int) (diagonal int64, found bool) {
	// Files in a tar and tables in a file are aligned, so only diagonals that are multiples of 8 are candidates.
	// For that, the range of the base starts at the same distance from a multiple of 8 as the rows do.
	center := int64(rowsStart) + s.lastMatch().diagonal
	radius := int64(512) << s.tableSearch.failures
	baseStart := (max(center-radius, 0) &^ 7) + int64(rowsStart%8)
	baseEnd := min(center+radius+tableWindow, s.base.size)
	baseRows := s.readBaseRows(baseStart, int(baseEnd-baseStart))
	s.tableSearch.diagonalsTried += len(baseRows) / 8

	rows := s.frame[rowsStart : rowsStart+tableWindow]
	lowest := limit
	for i := 0; i+tableWindow <= len(baseRows); i += 8 {
		if n := variety(rows, baseRows[i:], lowest); n < lowest {
			lowest = n
			diagonal = baseStart + int64(i-rowsStart)
			found = true
		}
	}
	return diagonal, found
}

// readBaseRows returns size bytes of the base at offset. They are valid until the next call.
func (s *searcher) readBaseRows(offset int64, size int) []byte {
	state := &s.tableSearch
	state.baseBuf = resize(state.baseBuf, size)
	s.base.read(state.baseBuf, offset)
	return state.baseBuf
}

// variety subtracts each 32-bit word of b from that of a, and estimates the number of distinct differences. A
// repeated difference counts 0. A new one counts 1 if it is close to an earlier one, and 2 otherwise. variety
// stops counting once it has reached limit.
func variety(a, b []byte, limit int) (n int) {
	// These are hash sets of the differences so far: of their exact values, and of their high 19 bits. An entry
	// is 1 if its hash has occurred, and 0 otherwise.
	var exact, rough [256]byte
	for i := 0; i+4 <= len(a) && n < limit; i += 4 {
		difference := le.Uint32(a[i:]) - le.Uint32(b[i:])
		seenExact := &exact[hash32(difference)>>24]
		seenRough := &rough[hash32(difference>>13)>>24]
		n += int(2 - *seenExact - *seenRough)
		*seenExact = 1
		*seenRough = 1
	}
	return n
}
