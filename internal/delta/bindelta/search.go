package bindelta

import (
	"context"
	"math/bits"
)

// The search rates a diagonal, which is an offset in the base minus a position in the frame, by its score.
// That is the number of bytes in a window that are equal in the frame and the base. These constants are not
// part of the format.
const (
	// The search stays on the current diagonal, without looking for a better one, if the last match ended at most
	// maxResumeGap bytes ago, and goodScore of the next goodWindow bytes are equal.
	maxResumeGap = 256
	goodScore    = 20
	goodWindow   = 32

	// literalScore is the score, of scoreWindow bytes, at which a match costs as little as compressed literals.
	literalScore = 28

	// A new match takes space in the delta, so its score must be higher than the alternative by a margin. The margin is
	// nearCost if its diagonal is within nearDistance of a recent one, and farCost otherwise.
	nearCost     = 8
	farCost      = 24
	nearDistance = 8 << 10

	// nearAhead is the number of bytes of the base ahead of the current offset that searcher.near covers, and nearBits
	// is the number of bits in an index of that table.
	nearAhead = 2048
	nearBits  = 14

	// After the end of a match, the search tries the recent diagonals for maxRecentGap bytes, and the diagonals near the
	// current one for maxNearGap bytes. Beyond that it uses only the index.
	maxRecentGap = 256
	maxNearGap   = 8 << 10

	// maxNearShift is the largest change of the diagonal that is taken from searcher.near.
	maxNearShift = 64 << 10

	// maxStep is the largest number of bytes by which the search advances where nothing matches.
	maxStep = 31

	// prefetchBatch is the number of index entries that are loaded together.
	prefetchBatch = 16

	// maxLookBack is the number of bytes that a new match may take over from earlier matches.
	maxLookBack = 1024

	// maxScoreDrop ends the extension of a match, once its gain has fallen that far below the best gain so far.
	maxScoreDrop = 64
)

// searcher finds the matches of one frame. A match is a range of the frame that is mostly equal to a range of
// the base, and its diagonal is the offset in the base minus the position in the frame.
//
// The searcher moves through the frame, and follows the current diagonal while most bytes are equal. Where
// they are not, it looks for a better diagonal in three places:
//   - near the current offset in the base, by seeds of only 8 bytes, which finds small insertions and deletions,
//   - among the diagonals that it has used recently,
//   - in the index of the whole base.
//
// Bytes that no match covers are stored as they are, as "literals". Tables of addresses need another method,
// which is in table.go.
type searcher struct {
	base  baseCache
	index *seedIndex

	frame []byte
	// The last of the matches is on the current diagonal, and may still grow.
	matches     []match
	recent      recentDiagonals
	tableSearch tableSearch

	// prefetchSum takes the results of seedIndex.prefetch, so that the compiler does not remove its loads.
	prefetchSum uint32

	// near is a hash table of the base around the current offset. It maps the hash of 8 bytes to the low 32
	// bits of their offset. nearStart and nearEnd are the range of the base that was added last.
	near               [1 << nearBits]uint32
	nearStart, nearEnd int64
}

// search returns the matches of a frame, in order. They are valid until the next call. If ctx ends, it returns
// the matches that it has found so far.
func (s *searcher) search(ctx context.Context, frame []byte) []match {
	// Begin with an empty match on diagonal 0, so that there always is a last match.
	s.frame = frame
	s.matches = append(s.matches[:0], match{})
	s.recent = recentDiagonals{}
	s.nearStart = 0
	s.nearEnd = 0
	clear(s.near[:])
	s.tableSearch = tableSearch{baseBuf: s.tableSearch.baseBuf}

	const checkContextEvery = 4096
	maxMatches := len(frame)/64 + 16 // this limit bounds the memory
	step := 1
	// batchEnd is the position up to which the entries of the index have been prefetched.
	batchEnd := 0
	for pos, steps := 0, 0; pos+seedSize <= len(frame) && len(s.matches) <= maxMatches; steps++ {
		if steps%checkContextEvery == 0 && ctx.Err() != nil {
			break
		}

		// Choose a diagonal for pos. In order of preference, that is:
		//  1. the diagonal of a table of addresses;
		//  2. the current diagonal, if it still matches well;
		//  3. a better diagonal.
		//
		// The next length bytes then belong to the match, even if they differ.
		unmatched := pos - s.lastMatch().end
		length := tableWindow / 2
		diagonal, found := s.tableDiagonal(pos)
		if !found {
			diagonal = s.lastMatch().diagonal
			length = minMatch
			found = unmatched <= maxResumeGap && s.score(pos, diagonal, goodWindow) >= goodScore
		}
		if !found {
			diagonal, found = s.findBetterDiagonal(pos, unmatched)
		}

		if !found {
			if pos >= batchEnd {
				// The longer nothing has matched, the larger is the step, so new data is skipped quickly. The
				// step is odd and the stride of the index is a power of 2, so some position still meets an
				// indexed seed.
				step = min(unmatched>>6, maxStep) | 1
				batchEnd = pos + prefetchBatch*step
				batch := frame[min(pos+step, len(frame)):min(batchEnd+seedSize, len(frame))]
				s.prefetchSum += s.index.prefetch(batch, step)
			}
			pos += step
			continue
		}

		s.followDiagonal(pos, diagonal)
		pos = s.skipEqual(pos+length, diagonal)
		s.lastMatch().end = pos
		batchEnd = 0
	}
	s.lastMatch().end = s.extendForward(*s.lastMatch(), len(frame))

	// Drop the matches that are too short for the format.
	kept := s.matches[:0]
	for _, m := range s.matches {
		if m.end-m.start >= minMatch {
			kept = append(kept, m)
		}
	}
	return kept
}

