package bindelta

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"io/fs"

	"github.com/klauspost/compress/zstd"
)

// Patch applies a delta to its base, and returns the target as a stream. It starts no goroutines, and needs at
// most 48 MiB for any delta, even a hostile one.
//
// Its work is proportional to the size of the delta plus the size of the output. The caller must limit the
// output, and check its digest: a wrong base usually gives a wrong target and no error.
func Patch(base io.ReaderAt, baseSize int64, delta io.Reader) io.ReadCloser {
	return &patcher{base: baseCache{base: base, size: baseSize}, delta: delta}
}

// patcher is the reader that Patch returns. It decodes one frame at a time, in three steps: readFrame reads
// the sections, buildDraft copies the matches from the base and fills in the literals, and applyEdits corrects
// that draft.
//
// A frame is a part of the target. Its sections are lists of matches (ranges to copy from the base), literals
// (the bytes between the matches) and edits (values to add to single words of a match).
type patcher struct {
	base  baseCache
	delta io.Reader

	// These are nil until the first Read.
	zstd         *zstd.Decoder
	decompressed *bufio.Reader // the output of zstd

	model  model
	body   []byte // the sections of the current frame
	frame  []byte // the current part of the target, and wordSize bytes of padding
	unread []byte // the end of that part, which Read has not returned yet
	err    error  // once set, every Read returns it
}

func (r *patcher) Read(p []byte) (int, error) {
	if len(r.unread) == 0 && r.err == nil {
		r.err = r.decodeFrame()
	}
	if r.err != nil {
		return 0, r.err
	}
	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}

func (r *patcher) Close() error {
	if r.zstd != nil {
		r.zstd.Close()
	}
	*r = patcher{err: fs.ErrClosed}
	return nil
}

// start checks the version byte, and creates the zstd decoder.
func (r *patcher) start() (err error) {
	in := bufio.NewReader(r.delta)
	deltaVersion, err := in.ReadByte()
	if err != nil {
		return readError(err)
	}
	if deltaVersion != version {
		return fmt.Errorf("the delta has the unknown version %d", deltaVersion)
	}

	r.zstd, err = zstd.NewReader(in, zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(false),
		zstd.WithDecoderMaxWindow(maxWindow), zstd.WithDecoderMaxMemory(maxWindow))
	r.decompressed = bufio.NewReader(r.zstd)
	return err
}

func readError(err error) error { return fmt.Errorf("read the delta: %w", shortReadError(err)) }

// decodeFrame decodes the next frame into r.unread. It returns io.EOF after the last frame. A failed read of
// the base is only recorded in r.base.err, which decodeFrame returns at its end.
func (r *patcher) decodeFrame() error {
	if r.decompressed == nil {
		if err := r.start(); err != nil {
			return err
		}
	}

	size, frameSections, err := r.readFrame()
	if err != nil {
		return err
	}

	r.frame = grow(r.frame, size+wordSize)
	clear(r.frame[size:])

	// Each step gets a new parser, since both read the matches from the beginning.
	if !r.buildDraft(parser{sections: frameSections}, size) {
		return errCorrupt
	}
	if !r.applyEdits(parser{sections: frameSections}) {
		return errCorrupt
	}

	r.unread = r.frame[:size]
	return r.base.err
}

// grow is like resize, for sizes that come from the untrusted delta. If an existing buffer is too small, grow
// allocates the maximum size at once. So a series of growing frames causes at most two allocations.
func grow(b []byte, n int) []byte {
	if b != nil && n > cap(b) {
		return make([]byte, n, maxFrame+wordSize)
	}
	return resize(b, n)
}

// readFrame reads the next frame, and returns the size of its part of the target and its sections. It returns
// io.EOF at the end mark.
func (r *patcher) readFrame() (int, sections, error) {
	size, err := binary.ReadUvarint(r.decompressed)
	if err != nil {
		return 0, sections{}, readError(err)
	}
	if isEndMark := size == 0; isEndMark {
		return 0, sections{}, r.checkEnd()
	}

	// Only the last frame may be short, so no frame may follow a short one. r.frame still holds the previous
	// frame.
	followsShortFrame := r.frame != nil && len(r.frame) < minFrame+wordSize
	if size > maxFrame || followsShortFrame {
		return 0, sections{}, errCorrupt
	}

	frameSections, err := r.readSections(size)
	if err != nil {
		return 0, sections{}, err
	}
	return int(size), frameSections, nil
}

// readSections reads the sizes of a frame's sections, and then the sections into r.body. Together they may have
// at most maxSize bytes.
func (r *patcher) readSections(maxSize uint64) (sections, error) {
	var sizes [numSections]uint64
	var total uint64
	for i := range sizes {
		size, err := binary.ReadUvarint(r.decompressed)
		if err != nil {
			return sections{}, readError(err)
		}
		if size > maxSize-total {
			return sections{}, errCorrupt
		}
		sizes[i] = size
		total += size
	}

	r.body = grow(r.body, int(total))
	if _, err := io.ReadFull(r.decompressed, r.body); err != nil {
		return sections{}, readError(err)
	}

	var result sections
	rest := r.body
	for i, size := range sizes {
		result[i], rest = rest[:size], rest[size:]
	}
	return result, nil
}

// checkEnd returns io.EOF if the delta ends after its end mark, and another error otherwise. Reading to the end also
// makes zstd verify its checksum.
func (r *patcher) checkEnd() error {
	_, err := r.decompressed.ReadByte()
	if err == nil {
		return errCorrupt
	}
	if err != io.EOF {
		return readError(err)
	}
	return io.EOF
}

