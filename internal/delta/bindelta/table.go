package bindelta

// In a table of addresses, such as the functions or relocations of a program, every row changes and all rows look
// alike. Equal bytes do not show the right diagonal there. It is the one on which the words change by few values.
const (
	rowSize     = 24  // a multiple of the usual sizes
	tableWindow = 384 // the number of bytes by which a diagonal is judged
	lowVariety  = 28
)

// tables is the state of the search in tables.
type tables struct {
	next     int // the position of the next attempt
	failures int // each widens the next search, and delays it
	tried    int // the number of diagonals so far
	old      []byte
}

// tableDiagonal returns the diagonal for the table at p, if there is one.
func (s *searcher) tableDiagonal(p int) (diagonal int64, found bool) {
	t := &s.tables
	aligned := p &^ 3
	here := int64(aligned) + s.last().diagonal
	if p < t.next || p+tableWindow > len(s.frame) || here < 0 || here+tableWindow > s.base.size ||
		countEqual(s.frame[p:], s.frame[p+rowSize:], 2*rowSize) < rowSize {
		return 0, false
	}
	rows := s.frame[aligned : aligned+tableWindow]
	t.old = resize(t.old, tableWindow)
	s.base.read(t.old, here)
	best := variety(rows, t.old, 4*lowVariety)
	if best <= lowVariety {
		diagonal = s.last().diagonal
		found = true
	} else if t.tried < 16<<10+p/8 { // the limit grows, so that later tables get their share
		// Files in a tar and tables in a file are aligned, so the diagonal is a multiple of 8.
		radius := int64(512) << t.failures
		start := max(here-radius, 0)&^7 + int64(aligned&7)
		t.old = resize(t.old, int(min(here+radius+tableWindow, s.base.size)-start))
		s.base.read(t.old, start)
		t.tried += len(t.old) / 8
		best = best * 3 / 4
		for i := 0; i+tableWindow <= len(t.old); i += 8 {
			if n := variety(rows, t.old[i:], best); n < best {
				best = n
				diagonal = start + int64(i-aligned)
				found = true
			}
		}
	}
	if found {
		t.failures = 0
	} else {
		t.next = p + 64<<t.failures
		t.failures = min(t.failures+1, 7)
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
