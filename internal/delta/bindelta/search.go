package bindelta

import (
	"context"
	"math/bits"
)

const (
	goodScore     = 20   // of 32 bytes, how many must be equal to stay on a diagonal without a search
	literalScore  = 28   // of span bytes, how many must be equal to cost as little as compressed literals
	nearCost      = 8    // how many more equal bytes a diagonal near a recent one must give
	farCost       = 24   // the same for any other diagonal
	nearAhead     = 2048 // how far ahead the short seeds reach
	prefetchBatch = 16   // the number of index entries that are loaded together
	nearBits      = 14
	maxLookBack   = 1024 // how much of the earlier matches a new match may replace
	maxScoreDrop  = 64   // how far the score of an extension may fall below its best
)

// searcher finds the matches of one frame. It follows a diagonal while most bytes are equal. Elsewhere it looks for a
// better one: among the recent diagonals, near the current one with short seeds, and in the index.
type searcher struct {
	base        baseCache
	index       *seedIndex
	frame       []byte
	matches     []match // the last one is on the current diagonal, and may still grow
	recent      recentDiagonals
	tableSearch tableSearch
	prefetchSum uint32 // keeps the compiler from removing index.touch
	// near holds the low bits of offsets in the base, by the hash of 8 bytes. The range that was added last is
	// nearStart to nearEnd.
	near               [1 << nearBits]uint32
	nearStart, nearEnd int64
}

func (s *searcher) search(ctx context.Context, frame []byte) []match {
	s.frame = frame
	s.matches = append(s.matches[:0], match{})
	s.recent = recentDiagonals{}
	s.nearStart = 0
	s.nearEnd = 0
	clear(s.near[:])
	s.tableSearch = tableSearch{baseBuf: s.tableSearch.baseBuf}
	step, batchEnd := 1, 0
	// The limit on matches bounds the memory.
	for pos, steps := 0, 0; pos+seedSize <= len(frame) && len(s.matches) <= len(frame)/64+16; steps++ {
		if steps%4096 == 0 && ctx.Err() != nil {
			break
		}
		unmatched := pos - s.lastMatch().end
		length := tableWindow / 2
		diagonal, found := s.tableDiagonal(pos)
		if !found {
			diagonal = s.lastMatch().diagonal
			length = minMatch
			found = unmatched <= 256 && s.score(pos, diagonal, 32) >= goodScore
		}
		if !found {
			diagonal, found = s.findBetterDiagonal(pos, unmatched)
		}
		if !found {
			if pos >= batchEnd {
				// The step grows in new data. It is odd, so that it meets the stride of the index.
				step = min(unmatched>>6, 30) | 1
				batchEnd = pos + prefetchBatch*step
				s.prefetchSum += s.index.prefetch(frame[min(pos+step, len(frame)):min(batchEnd+seedSize, len(frame))], step)
			}
			pos += step
			continue
		}
		s.followDiagonal(pos, diagonal)
		pos = s.skipEqual(pos+length, diagonal)
		s.lastMatch().end, batchEnd = pos, 0
	}
	s.lastMatch().end = s.extendForward(*s.lastMatch(), len(frame))
	kept := s.matches[:0]
	for _, m := range s.matches {
		if m.end-m.start >= minMatch {
			kept = append(kept, m)
		}
	}
	return kept
}

func (s *searcher) lastMatch() *match { return &s.matches[len(s.matches)-1] }

// findBetterDiagonal looks for a diagonal that is worth a new match at p. The last match ended lost bytes before.
func (s *searcher) findBetterDiagonal(pos, unmatched int) (diagonal int64, found bool) {
	current, word := s.lastMatch().diagonal, le.Uint64(s.frame[pos:])
	bestGain := 0
	currentScore := -1
	try := func(d int64) {
		if old := s.base.bytesAt(int64(pos) + d); len(old) < 8 || le.Uint64(old) != word {
			return
		}
		if currentScore < 0 {
			currentScore = s.score(pos, current, scoreWindow)
		}
		gain := s.switchGain(pos, d, currentScore)
		if d == current && currentScore >= scoreWindow/2 {
			gain = 1
		}
		if gain > bestGain {
			bestGain = gain
			diagonal = d
		}
	}
	if unmatched < 8<<10 {
		baseOffset := int64(pos) + current
		if unmatched&63 == 0 || baseOffset+64 > s.nearEnd {
			s.addNear(baseOffset)
		}
		try(current)
		// Entries from elsewhere would cost a read of the base.
		if d := int64(int32(s.near[hashNear(word)] - uint32(baseOffset))); max(d, -d) < 64<<10 {
			try(current + d)
		}
		if unmatched < 256 {
			for _, d := range s.recent[1:4] {
				try(d)
			}
		}
	}
	if offset := s.index.find(s.frame[pos:]); offset >= 0 {
		try(offset - int64(pos))
	}
	return diagonal, bestGain > 0
}