func (s *searcher) lastMatch() *match { return &s.matches[len(s.matches)-1] }

// findBetterDiagonal looks for a diagonal that is worth a new match at pos, and returns the best candidate.
// unmatched is the number of bytes since the end of the last match.
func (s *searcher) findBetterDiagonal(pos, unmatched int) (diagonal int64, found bool) {
	current := s.lastMatch().diagonal
	word := le.Uint64(s.frame[pos:])
	bestGain := 0
	// currentScore is computed only when the first candidate needs it.
	currentScore := -1

	// try keeps the diagonal d if its first 8 bytes are equal, and it gains more than the earlier candidates.
	try := func(d int64) {
		baseBytes := s.base.bytesAt(int64(pos) + d)
		if len(baseBytes) < 8 || le.Uint64(baseBytes) != word {
			return
		}

		if currentScore < 0 {
			currentScore = s.score(pos, current, scoreWindow)
		}
		gain := s.switchGain(pos, d, currentScore)
		// The current diagonal gains nothing over itself, but is acceptable if half of its bytes are equal.
		if d == current && currentScore >= scoreWindow/2 {
			gain = 1
		}
		if gain > bestGain {
			bestGain = gain
			diagonal = d
		}
	}

	// Search near the current diagonal only while the last match is not far behind.
	if unmatched < maxNearGap {
		baseOffset := int64(pos) + current

		// Refill the table every 64 bytes, and when the offset comes close to its end.
		if unmatched&63 == 0 || baseOffset+64 > s.nearEnd {
			s.addNear(baseOffset)
		}
		try(current)

		// The table has only the low 32 bits of each offset, so the distance is computed in 32 bits. Ignore
		// entries that remain from distant parts of the base, since trying them would cost a read.
		distance := int64(int32(s.near[hashNear(word)] - uint32(baseOffset)))
		if max(distance, -distance) < maxNearShift {
			try(current + distance)
		}

		if unmatched < maxRecentGap {
			// The first of the recent diagonals is the current one. Try the three that were used before it.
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

// switchGain estimates how much a change to the given diagonal at p saves, in equal bytes. It compares the
// diagonal with the better of two alternatives: the current diagonal, whose score is currentScore, and
// literals. It then subtracts the cost of a new match. The change pays if the result is positive.
func (s *searcher) switchGain(p int, diagonal int64, currentScore int) int {
	gain := s.score(p, diagonal, scoreWindow) - max(currentScore, literalScore)
	if gain <= nearCost {
		return 0
	}
	if _, distance := s.recent.nearest(diagonal); distance > nearDistance {
		return gain - farCost
	}
	return gain - nearCost
}

// addNear adds the bytes of the base around offset to s.near: from nearAhead/4 bytes before it to nearAhead
// bytes after it. It skips the range that was added last.
func (s *searcher) addNear(offset int64) {
	start := max(offset-nearAhead/4, 0)
	end := min(offset+nearAhead, s.base.size-8)
	if start < s.nearStart || start > s.nearEnd {
		s.nearStart = start
		s.nearEnd = start
	}

	// Only every second offset is added. An offset needs 8 bytes, so the last 7 of baseBytes can't start one.
	for s.nearEnd < end {
		baseBytes := s.base.bytesAt(s.nearEnd)
		n := min(len(baseBytes)-7, int(end-s.nearEnd))
		for i := 0; i < n; i += 2 {
			s.near[hashNear(le.Uint64(baseBytes[i:]))] = uint32(s.nearEnd) + uint32(i)
		}
		s.nearEnd += int64(n)
	}
}

// hashNear returns the index in searcher.near for 8 bytes.
func hashNear(word uint64) uint64 { return word * 0x9e3779b97f4a7c15 >> (64 - nearBits) }

// score returns how many of the n bytes at p are equal to the base on the given diagonal.
func (s *searcher) score(p int, diagonal int64, n int) int {
	return countEqual(s.frame[p:], s.base.bytesAt(int64(p)+diagonal), n)
}

// countEqual returns how many of the first n bytes of a and b are equal. It compares only whole groups of 8
// bytes.
func countEqual(a, b []byte, n int) (equal int) {
	const lows = 0x7f7f7f7f7f7f7f7f
	n = min(n, len(a), len(b))
	for i := 0; i+8 <= n; i += 8 {
		// An equal byte is zero in x. Adding 0x7f to the low 7 bits of a byte carries into the top bit, unless
		// they are all zero. So the expression leaves exactly one bit for each zero byte.
		x := le.Uint64(a[i:]) ^ le.Uint64(b[i:])
		equal += bits.OnesCount64(^(x&lows + lows | x | lows))
	}
	return equal
}

// skipEqual returns the first position from p on at which the frame differs from the base on the given
// diagonal, or at which one of them ends.
func (s *searcher) skipEqual(p int, diagonal int64) int {
	for {
		baseBytes := s.base.bytesAt(int64(p) + diagonal)
		n := commonPrefix(s.frame[p:], baseBytes)
		p += n
		if n == 0 || n < len(baseBytes) {
			return p
		}
	}
}

// followDiagonal makes the given diagonal the current one, for a match that continues at pos. It divides the
// bytes before pos among that match, the earlier matches and literals, so that the total cost is low.
func (s *searcher) followDiagonal(pos int, diagonal int64) {
	// A gap of up to maxGap bytes between two matches on the same diagonal becomes part of one match.
	const maxGap = 8
	last := s.lastMatch()
	if last.diagonal == diagonal && pos-last.end <= maxGap && int64(last.start)+diagonal >= 0 {
		return
	}

	// Finish the last match. The new match may take over up to maxLookBack bytes from earlier matches, unless
	// it is on the same diagonal as the last one.
	last.end = s.extendForward(*last, pos)
	minStart := max(last.end-maxLookBack, 0)
	if last.diagonal == diagonal {
		minStart = last.end
	}

	// Find the best start for the new match. Walk back from pos, and compare for each byte the new diagonal
	// with the match or literal that covers the byte now. The match starts where the total gain is highest.
	start := pos
	matchIndex := len(s.matches) - 1 // the last match that starts at q or before
	gain, bestGain := 0, 0
	for q := pos - 1; q >= minStart && int64(q)+diagonal >= 0 && gain > bestGain-maxScoreDrop; q-- {
		for matchIndex > 0 && q < s.matches[matchIndex].start {
			matchIndex--
		}
		m := s.matches[matchIndex]

		gain += s.byteGain(q, diagonal)
		if q >= m.start && q < m.end {
			gain -= s.byteGain(q, m.diagonal)
			if q == m.start {
				gain += nearCost // that match is no longer needed
			}
		}

		if gain > bestGain {
			start = q
			bestGain = gain
		} else if q < last.end-128 && q < start-128 {
			break // the walk is well inside the earlier matches, and has gained nothing for a while
		}
	}

	// Remove the matches that the new one covers completely, and shorten the match that it covers in part.
	for len(s.matches) > 1 && s.lastMatch().start >= start {
		s.matches = s.matches[:len(s.matches)-1]
	}
	s.recent.use(diagonal)
	last = s.lastMatch()

	// Start a new match, unless the last one is on the same diagonal and close enough. The caller then extends
	// that one.
	if last.diagonal != diagonal || start-last.end > maxGap {
		last.end = min(last.end, start)
		s.matches = append(s.matches, match{start, pos, diagonal})
	}
}

// extendForward returns the best end for a match, from m.end up to limit. That is the position at which the
// added bytes gain most over literals.
func (s *searcher) extendForward(m match, limit int) int {
	gain, bestGain := 0, 0
	for p := m.end; p < limit && int64(p)+m.diagonal < s.base.size && gain > bestGain-maxScoreDrop; p++ {
		gain += s.byteGain(p, m.diagonal)
		if gain > bestGain {
			m.end = p + 1
			bestGain = gain
		}
	}
	return m.end
}

// byteGain returns what is gained if the byte at p is part of a match on the given diagonal, instead of a
// literal. An equal byte gains 2 and a differing byte loses 1, so a match pays while more than a third of its
// bytes are equal. The offset p+diagonal must be inside the base.
func (s *searcher) byteGain(p int, diagonal int64) int {
	if s.base.bytesAt(int64(p) + diagonal)[0] == s.frame[p] {
		return 2
	}
	return -1
}

// commonPrefix returns the number of equal bytes at the start of a and b.
func commonPrefix(a, b []byte) int {
	n := min(len(a), len(b))
	i := 0
	for ; i+8 <= n; i += 8 {
		if x := le.Uint64(a[i:]) ^ le.Uint64(b[i:]); x != 0 {
			return i + firstByte(x)
		}

		// After 64 equal bytes, try steps of 256 bytes. Comparing them as strings uses vector instructions,
		// and copies nothing.
		for i&63 == 56 && i+264 <= n && string(a[i+8:i+264]) == string(b[i+8:i+264]) {
			i += 256
		}
	}

	for i < n && a[i] == b[i] {
		i++
	}
	return i
}

// firstByte returns the index of the lowest byte of x that is not zero.
func firstByte(x uint64) int { return bits.TrailingZeros64(x) / 8 }
