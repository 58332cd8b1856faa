package bindelta

// In a table of addresses, such as the functions or relocations of a program, every row changes and all rows look
// alike. Equal bytes do not show the right diagonal there. It is the one on which the words change by few values.
const (
	rowSize     = 24  // a multiple of the usual sizes
	tableWindow = 384 // the number of bytes by which a diagonal is judged
	lowVariety  = 28
)

// tableSearch is the state of the search in tables.
type tableSearch struct {
	nextAttempt    int // the position of the next attempt
	failures       int // each widens the next search, and delays it
	diagonalsTried int // the number of diagonals so far
	baseBuf        []byte
}

// tableDiagonal returns the diagonal for the table at p, if there is one.
func (s *searcher) tableDiagonal(pos int) (diagonal int64, found bool) {
	state := &s.tableSearch
	aligned := pos &^ 3
	baseOffset := int64(aligned) + s.lastMatch().diagonal
	if pos < state.nextAttempt || pos+tableWindow > len(s.frame) || baseOffset < 0 || baseOffset+tableWindow > s.base.size ||
		countEqual(s.frame[pos:], s.frame[pos+rowSize:], 2*rowSize) < rowSize {
		return 0, false
	}
	rows := s.frame[aligned : aligned+tableWindow]
	state.baseBuf = resize(state.baseBuf, tableWindow)
	s.base.read(state.baseBuf, baseOffset)
	bestVariety := variety(rows, state.baseBuf, 4*lowVariety)
	if bestVariety <= lowVariety {
		diagonal = s.lastMatch().diagonal
		found = true
	} else if state.diagonalsTried < 16<<10+pos/8 { // the limit grows, so that later tables get their share
		// Files in a tar and tables in a file are aligned, so the diagonal is a multiple of 8.
		radius := int64(512) << state.failures
		start := max(baseOffset-radius, 0)&^7 + int64(aligned&7)
		state.baseBuf = resize(state.baseBuf, int(min(baseOffset+radius+tableWindow, s.base.size)-start))
		s.base.read(state.baseBuf, start)
		state.diagonalsTried += len(state.baseBuf) / 8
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
		state.failures = min(state.failures+1, 7)
	}
	return diagonal, found
}

// variety estimates the number of distinct differences between the words of a and b. Differences that are far apart
// count twice. It stops at the limit.
func variety(a, b []byte, limit int) (n int) {
	var exact, rough [256]byte
	for i := 0; i+4 <= len(a) && n < limit; i += 4 {
		d := le.Uint32(a[i:]) - le.Uint32(b[i:])
		e, r := &exact[hash32(d)>>24], &rough[hash32(d>>13)>>24]
		n += int(2 - *e - *r)
		*e, *r = 1, 1
	}
	return n
}
