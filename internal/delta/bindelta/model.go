package bindelta

// referenceReach is the number of bytes after an edit or a correction in which the model looks for references.
// Files without changes have no edits, so the model spends no time on them.
const referenceReach = 4096

// The bytes that precede a relative address in x86 machine code.
const (
	callOpcode = 0xe8 // the instruction CALL

	// A ModRM byte describes the operands of an instruction. If its bits in modRMMask are modRMRelative, an operand is in
	// memory, at an address relative to the instruction pointer.
	modRMMask     = 0xc7
	modRMRelative = 0x05
)

// The sizes of the model's hash tables, as the number of bits in an index.
const (
	moveBits    = 13
	similarBits = 12
	roughBits   = 10
)

// The code of an edit states where its value comes from.
const (
	// codeNew means that the values section has the value, as its difference from the entry in model.rough.
	codeNew = iota
	// codeSimilar means that the value is the entry in model.similar.
	codeSimilar
	// firstSeenCode and all higher codes are indexes into model.seen, which has the value.
	firstSeenCode
)

// model predicts the edits of one frame. A frame is a part of the target file. It is first copied from similar
// ranges of the base file, which gives the draft. Each edit then adds a value to one word of 32 bits in the
// draft.
//
// Diff and Patch update their models in the same way, so both make the same predictions, and the delta needs
// to contain only what the model gets wrong. The model is part of the format, and must not change. It makes
// two kinds of predictions:
//
//  1. Machine code. A reference is a word that looks like the relative address in an x86 instruction. When a function
//     moves, all references to it change. From the edit of one reference, the model learns how far the destination has
//     moved. It then corrects later references to the same region of the base by itself, without an edit.
//  2. Any other edit. Words with the same high bits, such as pointers into one region, tend to change by the same
//     value. So the model remembers the values of earlier edits, and an edit can name such a value by a one-byte code.
//
// In all functions of this file, frame is being corrected from left to right. The bytes before position p are
// final, and the bytes from p on are still the draft. The draft at p was copied from the offset p+diagonal of
// the base.
type model struct {
	// These hash tables record how far the regions of the base have moved. A fine region has 64 bytes, and a coarse
	// region has 16 KiB. The coarse table is used if the fine table has no entry for a destination.
	fineMoves, coarseMoves [1 << moveBits]move

	// These hash tables hold the values of earlier edits.
	similar [1 << similarBits]uint32 // by the high 20 bits of the edited word
	rough   [1 << roughBits]uint32   // by the high 16 bits of the edited word
	seen    [256]uint32              // by the seenCode of the value

	// searchEnd is the position at which the search for references ends: referenceReach bytes after the last change.
	searchEnd int
}

// A move records how far a region of the base has moved.
type move struct {
	key   uint32 // the number of the region plus 1, so that an unused entry matches no region
	shift uint32 // the position of the region in the frame minus its offset in the base
}

// isReference reports whether the word at p looks like the relative address of a call, or of an operand in
// memory.
func isReference(frame []byte, p int) bool {
	if p <= 0 {
		return false
	}
	followsOpcode := frame[p-1] == callOpcode || frame[p-1]&modRMMask == modRMRelative

	// The address is a signed distance. It must be within 64 MiB, so its top byte is from -4 to 3, and it must be outside
	// -256 to 256. Both additions wrap around, which lets one comparison check a signed range.
	return followsOpcode && frame[p+3]+4 < 8 && le.Uint32(frame[p:])+256 > 512
}

