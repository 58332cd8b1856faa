package bindelta

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"math/bits"

	"github.com/klauspost/compress/zstd"

	"github.com/fanout-io/fanout/internal/delta/cores"
)

// minMemory is the smallest memory limit that Diff accepts.
const minMemory = 32 << 20

// Diff writes the delta that turns base into target. It reads target once, in order.
//
// It first builds an index of the base. Then it runs a pipeline: a frameReader cuts the target into frames,
// one encoder for each worker turns frames into sections, and a frameWriter compresses them in order. A frame
// is a part of the target. Its sections are lists that describe it in three ways:
//   - Matches are ranges that are copied from the base. A match's diagonal is its offset in the base minus its
//     position in the frame.
//   - Literals are the bytes outside the matches.
//   - Edits correct the words of 32 bits in which a match differs from the frame.
//
// memory is the limit in bytes for all that Diff allocates. The usual value is 160 MiB, and the minimum is 32
// MiB. To stay within the limit, a larger base gets a sparser index, and Diff may use fewer workers than
// requested. The bytes of the delta depend on memory, but not on workers.
func Diff(
	ctx context.Context, base io.ReaderAt, baseSize int64, target io.Reader, delta io.Writer, memory int64, workers int,
) error {
	if baseSize < 0 || memory < minMemory {
		return fmt.Errorf("cannot make a delta from a base of %d bytes with %d bytes of memory", baseSize, memory)
	}

	maxIndexMemory := memory * 2 / 5
	var index *seedIndex
	err := cores.Run(func() (err error) {
		index, err = newSeedIndex(ctx, &baseCache{base: base, size: baseSize}, maxIndexMemory)
		return err
	})
	if err != nil {
		return err
	}

	frameSize := frameSizeFor(memory)
	workers = limitWorkers(workers, memory-index.memory(), frameSize)

	in := frameReader{target: target, size: int(frameSize), free: make(chan []byte, workers+3)}
	out := frameWriter{delta: delta, window: 2 * int(frameSize)}
	newWorker := func() func([]byte) (encodedFrame, error) {
		e := &encoder{searcher: searcher{base: baseCache{base: base, size: baseSize}, index: index}}
		return func(frame []byte) (encodedFrame, error) {
			encoded := e.encode(ctx, frame)
			return encoded, e.base.err
		}
	}
	emit := func(frame encodedFrame) error {
		err := out.write(frame)
		in.free <- frame.body
		return err
	}

	if err := cores.Map(ctx, workers, in.next, newWorker, emit); err != nil {
		return err
	}
	// An encoder cuts its search short when ctx ends, and does not report that.
	if err := context.Cause(ctx); err != nil {
		return err
	}
	return out.close()
}

// frameSizeFor returns the size of a full frame for a memory limit.
func frameSizeFor(memory int64) int64 {
	roundedDown := int64(1) << (bits.Len64(uint64(memory)) - 1) // to a power of 2
	return min(maxFrame, roundedDown/32)
}

// limitWorkers returns how many of the requested workers fit into memory, next to the other stages of the
// pipeline. The result is at least 1.
func limitWorkers(requested int, memory, frameSize int64) int {
	forZstd := 6<<20 + 4*frameSize // two windows of two frames each
	forWaitingFrames := 2 * frameSize
	perWorker := 2<<20 + 5*frameSize // its hash tables, frame, draft, matches and sections

	fitting := (memory - forZstd - forWaitingFrames) / perWorker
	return max(1, int(min(int64(requested), fitting)))
}

// frameReader cuts the target into frames. Each frame has wordSize bytes of spare capacity, for its padding.
type frameReader struct {
	target io.Reader
	size   int         // the size of a full frame
	free   chan []byte // buffers of frames that have been written, for reuse

	hasAllocated bool // newBuffer has been called
	atEOF        bool
}

// next returns the next frame, or io.EOF after the last one.
func (r *frameReader) next() ([]byte, error) {
	var frame []byte
	select {
	case buffer := <-r.free:
		frame = buffer[:0]
	default:
	}

	// This loop does not use io.ReadFull. That function reports a short last frame as io.ErrUnexpectedEOF, and
	// so would hide a target that fails with the same error.
	for len(frame) < r.size && !r.atEOF {
		if len(frame)+wordSize >= cap(frame) {
			frame = append(r.newBuffer(), frame...)
		}

		n, err := r.target.Read(frame[len(frame) : cap(frame)-wordSize])
		frame = frame[:len(frame)+n]
		if err == io.EOF {
			r.atEOF = true
		} else if err != nil {
			return nil, fmt.Errorf("read the target: %w", err)
		}
	}

	if len(frame) == 0 {
		return nil, io.EOF
	}
	return frame, nil
}

