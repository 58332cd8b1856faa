package bindelta

// referenceReach is how far behind an edit the model looks for references. Unchanged files thus cost no time.
const referenceReach = 4096

// The codes of edits. Higher codes are indexes of model.seen.
const (
	codeNew     = iota // the section of values has the difference from model.rough
	codeSimilar        // the value is that of the last edit of a similar word
	firstSeenCode
)

// model predicts the edits of one frame. Diff and Patch update it in the same way.
//
// A reference is a word that looks like the relative address in an x86 instruction. The model learns from the edits of
// references how far each part of the base has moved. It then corrects later references to that part without an edit.
type model struct {
	fineMoves, coarseMoves [1 << 13]move   // by the address that a reference points to
	similar                [1 << 12]uint32 // values by the high bits of the word
	rough                  [1 << 10]uint32 // values by even fewer bits
	seen                   [256]uint32     // values by their hash
	searchEnd              int             // where the search for references ends
}

type move struct{ key, shift uint32 }

// isReference reports whether a call, or an operand relative to the instruction pointer, has its address at p. The
// bytes before p are final, and those from p on are the draft.
func isReference(frame []byte, p int) bool {
	return p > 0 && (frame[p-1] == 0xe8 || frame[p-1]&0xc7 == 5) && frame[p+3]+4 < 8 && le.Uint32(frame[p:])+256 > 512
}

// nextReference returns the position of the first reference in frame[p:end] that is within reach, or else end.
func (m *model) nextReference(frame []byte, p, end int) int {
	const ones, highs = 0x0101010101010101, 0x8080808080808080
	for limit := min(end, m.searchEnd); p < limit; p++ {
		for p > 0 && p+8 <= limit {
			w := le.Uint64(frame[p-1:])
			call := w ^ 0xe8*ones
			operand := w&(0xc7*ones) ^ 5*ones
			if found := ((call-ones)&^call | (operand-ones)&^operand) & highs; found != 0 {
				p += firstByte(found)
				break
			}
			p += 8
		}
		if p < limit && isReference(frame, p) {
			return p
		}
	}
	return end
}

// moveEntries returns the entries for the address that the reference at p points to, and their keys.
func (m *model) moveEntries(frame []byte, p int, diagonal int64) (fine, coarse *move, fineKey, coarseKey uint32) {
	address := uint32(int64(p)+diagonal) + le.Uint32(frame[p:])
	fineKey = address>>6 + 1
	coarseKey = address>>14 + 1
	return &m.fineMoves[hash32(fineKey)>>19], &m.coarseMoves[hash32(coarseKey)>>19], fineKey, coarseKey
}

// predictCorrection returns the value to add to the reference at p.
func (m *model) predictCorrection(frame []byte, p int, diagonal int64) uint32 {
	switch fine, coarse, fineKey, coarseKey := m.moveEntries(frame, p, diagonal); {
	case fine.key == fineKey:
		return fine.shift + uint32(diagonal)
	case coarse.key == coarseKey:
		return coarse.shift + uint32(diagonal)
	}
	return 0
}

// applyCorrection adds a right guess to the reference at p.
func (m *model) applyCorrection(frame []byte, p int, diagonal int64, correction uint32) {
	if correction != 0 {
		fine, _, key, _ := m.moveEntries(frame, p, diagonal)
		*fine = move{key, correction - uint32(diagonal)}
		le.PutUint32(frame[p:], le.Uint32(frame[p:])+correction)
		m.searchEnd = p + referenceReach
	}
}

// editBias returns what an edit at p adds besides its value. The value for a reference is the move of its destination.
func editBias(frame []byte, p int, diagonal int64) uint32 {
	if isReference(frame, p) {
		return uint32(diagonal)
	}
	return 0
}

// applyEdit applies an edit at p, and learns from it.
func (m *model) applyEdit(frame []byte, p int, diagonal int64, value uint32) {
	if isReference(frame, p) {
		fine, coarse, fineKey, coarseKey := m.moveEntries(frame, p, diagonal)
		*fine, *coarse = move{fineKey, value}, move{coarseKey, value}
	}
	*m.similarEntry(frame, p), *m.roughEntry(frame, p), m.seen[seenCode(value)] = value, value, value
	le.PutUint32(frame[p:], le.Uint32(frame[p:])+value+editBias(frame, p, diagonal))
	m.searchEnd = p + referenceReach
}

func (m *model) similarEntry(frame []byte, p int) *uint32 {
	return &m.similar[hash32(le.Uint32(frame[p:])>>12)>>20]
}

func (m *model) roughEntry(frame []byte, p int) *uint32 {
	return &m.rough[hash32(le.Uint32(frame[p:])>>16)>>22]
}

func seenCode(value uint32) byte { return byte(firstSeenCode + hash32(value)>>16%(256-firstSeenCode)) }

func hash32(v uint32) uint32 { return v * 0x9e3779b1 }
