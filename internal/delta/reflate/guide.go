package reflate

import (
	"bytes"
	"context"
	"io"
)

// guidedWorkers leaves memory for the hints, and for the library that writes the guide.
const guidedWorkers = 2

// SplitGuided is Split with a guide: another gzip blob of the same text, whose matches are the predictions. The recipe is
// small if the two differ mostly in their Huffman codes.
func SplitGuided(ctx context.Context, blob, guide io.Reader, plain, recipe io.Writer, workers int) error {
	in := newInflater(blob, fullLimits)
	in.recipeKind = guidedRecipe
	in.guide = newGuide(guide)
	return split(ctx, in, plain, recipe, min(workers, guidedWorkers))
}

// JoinGuided is Join for a recipe of SplitGuided. It takes the plain text from the guide.
func JoinGuided(ctx context.Context, guide, recipe io.Reader, blob io.Writer, workers int) error {
	return Join(ctx, newGuide(guide), recipe, blob, min(workers, guidedWorkers))
}

// Disagreement returns the part of a blob's matches that a guide lacks. Both may be cut anywhere. It is not known if they
// have too little text in common.
func Disagreement(blob, guide []byte) (share float64, known bool) {
	fromBlob := newGuide(bytes.NewReader(blob))
	fromGuide := newGuide(bytes.NewReader(guide))
	_, _ = io.Copy(io.Discard, fromGuide)
	_, _ = io.CopyN(io.Discard, fromBlob, fromGuide.bytesRead)
	missing := 0
	guideHints := fromGuide.hints
	for _, h := range fromBlob.hints[:fromBlob.hintsRead] {
		for len(guideHints) > 0 && guideHints[0].at < h.at {
			guideHints = guideHints[1:]
		}
		missing += bit(len(guideHints) == 0 || guideHints[0] != h)
	}
	return float64(missing) / float64(max(fromBlob.hintsRead, 1)), fromBlob.hintsRead >= 64
}

// A hint is a match of a guide.
type hint struct {
	at    uint32 // the low bits of its position in the whole text, or its position in a segment
	token token
}

// A guide reads the plain text of a blob, and keeps its matches until a segment takes them.
type guide struct {
	in        *inflater
	parsed    segment
	unread    []byte // that is parsed and not read
	bytesRead int64
	hints     []hint
	hintsRead int // how many of them are in the text that was read
	err       error
}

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
	for g.hintsRead < len(g.hints) && int32(g.hints[g.hintsRead].at-uint32(g.bytesRead)) < 0 {
		g.hintsRead++
	}
	return n, nil
}

func (g *guide) parseSegment() {
	s := &g.parsed
	if g.err = g.in.next(s); g.err != nil && g.err != errTruncated {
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
		at = end
		tokens = tokens[it.tokenCount:]
	}
	g.unread = s.plain()
}

// skipSegment reads past the text of a segment, and gives it its hints.
func (g *guide) skipSegment(s *segment) error {
	if _, err := io.CopyN(io.Discard, g, int64(len(s.plain()))); err != nil {
		return readError("guide", err)
	}
	g.giveHints(s)
	return nil
}

// giveHints moves the hints for the text that was read to the segment that ends with it.
func (g *guide) giveHints(s *segment) {
	s.hints = append(s.hints[:0], g.hints[:g.hintsRead]...)
	for i := range s.hints {
		s.hints[i].at -= uint32(g.bytesRead) - uint32(len(s.text))
	}
	g.hints = append(g.hints[:0], g.hints[g.hintsRead:]...)
	g.hintsRead = 0
}

func (m *matcher) predictGuided(at, end int) token {
	for len(m.hints) > 0 && int(m.hints[0].at) < at {
		m.hints = m.hints[1:]
	}
	if len(m.hints) > 0 {
		if h := m.hints[0]; int(h.at) == at && h.token.length() <= end-at && h.token.dist() <= at-m.floor {
			return h.token
		}
	}
	return token(m.text[at])
}