// newBuffer allocates an empty buffer. The first one is small, since the target may be short. All later ones
// hold a full frame.
func (r *frameReader) newBuffer() []byte {
	if !r.hasAllocated {
		r.hasAllocated = true
		return make([]byte, 0, 64<<10+wordSize)
	}
	return make([]byte, 0, r.size+wordSize)
}

// encodedFrame is a frame that is split into its sections, but not yet compressed.
type encodedFrame struct {
	size         int // the number of target bytes that the frame describes
	sectionSizes [numSections]int
	body         []byte // all sections, one after another
}

// encoder turns frames into sections. Each worker has its own encoder, which reuses its buffers for all
// frames.
type encoder struct {
	searcher
	model model
	// draft begins as the frame with each match replaced by the bytes of the base. The edits turn it into the
	// frame.
	draft    []byte
	sections sections
}

// encode returns the sections of a frame. It overwrites the frame with them, so that it needs no second
// buffer.
func (e *encoder) encode(ctx context.Context, frame []byte) encodedFrame {
	matches := e.search(ctx, frame)

	for i := range e.sections {
		e.sections[i] = e.sections[i][:0]
	}
	matchedBytes := e.appendMatches(matches)

	padded := append(frame, make([]byte, wordSize)...)
	e.buildDraft(padded, matches)

	// The sections may not be larger than the frame. The literals take the unmatched bytes, so the other
	// sections must fit into the matched ones. If they do not, the whole frame becomes literals.
	if fits := e.appendEdits(padded, matches, matchedBytes); !fits {
		onlyLiterals := encodedFrame{size: len(frame), body: frame}
		onlyLiterals.sectionSizes[literals] = len(frame)
		return onlyLiterals
	}
	return e.joinSections(frame, matches)
}

// appendMatches appends the matches to their four sections, and returns the number of bytes that they cover.
func (e *encoder) appendMatches(matches []match) (matchedBytes int) {
	out := &e.sections
	previousEnd := 0
	recent := recentDiagonals{}
	for _, m := range matches {
		origin, _ := recent.nearest(m.diagonal)
		out[skips] = binary.AppendUvarint(out[skips], uint64(m.start-previousEnd))
		out[lengths] = binary.AppendUvarint(out[lengths], uint64(m.end-m.start))
		out[origins] = append(out[origins], byte(origin))
		out[seeks] = binary.AppendVarint(out[seeks], m.diagonal-recent[origin])

		recent.use(m.diagonal)
		previousEnd = m.end
		matchedBytes += m.end - m.start
	}
	return matchedBytes
}

// buildDraft builds the same draft that Patch will build from the matches.
func (e *encoder) buildDraft(frame []byte, matches []match) {
	e.draft = append(e.draft[:0], frame...)
	for _, m := range matches {
		e.base.read(e.draft[m.start:m.end], int64(m.start)+m.diagonal)
	}
}

// joinSections overwrites the frame with its sections. It takes the literals from the draft, which must equal
// the frame by now.
func (e *encoder) joinSections(frame []byte, matches []match) encodedFrame {
	result := encodedFrame{size: len(frame), body: frame[:0]}
	for i, section := range e.sections[:literals] { // all sections before the literals, which come last
		result.body = append(result.body, section...)
		result.sectionSizes[i] = len(section)
	}

	literalsStart := len(result.body)
	previousEnd := 0
	for _, m := range matches {
		result.body = append(result.body, e.draft[previousEnd:m.start]...)
		previousEnd = m.end
	}
	result.body = append(result.body, e.draft[previousEnd:len(frame)]...)
	result.sectionSizes[literals] = len(result.body) - literalsStart
	return result
}

