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
	// The words are compared from the last multiple of 4 on.
	aligned := pos &^ 3
	baseOffset := int64(aligned) + s.lastMatch().diagonal
	if pos < state.nextAttempt || pos+tableWindow > len(s.frame) {
		return 0, false
	}
	if baseOffset < 0 || baseOffset+tableWindow > s.base.size {
		return 0, false
	}

	// In a table, at least half of the bytes are equal to those of the next row. Test that on two rows, and
	// give up if this is no table.
	if countEqual(s.frame[pos:], s.frame[pos+rowSize:], 2*rowSize) < rowSize {
		return 0, false
	}

	// Rate the current diagonal first.
	rows := s.frame[aligned : aligned+tableWindow]
	state.baseBuf = resize(state.baseBuf, tableWindow)
	s.base.read(state.baseBuf, baseOffset)
	bestVariety := variety(rows, state.baseBuf, 4*lowVariety)

	// The limit on the work grows with pos, so that later tables get their share.
	maxDiagonals := 16<<10 + pos/8
	if bestVariety <= lowVariety {
		diagonal = s.lastMatch().diagonal
		found = true
	} else if state.diagonalsTried < maxDiagonals {
		// Rate the diagonals around the current one. Files in a tar and tables in a file are aligned, so only multiples
		// of 8 are candidates.
		radius := int64(512) << state.failures
		start := max(baseOffset-radius, 0)&^7 + int64(aligned&7)
		state.baseBuf = resize(state.baseBuf, int(min(baseOffset+radius+tableWindow, s.base.size)-start))
		s.base.read(state.baseBuf, start)
		state.diagonalsTried += len(state.baseBuf) / 8

		// Another diagonal must be better than the current one by at least a quarter.
		bestVariety = bestVariety * 3 / 4
		for i := 0; i+tableWindow <= len(state.baseBuf); i += 8 {
			if n := variety(rows, state.baseBuf[i:], bestVariety); n < bestVariety {
				bestVariety = n
				diagonal = start + int64(i-aligned)
				found = true
			}
		}
	}

	if found {
		state.failures = 0
	} else {
		state.nextAttempt = pos + 64<<state.failures
		state.failures = min(state.failures+1, maxTableFailures)
	}
	return diagonal, found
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
