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

	// maxJoinedGap is the largest gap between two matches on the same diagonal that are joined into one.
	maxJoinedGap = 8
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

	// Where nothing matches, the search advances by step bytes. The entries of the index for these steps have
	// been prefetched up to the position batchEnd.
	step, batchEnd int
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
	const checkContextEvery = 4096
	maxMatches := len(frame)/64 + 16 // this limit bounds the memory

	s.reset(frame)
	pos := 0
	for round := 0; pos+seedSize <= len(frame) && len(s.matches) <= maxMatches; round++ {
		if round%checkContextEvery == 0 && ctx.Err() != nil {
			break
		}

		diagonal, minLength, found := s.chooseDiagonal(pos)
		if !found {
			pos = s.skipUnmatched(pos)
			continue
		}

		s.followDiagonal(pos, diagonal)
		pos = s.skipEqual(pos+minLength, diagonal)
		s.lastMatch().end = pos
		s.batchEnd = 0 // the next unmatched bytes begin a new batch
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

// reset prepares the searcher for a new frame. It begins with an empty match on diagonal 0, so that there always
// is a last match.
func (s *searcher) reset(frame []byte) {
	s.frame = frame
	s.matches = append(s.matches[:0], match{})
	s.recent = recentDiagonals{}
	s.tableSearch = tableSearch{baseBuf: s.tableSearch.baseBuf}
	s.step = 1
	s.batchEnd = 0
	s.nearStart = 0
	s.nearEnd = 0
	clear(s.near[:])
}

// chooseDiagonal returns the diagonal for a match at pos. The next minLength bytes belong to that match, even if
// they differ from the base.
func (s *searcher) chooseDiagonal(pos int) (diagonal int64, minLength int, found bool) {
	if diagonal, found := s.tableDiagonal(pos); found {
		return diagonal, tableWindow / 2, true
	}

	current := s.lastMatch().diagonal
	unmatched := pos - s.lastMatch().end
	if unmatched <= maxResumeGap && s.score(pos, current, goodWindow) >= goodScore {
		return current, minMatch, true
	}

	diagonal, found = s.findBetterDiagonal(pos, unmatched)
	return diagonal, minMatch, found
}

// skipUnmatched returns the next position to try, after nothing has matched at pos. Once for each batch of
// steps, it chooses their size, and prefetches the entries of the index that they will look up.
func (s *searcher) skipUnmatched(pos int) int {
	if pos >= s.batchEnd {
		// The longer nothing has matched, the larger is the step, so new data is skipped quickly. The step is
		// odd and the index has a seed at every multiple of a power of 2, so some position still meets one.
		unmatched := pos - s.lastMatch().end
		s.step = min(unmatched>>6, maxStep) | 1
		s.batchEnd = pos + prefetchBatch*s.step

		start := min(pos+s.step, len(s.frame))
		end := min(s.batchEnd+seedSize, len(s.frame))
		s.prefetchSum += s.index.prefetch(s.frame[start:end], s.step)
	}
	return pos + s.step
}

func (s *searcher) lastMatch() *match { return &s.matches[len(s.matches)-1] }

// contest compares the candidates for the diagonal at one position of the frame.
type contest struct {
	pos  int
	word uint64 // the 8 bytes of the frame at pos

	current      int64 // the current diagonal
	currentScore int   // its score, or unknownScore until the first candidate needs it

	best     int64 // the best candidate so far, if bestGain is positive
	bestGain int
}

const unknownScore = -1

// findBetterDiagonal looks for a diagonal that is worth a new match at pos, and returns the best candidate.
// unmatched is the number of bytes since the end of the last match.
func (s *searcher) findBetterDiagonal(pos, unmatched int) (diagonal int64, found bool) {
	c := contest{pos: pos, word: le.Uint64(s.frame[pos:]), current: s.lastMatch().diagonal, currentScore: unknownScore}

	if unmatched < maxNearGap {
		s.tryNearDiagonals(&c, unmatched)
	}
	if unmatched < maxRecentGap {
		// The first of the recent diagonals is the current one. Try the three that were used before it.
		for _, recent := range s.recent[1:4] {
			s.tryDiagonal(&c, recent)
		}
	}
	if offset := s.index.find(s.frame[pos:]); offset >= 0 {
		s.tryDiagonal(&c, offset-int64(pos))
	}
	return c.best, c.bestGain > 0
}

// tryNearDiagonals tries the current diagonal, and the one that s.near has for the word at c.pos.
func (s *searcher) tryNearDiagonals(c *contest, unmatched int) {
	// Refill the table every 64 bytes, and when the offset comes close to its end.
	baseOffset := int64(c.pos) + c.current
	if unmatched%64 == 0 || baseOffset+64 > s.nearEnd {
		s.addNear(baseOffset)
	}

	s.tryDiagonal(c, c.current)

	// The table has only the low 32 bits of each offset, so the distance is computed in 32 bits. Ignore entries
	// that remain from distant parts of the base, since trying them would cost a read.
	distance := int64(int32(s.near[hashNear(c.word)] - uint32(baseOffset)))
	if max(distance, -distance) < maxNearShift {
		s.tryDiagonal(c, c.current+distance)
	}
}

// tryDiagonal makes a candidate the best of the contest if its first 8 bytes are equal, and it gains more than
// the earlier candidates.
func (s *searcher) tryDiagonal(c *contest, candidate int64) {
	baseBytes := s.base.bytesAt(int64(c.pos) + candidate)
	if len(baseBytes) < 8 || le.Uint64(baseBytes) != c.word {
		return
	}

	if c.currentScore == unknownScore {
		c.currentScore = s.score(c.pos, c.current, scoreWindow)
	}
	gain := s.switchGain(c.pos, candidate, c.currentScore)
	// The current diagonal gains nothing over itself, but is acceptable if half of its bytes are equal.
	if candidate == c.current && c.currentScore >= scoreWindow/2 {
		gain = 1
	}

	if gain > c.bestGain {
		c.best = candidate
		c.bestGain = gain
	}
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

// followDiagonal makes sure that the last match is on the given diagonal, so that the caller can extend it beyond
// pos. It divides the bytes before pos among that match, the earlier matches and literals, so that the total cost
// is low.
func (s *searcher) followDiagonal(pos int, diagonal int64) {
	last := s.lastMatch()
	startsInBase := int64(last.start)+diagonal >= 0
	if last.canJoin(pos, diagonal) && startsInBase {
		return
	}

	last.end = s.extendForward(*last, pos)
	start := s.extendBackward(pos, diagonal)

	// Remove the matches that the new one covers completely.
	for len(s.matches) > 1 && s.lastMatch().start >= start {
		s.matches = s.matches[:len(s.matches)-1]
	}
	s.recent.use(diagonal)

	previous := s.lastMatch()
	if previous.canJoin(start, diagonal) {
		return
	}
	previous.end = min(previous.end, start)
	s.matches = append(s.matches, match{start, pos, diagonal})
}

// canJoin reports whether a match that begins at start on the given diagonal can become a part of m.
func (m match) canJoin(start int, diagonal int64) bool {
	return m.diagonal == diagonal && start-m.end <= maxJoinedGap
}

// extendBackward returns the best start for a new match that continues at pos. It walks back from pos, and
// compares for each byte the new diagonal with the match or literal that covers the byte now. The best start is
// where the total gain is highest.
func (s *searcher) extendBackward(pos int, diagonal int64) (start int) {
	// The new match may take over bytes from earlier matches, unless it is on the same diagonal as the last one.
	last := *s.lastMatch()
	minStart := max(last.end-maxLookBack, 0)
	if last.diagonal == diagonal {
		minStart = last.end
	}

	start = pos
	matchIndex := len(s.matches) - 1 // the last match that starts at p or before
	gain, bestGain := 0, 0
	for p := pos - 1; p >= minStart && int64(p)+diagonal >= 0; p-- {
		for matchIndex > 0 && p < s.matches[matchIndex].start {
			matchIndex--
		}

		gain += s.byteGain(p, diagonal)
		if earlier := s.matches[matchIndex]; earlier.start <= p && p < earlier.end {
			gain -= s.byteGain(p, earlier.diagonal)
			if p == earlier.start {
				gain += nearCost // the earlier match is no longer needed
			}
		}
		if gain > bestGain {
			start = p
			bestGain = gain
		}

		// Give up well inside the earlier matches if the walk has gained nothing for a while.
		const patience = 128
		isStalled := p < last.end-patience && p < start-patience
		if isStalled || gain <= bestGain-maxScoreDrop {
			break
		}
	}
	return start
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
	for i+8 <= n {
		if x := le.Uint64(a[i:]) ^ le.Uint64(b[i:]); x != 0 {
			return i + firstByte(x)
		}
		i += 8

		// After every 64 equal bytes, try steps of 256 bytes. Comparing them as strings uses vector
		// instructions, and copies nothing.
		if i%64 == 0 {
			for i+256 <= n && string(a[i:i+256]) == string(b[i:i+256]) {
				i += 256
			}
		}
	}

	for i < n && a[i] == b[i] {
		i++
	}
	return i
}

// firstByte returns the index of the lowest byte of x that is not zero.
func firstByte(x uint64) int { return bits.TrailingZeros64(x) / 8 }