// appendEdits turns the draft into the frame, and appends the necessary edits to the sections. It reports
// whether all sections except the literals fit into maxSize bytes, and stops early if they do not.
//
// A reference is a word that looks like a relative address in machine code. In Patch, the model corrects
// references by itself. So a reference needs an edit if that correction is wrong, even if it equals the draft.
// Any other word needs an edit if it differs from the draft.
//
// The model must be updated in the same way as in patcher.applyEdits.
func (e *encoder) appendEdits(frame []byte, matches []match, maxSize int) (fits bool) {
	e.model = model{}
	out := &e.sections
	draft := e.draft
	roomForEdits := maxSize - len(out[skips]) - len(out[lengths]) - len(out[origins]) - len(out[seeks])

	pos, lastEditEnd := 0, 0
	for _, m := range matches {
		nextDifference := -1 // not searched yet
		for pos = max(pos, m.start); pos < m.end; pos += wordSize {
			// Move to the next reference or the next difference, whichever comes first.
			if nextDifference < pos {
				nextDifference = pos + commonPrefix(frame[pos:m.end], draft[pos:m.end])
			}
			pos = e.model.nextReference(draft, pos, nextDifference)
			if pos == m.end {
				break
			}

			change := le.Uint32(frame[pos:]) - le.Uint32(draft[pos:])
			if e.model.predicts(draft, pos, m.diagonal, change) {
				e.model.applyCorrection(draft, pos, m.diagonal, change)
				continue
			}

			value := change - editBias(draft, pos, m.diagonal) // Patch adds the bias by itself
			out[gaps] = binary.AppendUvarint(out[gaps], uint64(pos-lastEditEnd))
			e.appendEditValue(pos, value)
			if len(out[gaps])+len(out[codes])+len(out[values]) > roomForEdits {
				return false
			}

			e.model.applyEdit(draft, pos, m.diagonal, value)
			lastEditEnd = pos + wordSize
		}
	}

	// The sections of the matches alone may be too large. The loop misses that if there is no edit.
	return roomForEdits >= 0
}

// appendEditValue appends the code that tells Patch where to find the value of the edit at pos. The value itself
// is stored only if the model does not remember it from an earlier edit.
func (e *encoder) appendEditValue(pos int, value uint32) {
	out := &e.sections
	switch {
	case *e.model.similarEntry(e.draft, pos) == value:
		out[codes] = append(out[codes], codeSimilar)
	case e.model.seen[seenCode(value)] == value:
		out[codes] = append(out[codes], seenCode(value))
	default:
		out[codes] = append(out[codes], codeNew)
		difference := int32(value - *e.model.roughEntry(e.draft, pos))
		out[values] = binary.AppendVarint(out[values], int64(difference))
	}
}

// frameWriter compresses all frames as one zstd stream, so that a frame can refer to the bytes of earlier
// frames.
type frameWriter struct {
	delta  io.Writer
	window int           // the size of the zstd window
	zstd   *zstd.Encoder // nil until the first frame is written
}

// start writes the version byte, and creates the zstd encoder. A short first frame means a short target, which
// gets an encoder that needs less memory.
func (w *frameWriter) start(firstFrameSize int) (err error) {
	level := zstd.SpeedBetterCompression
	if firstFrameSize < 64<<10 {
		level = zstd.SpeedDefault
	}
	// A first frame of less than half the window is not full, so it is the whole target. Shrink the window to
	// fit it.
	if firstFrameSize < w.window/2 {
		w.window = max(zstd.MinWindowSize, 1<<bits.Len(uint(firstFrameSize)))
	}

	if _, err := w.delta.Write([]byte{version}); err != nil {
		return err
	}
	w.zstd, err = zstd.NewWriter(w.delta, zstd.WithEncoderLevel(level), zstd.WithWindowSize(w.window),
		zstd.WithEncoderConcurrency(1), zstd.WithAllLitEntropyCompression(true))
	return err
}

// minOwnBlock is the size from which a section ends its zstd block. Each block has its own entropy codes, which then
// fit the bytes of that section.
const minOwnBlock = 256

// write appends a frame to the delta. A frame of size 0 marks the end.
func (w *frameWriter) write(frame encodedFrame) error {
	if w.zstd == nil {
		if err := w.start(frame.size); err != nil {
			return err
		}
	}

	header := binary.AppendUvarint(nil, uint64(frame.size))
	if frame.size > 0 {
		for _, sectionSize := range frame.sectionSizes {
			header = binary.AppendUvarint(header, uint64(sectionSize))
		}
	}

	if _, err := w.zstd.Write(header); err != nil {
		return err
	}

	rest := frame.body
	for _, sectionSize := range frame.sectionSizes {
		if _, err := w.zstd.Write(rest[:sectionSize]); err != nil {
			return err
		}
		rest = rest[sectionSize:]

		if sectionSize >= minOwnBlock {
			if err := w.zstd.Flush(); err != nil {
				return err
			}
		}
	}
	return nil
}

// close writes the end mark, and finishes the zstd stream.
func (w *frameWriter) close() error {
	endMark := encodedFrame{}
	if err := w.write(endMark); err != nil {
		return err
	}
	return w.zstd.Close()
}