// buildDraft fills the first size bytes of r.frame with the matches and the literals. It reports whether their
// sections are valid.
func (r *patcher) buildDraft(in parser, size int) (valid bool) {
	literalsLeft := in.sections[literals]
	previousEnd := 0
	for in.hasMatch() {
		m := in.nextMatch()
		if in.invalid || m.end > size || m.start-previousEnd > len(literalsLeft) {
			return false
		}
		// The match is copied from the offset m.start+m.diagonal. The sum is avoided here, since it may overflow.
		isOutsideBase := m.diagonal < -int64(m.start) || m.diagonal > r.base.size-int64(m.end)
		if isOutsideBase {
			return false
		}

		copied := copy(r.frame[previousEnd:m.start], literalsLeft)
		literalsLeft = literalsLeft[copied:]
		previousEnd = m.end
		r.base.read(r.frame[m.start:m.end], int64(m.start)+m.diagonal)
	}

	// The remaining literals must fill the frame exactly, and the sections of the matches must be used up.
	copy(r.frame[previousEnd:size], literalsLeft)
	unusedBytes := len(in.sections[lengths]) + len(in.sections[origins]) + len(in.sections[seeks])
	return len(literalsLeft) == size-previousEnd && unusedBytes == 0
}

// applyEdits turns the draft in r.frame into the target, and reports whether the edits are valid.
//
// Between the edits of the delta, it corrects the references: words that look like relative addresses in machine
// code. The model predicts their corrections, and the delta has an edit only where a prediction is wrong. So the
// model must be updated in the same way as in encoder.appendEdits.
func (r *patcher) applyEdits(in parser) (valid bool) {
	r.model = model{}

	pos := 0
	editPos := in.nextEdit(0 /* previousEnd */)
	for in.hasMatch() {
		m := in.nextMatch()
		for pos = max(pos, m.start); pos < m.end; pos += wordSize {
			// An edit that the loop has passed is invalid: it begins in the literals, or overlaps an earlier
			// change.
			if editPos < pos || in.invalid {
				return false
			}

			// Move to the next reference, the next edit or the end of the match, whichever comes first.
			pos = r.model.nextReference(r.frame, pos, min(editPos, m.end))
			if pos == m.end {
				break
			}

			if pos == editPos {
				value := r.readEditValue(&in, pos)
				r.model.applyEdit(r.frame, pos, m.diagonal, value)
				editPos = in.nextEdit(pos + wordSize)
			} else {
				correction := r.model.predictCorrection(r.frame, pos, m.diagonal)
				r.model.applyCorrection(r.frame, pos, m.diagonal, correction)
			}
		}
	}

	unusedBytes := len(in.sections[codes]) + len(in.sections[values])
	return !in.invalid && editPos == noEdit && unusedBytes == 0
}

// readEditValue returns the value of the edit at pos. The edit's code says which of the model's tables of earlier
// values it comes from. A new value is stored as its difference from an earlier one.
func (r *patcher) readEditValue(in *parser, pos int) uint32 {
	switch code := in.readByte(codes); code {
	case codeNew:
		return *r.model.roughEntry(r.frame, pos) + uint32(in.readVarint(values))
	case codeSimilar:
		return *r.model.similarEntry(r.frame, pos)
	default:
		return r.model.seen[code]
	}
}

// parser reads numbers from the sections of a frame, and removes them from its copy of the slices. If a number
// is missing or out of range, it sets invalid, which the caller must check.
type parser struct {
	sections     sections
	recent       recentDiagonals
	lastMatchEnd int
	invalid      bool
}

// hasMatch reports whether a match is left to read.
func (in *parser) hasMatch() bool { return len(in.sections[skips]) > 0 }

// nextMatch reads the next match. The caller must check that it lies within the frame and the base.
//
// The match's diagonal is its offset in the base minus its position in the frame. It is stored as the index of a
// recent diagonal (the origin), and the difference from that one (the seek).
func (in *parser) nextMatch() (m match) {
	m.start = in.lastMatchEnd + in.readLength(skips)
	m.end = m.start + in.readLength(lengths)
	origin := int(in.readByte(origins))
	// The modulo only keeps the index in range. An origin that is too large is rejected below.
	m.diagonal = in.recent[origin%len(in.recent)] + in.readVarint(seeks)
	in.recent.use(m.diagonal)

	in.lastMatchEnd = m.end
	if m.end-m.start < minMatch || origin >= len(in.recent) {
		in.invalid = true
	}
	return m
}

// noEdit is a position beyond any real edit. It means that no edit is left.
const noEdit = 4 * maxFrame

// nextEdit returns the position of the next edit, or noEdit. previousEnd is the position at which the
// previous edit ended.
func (in *parser) nextEdit(previousEnd int) int {
	if len(in.sections[gaps]) == 0 {
		return noEdit
	}
	return previousEnd + in.readLength(gaps)
}

// readLength reads a uvarint from a section. The result is at most maxFrame, even if the number is invalid.
func (in *parser) readLength(section int) int {
	v, n := binary.Uvarint(in.sections[section])
	in.sections[section] = in.sections[section][max(n, 0):]
	in.invalid = in.invalid || n <= 0 || v > maxFrame
	return int(min(v, maxFrame))
}

func (in *parser) readVarint(section int) int64 {
	v, n := binary.Varint(in.sections[section])
	in.sections[section] = in.sections[section][max(n, 0):]
	in.invalid = in.invalid || n <= 0
	return v
}

func (in *parser) readByte(section int) (b byte) {
	if len(in.sections[section]) == 0 {
		in.invalid = true
		return 0
	}
	b = in.sections[section][0]
	in.sections[section] = in.sections[section][1:]
	return b
}