// nextReference returns the position of the first reference in frame[p:end] that begins before m.searchEnd. It
// returns end if there is none.
func (m *model) nextReference(frame []byte, p, end int) int {
	const (
		ones  = 0x0101010101010101 // a byte times ones is that byte in all 8 places
		highs = 0x8080808080808080 // the top bit of each byte
	)

	for limit := min(end, m.searchEnd); p < limit; p++ {
		// Skip ahead to the next position that follows an opcode, testing 8 bytes at once. The XOR turns each
		// wanted byte into zero, and (x-ones)&^x&highs has its lowest set bit in the first zero byte of x.
		for p > 0 && p+8 <= limit {
			word := le.Uint64(frame[p-1:])
			call := word ^ callOpcode*ones
			operand := word&(modRMMask*ones) ^ modRMRelative*ones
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

// moveEntries returns the entries of both tables for the destination of the reference at p. An entry belongs
// to that destination only if it has the key that is returned with it.
func (m *model) moveEntries(frame []byte, p int, diagonal int64) (fine, coarse *move, fineKey, coarseKey uint32) {
	destination := uint32(int64(p)+diagonal) + le.Uint32(frame[p:]) // an offset in the base
	fineKey = destination>>6 + 1
	coarseKey = destination>>14 + 1
	return &m.fineMoves[hash32(fineKey)>>(32-moveBits)], &m.coarseMoves[hash32(coarseKey)>>(32-moveBits)],
		fineKey, coarseKey
}

// predictCorrection returns the amount to add to the reference at p, or 0 if the model has no move for its
// destination.
//
// A relative address grows by the shift of its destination, and shrinks by the shift of the reference itself.
// The reference has shifted by -diagonal.
func (m *model) predictCorrection(frame []byte, p int, diagonal int64) uint32 {
	fine, coarse, fineKey, coarseKey := m.moveEntries(frame, p, diagonal)
	switch {
	case fine.key == fineKey:
		return fine.shift + uint32(diagonal)
	case coarse.key == coarseKey:
		return coarse.shift + uint32(diagonal)
	}
	return 0
}

// applyCorrection adds a result of predictCorrection to the reference at p. The prediction may have come from
// the coarse table, so it also records the move in the fine table. A correction of 0 changes nothing.
func (m *model) applyCorrection(frame []byte, p int, diagonal int64, correction uint32) {
	if correction != 0 {
		fine, _, key, _ := m.moveEntries(frame, p, diagonal)
		*fine = move{key, correction - uint32(diagonal)}
		le.PutUint32(frame[p:], le.Uint32(frame[p:])+correction)
		m.searchEnd = p + referenceReach
	}
}

// editBias returns the amount that an edit at p adds to the word in addition to its value. For a reference
// that is the diagonal, so the value is just the shift of the destination, wherever the reference itself has
// moved.
func editBias(frame []byte, p int, diagonal int64) uint32 {
	if isReference(frame, p) {
		return uint32(diagonal)
	}
	return 0
}

// applyEdit adds value and the editBias to the word at p, and records the value for later predictions.
func (m *model) applyEdit(frame []byte, p int, diagonal int64, value uint32) {
	if isReference(frame, p) {
		fine, coarse, fineKey, coarseKey := m.moveEntries(frame, p, diagonal)
		*fine = move{fineKey, value}
		*coarse = move{coarseKey, value}
	}

	// The entries are chosen by the old word, so they are set before the word changes.
	*m.similarEntry(frame, p) = value
	*m.roughEntry(frame, p) = value
	m.seen[seenCode(value)] = value

	le.PutUint32(frame[p:], le.Uint32(frame[p:])+value+editBias(frame, p, diagonal))
	m.searchEnd = p + referenceReach
}

// similarEntry returns the entry with the value of the last edit of a word that had the same high 20 bits as
// the word at p.
func (m *model) similarEntry(frame []byte, p int) *uint32 {
	return &m.similar[hash32(le.Uint32(frame[p:])>>12)>>(32-similarBits)]
}

// roughEntry is like similarEntry for the high 16 bits. A value that is not predicted is stored as its
// difference from this entry.
func (m *model) roughEntry(frame []byte, p int) *uint32 {
	return &m.rough[hash32(le.Uint32(frame[p:])>>16)>>(32-roughBits)]
}

// seenCode hashes a value to its index in model.seen, which is from firstSeenCode to 255.
func seenCode(value uint32) byte { return byte(firstSeenCode + hash32(value)>>16%(256-firstSeenCode)) }

// hash32 is a multiplicative hash. Its high bits are mixed best, so callers use those.
func hash32(v uint32) uint32 { return v * 0x9e3779b1 }
