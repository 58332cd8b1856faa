package reflate

import (
	"bytes"
	"context"
	"io"
)

// guidedWorkers is the maximum number of workers with a guide. It is lower than maxWorkers, to leave memory
// for the guide's matches and for the library that writes the guide.
const guidedWorkers = 2

// SplitGuided is like Split, but takes its predictions from a guide instead of imitating an encoder. The guide
// is another gzip blob of the same plain text, and its matches are the predicted matches. The recipe is small
// if the two blobs differ mostly in their Huffman codes, as those from two versions of one library do.
func SplitGuided(ctx context.Context, blob, guide io.Reader, plain, recipe io.Writer, workers int) error {
	in := newInflater(blob, fullLimits)
	in.recipeKind = guidedRecipe
	in.guide = newGuide(guide)
	return split(ctx, in, plain, recipe, min(workers, guidedWorkers))
}

// JoinGuided is like Join, for a recipe of SplitGuided. It takes the plain text from the guide.
func JoinGuided(ctx context.Context, guide, recipe io.Reader, blob io.Writer, workers int) error {
	return Join(ctx, newGuide(guide), recipe, blob, min(workers, guidedWorkers))
}

// Disagreement returns the share of a blob's matches that a guide does not have. Both inputs may be cut off at
// any byte, and only the text that both cover is compared. known is false if that text has too few matches to
// judge.
func Disagreement(blob, guide []byte) (share float64, known bool) {
	const minMatches = 64

	// Read both as guides, since that collects their matches. Errors are expected, since the inputs are cut off.
	blobReader := newGuide(bytes.NewReader(blob))
	guideReader := newGuide(bytes.NewReader(guide))
	_, _ = io.Copy(io.Discard, guideReader)
	_, _ = io.CopyN(io.Discard, blobReader, guideReader.bytesRead)

	blobMatches := blobReader.hints[:blobReader.hintsRead]
	missing := countMissing(blobMatches, guideReader.hints)
	share = float64(missing) / float64(max(len(blobMatches), 1))
	return share, len(blobMatches) >= minMatches
}

// countMissing returns how many of the wanted hints are not among the available ones. Both are sorted by position.
func countMissing(wanted, available []hint) (missing int) {
	for _, h := range wanted {
		for len(available) > 0 && available[0].at < h.at {
			available = available[1:]
		}
		if len(available) == 0 || available[0] != h {
			missing++
		}
	}
	return missing
}

// A hint is a match that the guide has.
type hint struct {
	// at is the position of the match. In guide.hints, it is the low 32 bits of the position in the whole
	// text. In segment.hints, it is the position in the segment's text.
	at    uint32
	token token
}

// A guide is a reader of the plain text of a gzip blob. It collects the blob's matches as hints, and keeps
// them until moveHintsTo moves them to a segment.
type guide struct {
	in     *inflater
	parsed segment // a reused buffer for the output of in
	err    error   // the error of in, which Read returns after the unread text

	unread    []byte // the text that is parsed, but that Read has not returned yet
	bytesRead int64  // the number of bytes that Read has returned

	hints     []hint
	hintsRead int // how many of the hints begin in the text that Read has returned
}

// newGuide returns a guide that reads blob. It parses small segments, of the size that Probe uses.
func newGuide(blob io.Reader) *guide { return &guide{in: newInflater(blob, probeLimits)} }

func (g *guide) Read(p []byte) (int, error) {
	for len(g.unread) == 0 {
		if g.err != nil {
			return 0, g.err
		}
		g.parseSegment()
	}

	n := copy(p, g.unread)
	g.unread = g.unread[n:]
	g.bytesRead += int64(n)

	for g.hintsRead < len(g.hints) && g.hasRead(g.hints[g.hintsRead]) {
		g.hintsRead++
	}
	return n, nil
}

// hasRead reports whether a hint begins in the text that Read has returned. The positions wrap around at 32 bits,
// so they are compared by the sign of their difference.
func (g *guide) hasRead(h hint) bool { return int32(h.at-uint32(g.bytesRead)) < 0 }

// parseSegment parses the next part of the blob, and adds its text to g.unread and its matches to g.hints. If
// the blob is cut off, the part before the cut is still used.
func (g *guide) parseSegment() {
	s := &g.parsed
	g.err = g.in.next(s)
	if g.err != nil && g.err != errTruncated {
		return
	}

	at := uint32(g.bytesRead)
	tokens := s.tokens
	for _, it := range s.items {
		end := at + uint32(it.size)
		for _, t := range tokens[:it.tokenCount] {
			if t.dist() > 0 {
				g.hints = append(g.hints, hint{at, t})
			}
			at += uint32(t.length())
		}
		at = end // a stored block has text, but no tokens
		tokens = tokens[it.tokenCount:]
	}
	g.unread = s.plain()
}

// skipSegment reads past the text of a segment, and gives the segment its hints. Split uses it, since it takes
// the text from the blob itself.
func (g *guide) skipSegment(s *segment) error {
	if _, err := io.CopyN(io.Discard, g, int64(len(s.plain()))); err != nil {
		return readError("guide", err)
	}
	g.moveHintsTo(s)
	return nil
}

// moveHintsTo moves the hints for the text that has been read to a segment, and converts their positions. The
// segment's text must end where the guide has stopped reading.
func (g *guide) moveHintsTo(s *segment) {
	s.hints = append(s.hints[:0], g.hints[:g.hintsRead]...)
	textStart := uint32(g.bytesRead) - uint32(len(s.text)) // the position of s.text in the whole text
	for i := range s.hints {
		s.hints[i].at -= textStart
	}

	g.hints = append(g.hints[:0], g.hints[g.hintsRead:]...)
	g.hintsRead = 0
}

// predictGuided returns the token that the guide predicts at the position at, in a block that ends at end: the
// guide's match at this position, or else a literal.
func (m *matcher) predictGuided(at, end int) token {
	for len(m.hints) > 0 && int(m.hints[0].at) < at {
		m.hints = m.hints[1:]
	}

	if len(m.hints) > 0 && int(m.hints[0].at) == at {
		// The match must fit into this block, and its source may not begin before the current gzip member.
		match := m.hints[0].token
		if at+match.length() <= end && at-match.dist() >= m.floor {
			return match
		}
	}
	return token(m.text[at])
}
