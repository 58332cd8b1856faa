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
	// A fine region of the base has 64 bytes, and a coarse region has 16 KiB. The coarse table is used if the
	// fine table has no entry for a destination.
	fineMoves, coarseMoves moveTable

	// These hash tables hold the values of earlier edits.
	similar [1 << similarBits]uint32 // by the high 20 bits of the edited word
	rough   [1 << roughBits]uint32   // by the high 16 bits of the edited word
	seen    [256]uint32              // by the seenCode of the value

	// searchEnd is the position at which the search for references ends: referenceReach bytes after the last change.
	searchEnd int
}

// moveTable is a hash table that records how far the regions of the base have moved. A new entry replaces any
// other in the same slot.
type moveTable [1 << moveBits]move

// A move is an entry of a moveTable.
type move struct {
	key   uint32 // identifies the region (see regionKeys)
	shift uint32 // the position of the region in the frame minus its offset in the base
}

func (t *moveTable) slot(key uint32) *move { return &t[hash32(key)>>(32-moveBits)] }

func (t *moveTable) set(key, shift uint32) { *t.slot(key) = move{key, shift} }

func (t *moveTable) get(key uint32) (shift uint32, found bool) {
	entry := t.slot(key)
	return entry.shift, entry.key == key
}

// isReference reports whether the word at p looks like the relative address of a call, or of an operand in
// memory.
func isReference(frame []byte, p int) bool {
	if p <= 0 {
		return false
	}
	followsOpcode := frame[p-1] == callOpcode || frame[p-1]&modRMMask == modRMRelative
	if !followsOpcode {
		return false
	}

	// The address is a signed distance, which must be neither tiny nor huge.
	const near, far = 256, 64 << 20
	distance := int32(le.Uint32(frame[p:]))
	return (-far <= distance && distance < -near) || (near < distance && distance < far)
}

// nextReference returns the position of the first reference in frame[p:end] that begins before m.searchEnd. It
// returns end if there is none.
func (m *model) nextReference(frame []byte, p, end int) int {
	for limit := min(end, m.searchEnd); p < limit; p++ {
		p = skipToOpcode(frame, p, limit)
		if p < limit && isReference(frame, p) {
			return p
		}
	}
	return end
}

// skipToOpcode speeds up the search for references. It advances p to the next position that follows an opcode,
// testing 8 bytes at once. It stops early if fewer than 8 bytes remain before limit.
func skipToOpcode(frame []byte, p, limit int) int {
	for p > 0 && p+8 <= limit {
		preceding := le.Uint64(frame[p-1:])
		calls := markFirstByte(preceding, callOpcode)
		operands := markFirstByte(preceding&(modRMMask*everyByte), modRMRelative)
		if marks := calls | operands; marks != 0 {
			return p + firstByte(marks)
		}
		p += 8
	}
	return p
}

// everyByte times a byte is that byte in all 8 places of a uint64.
const everyByte = 0x0101010101010101

// markFirstByte returns 0 if no byte of word equals wanted. Otherwise the lowest set bit of the result is in the
// first such byte.
func markFirstByte(word uint64, wanted byte) uint64 {
	// The XOR turns the wanted bytes into zeros. Subtracting 1 from a zero sets its top bit, which was clear.
	const topBits = 0x80 * everyByte
	x := word ^ (uint64(wanted) * everyByte)
	return (x - everyByte) &^ x & topBits
}

// regionKeys returns the keys of the fine and the coarse region to which the reference at p points. A key is the
// number of the region plus 1, so that an unused entry of a moveTable matches no region.
func regionKeys(frame []byte, p int, diagonal int64) (fineKey, coarseKey uint32) {
	destination := uint32(int64(p)+diagonal) + le.Uint32(frame[p:]) // an offset in the base
	return destination/64 + 1, destination/(16<<10) + 1
}

// predictCorrection returns the amount to add to the reference at p, or 0 if the model has no move for its
// destination.
//
// A relative address grows by the shift of its destination, and shrinks by the shift of the reference itself.
// The reference has shifted by -diagonal.
func (m *model) predictCorrection(frame []byte, p int, diagonal int64) uint32 {
	fineKey, coarseKey := regionKeys(frame, p, diagonal)
	if shift, found := m.fineMoves.get(fineKey); found {
		return shift + uint32(diagonal)
	}
	if shift, found := m.coarseMoves.get(coarseKey); found {
		return shift + uint32(diagonal)
	}
	return 0
}

// predicts reports whether the word at p is a reference that the model corrects by exactly this amount.
func (m *model) predicts(frame []byte, p int, diagonal int64, correction uint32) bool {
	return p < m.searchEnd && isReference(frame, p) && m.predictCorrection(frame, p, diagonal) == correction
}

// applyCorrection adds a result of predictCorrection to the reference at p. The prediction may have come from
// the coarse table, so it also records the move in the fine table. A correction of 0 changes nothing.
func (m *model) applyCorrection(frame []byte, p int, diagonal int64, correction uint32) {
	if correction == 0 {
		return
	}
	fineKey, _ := regionKeys(frame, p, diagonal)
	shift := correction - uint32(diagonal)
	m.fineMoves.set(fineKey, shift)

	le.PutUint32(frame[p:], le.Uint32(frame[p:])+correction)
	m.searchEnd = p + referenceReach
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
		fineKey, coarseKey := regionKeys(frame, p, diagonal)
		m.fineMoves.set(fineKey, value)
		m.coarseMoves.set(coarseKey, value)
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
func seenCode(value uint32) byte {
	const numSeenCodes = 256 - firstSeenCode
	return byte(firstSeenCode + (hash32(value)>>16)%numSeenCodes)
}

// hash32 is a multiplicative hash. Its high bits are mixed best, so callers use those.
func hash32(v uint32) uint32 { return v * 0x9e3779b1 }