// switchGain estimates what a change to the diagonal at p saves.
func (s *searcher) switchGain(p int, diagonal int64, currentScore int) int {
	gain := s.score(p, diagonal, scoreWindow) - max(currentScore, literalScore)
	if gain <= nearCost {
		return 0
	}
	if _, distance := s.recent.nearest(diagonal); distance > 8<<10 {
		return gain - farCost
	}
	return gain - nearCost
}

// addNear makes sure that near has the base around the offset.
func (s *searcher) addNear(offset int64) {
	start := max(offset-nearAhead/4, 0)
	end := min(offset+nearAhead, s.base.size-8)
	if start < s.nearStart || start > s.nearEnd {
		s.nearStart = start
		s.nearEnd = start
	}
	for s.nearEnd < end {
		old := s.base.bytesAt(s.nearEnd)
		n := min(len(old)-7, int(end-s.nearEnd))
		for i := 0; i < n; i += 2 {
			s.near[hashNear(le.Uint64(old[i:]))] = uint32(s.nearEnd) + uint32(i)
		}
		s.nearEnd += int64(n)
	}
}

func hashNear(word uint64) uint64 { return word * 0x9e3779b97f4a7c15 >> (64 - nearBits) }

// score counts the equal bytes among the n at p.
func (s *searcher) score(p int, diagonal int64, n int) int {
	return countEqual(s.frame[p:], s.base.bytesAt(int64(p)+diagonal), n)
}

// countEqual counts the equal bytes among the first n. It looks only at whole groups of 8.
func countEqual(a, b []byte, n int) (equal int) {
	const lows = 0x7f7f7f7f7f7f7f7f
	n = min(n, len(a), len(b))
	for i := 0; i+8 <= n; i += 8 {
		x := le.Uint64(a[i:]) ^ le.Uint64(b[i:])
		equal += bits.OnesCount64(^(x&lows + lows | x | lows))
	}
	return equal
}

// skipEqual returns the first position from p on at which the diagonal differs.
func (s *searcher) skipEqual(p int, diagonal int64) int {
	for {
		old := s.base.bytesAt(int64(p) + diagonal)
		n := commonPrefix(s.frame[p:], old)
		p += n
		if n == 0 || n < len(old) {
			return p
		}
	}
}

// followDiagonal makes the last match one on the diagonal that reaches p. It shares the bytes before p between that match, the
// earlier ones and literals.
func (s *searcher) followDiagonal(pos int, diagonal int64) {
	last := s.lastMatch()
	if last.diagonal == diagonal && pos-last.end <= 8 && int64(last.start)+diagonal >= 0 {
		return
	}
	last.end = s.extendForward(*last, pos)
	floor := max(last.end-maxLookBack, 0)
	if last.diagonal == diagonal {
		floor = last.end
	}
	// Walk back, and compare the cost of the new diagonal with that of what covers each byte now.
	start := pos
	i := len(s.matches) - 1
	for q, sum, best := pos-1, 0, 0; q >= floor && int64(q)+diagonal >= 0 && sum > best-maxScoreDrop; q-- {
		for i > 0 && q < s.matches[i].start {
			i--
		}
		m := s.matches[i]
		sum += s.byteGain(q, diagonal)
		if q >= m.start && q < m.end {
			sum -= s.byteGain(q, m.diagonal)
			if q == m.start {
				sum += nearCost // that match is no longer needed
			}
		}
		if sum > best {
			start = q
			best = sum
		} else if q < last.end-128 && q < start-128 {
			break
		}
	}
	for len(s.matches) > 1 && s.lastMatch().start >= start {
		s.matches = s.matches[:len(s.matches)-1]
	}
	s.recent.use(diagonal)
	last = s.lastMatch()
	if last.diagonal != diagonal || start-last.end > 8 {
		last.end = min(last.end, start)
		s.matches = append(s.matches, match{start, pos, diagonal})
	}
}

// extendForward returns the best end of the match, up to limit.
func (s *searcher) extendForward(m match, limit int) int {
	for p, sum, best := m.end, 0, 0; p < limit && int64(p)+m.diagonal < s.base.size && sum > best-maxScoreDrop; p++ {
		sum += s.byteGain(p, m.diagonal)
		if sum > best {
			m.end = p + 1
			best = sum
		}
	}
	return m.end
}

// byteGain is what a match gains over a literal at p, which must have a byte of the base on the diagonal.
func (s *searcher) byteGain(p int, diagonal int64) int {
	if s.base.bytesAt(int64(p) + diagonal)[0] == s.frame[p] {
		return 2
	}
	return -1
}

func commonPrefix(a, b []byte) int {
	n := min(len(a), len(b))
	i := 0
	for ; i+8 <= n; i += 8 {
		if x := le.Uint64(a[i:]) ^ le.Uint64(b[i:]); x != 0 {
			return i + firstByte(x)
		}
		// The comparison of strings uses vector instructions.
		for i&63 == 56 && i+264 <= n && string(a[i+8:i+264]) == string(b[i+8:i+264]) {
			i += 256
		}
	}
	for i < n && a[i] == b[i] {
		i++
	}
	return i
}

// firstByte returns the index of the lowest byte that is not zero.
func firstByte(x uint64) int { return bits.TrailingZeros64(x) / 8 }
