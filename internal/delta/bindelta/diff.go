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

	// A frame takes at most 1/32 of the memory, rounded down to a power of 2. The index takes at most two
	// fifths.
	frameSize := min(maxFrame, int64(1)<<(bits.Len64(uint64(memory))-6))
	var index *seedIndex
	err := cores.Run(func() (err error) {
		index, err = newSeedIndex(ctx, &baseCache{base: base, size: baseSize}, memory*2/5)
		return err
	})
	if err != nil {
		return err
	}

	// The workers share the memory that remains after these parts:
	//   - the index, with 4 bytes for each entry;
	//   - 6 MiB and four frames for zstd, which has two windows of two frames each;
	//   - two frames that wait in the pipeline.
	//
	// A worker needs five frames and 2 MiB for its frame, draft, matches, sections and hash tables.
	spareMemory := memory - int64(len(index.entries))*4 - 6<<20 - 6*frameSize
	memoryPerWorker := 5*frameSize + 2<<20
	workers = max(1, int(min(int64(workers), spareMemory/memoryPerWorker)))

	in := frameReader{target: target, size: int(frameSize), free: make(chan []byte, workers+3)}
	out := frameWriter{delta: delta, window: 2 * int(frameSize)}
	newWorker := func() func([]byte) (encodedFrame, error) {
		e := &encoder{searcher: searcher{base: baseCache{base: base, size: baseSize}, index: index}}
		return func(frame []byte) (encodedFrame, error) { return e.encode(ctx, frame), e.base.err }
	}
	emit := func(frame encodedFrame) error {
		err := out.write(frame)
		in.free <- frame.body
		return err
	}

	err = cores.Map(ctx, workers, in.next, newWorker, emit)
	if err == nil {
		err = context.Cause(ctx)
	}
	if err != nil {
		return err
	}
	return out.close()
}

// frameReader cuts the target into frames. Each frame has wordSize bytes of spare capacity, for its padding.
type frameReader struct {
	target io.Reader
	size   int         // the size of a full frame
	free   chan []byte // buffers of frames that have been written, for reuse

	// hasAllocated is false until the first buffer is allocated. That buffer is small, since the target may be
	// short. All later buffers hold a full frame.
	hasAllocated bool
	atEOF        bool
}

// next returns the next frame, or io.EOF after the last one.
func (r *frameReader) next() (frame []byte, err error) {
	select {
	case frame = <-r.free:
	default:
	}

	// This loop does not use io.ReadFull. That function reports a short last frame as io.ErrUnexpectedEOF, and
	// so would hide a target that fails with the same error.
	for frame = frame[:0]; len(frame) < r.size && !r.atEOF; {
		if len(frame)+wordSize >= cap(frame) {
			size := 64 << 10
			if r.hasAllocated {
				size = r.size
			}
			frame = append(make([]byte, 0, size+wordSize), frame...)
			r.hasAllocated = true
		}

		n, err := r.target.Read(frame[len(frame) : cap(frame)-wordSize])
		frame = frame[:len(frame)+n]
		r.atEOF = err == io.EOF
		if err != nil && !r.atEOF {
			return nil, fmt.Errorf("read the target: %w", err)
		}
	}

	if len(frame) == 0 {
		return nil, io.EOF
	}
	return frame, nil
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

	out := &e.sections
	for i := range out {
		out[i] = out[i][:0]
	}

	// Record the matches, and build the same draft that Patch will build from them.
	padded := append(frame, make([]byte, wordSize)...)
	e.draft = append(e.draft[:0], padded...)
	previousEnd := 0
	unmatched := len(frame)
	recent := recentDiagonals{}
	for _, m := range matches {
		origin, _ := recent.nearest(m.diagonal)
		out[skips] = binary.AppendUvarint(out[skips], uint64(m.start-previousEnd))
		out[lengths] = binary.AppendUvarint(out[lengths], uint64(m.end-m.start))
		out[origins] = append(out[origins], byte(origin))
		out[seeks] = binary.AppendVarint(out[seeks], m.diagonal-recent[origin])
		recent.use(m.diagonal)
		e.base.read(e.draft[m.start:m.end], int64(m.start)+m.diagonal)
		previousEnd = m.end
		unmatched -= m.end - m.start
	}

	// The sections may not be larger than the frame. The literals take the unmatched bytes, and the other
	// sections must fit into the rest. If they do not, the whole frame becomes literals.
	result := encodedFrame{size: len(frame), body: frame}
	if !e.appendEdits(padded, matches, len(frame)-unmatched) {
		result.sectionSizes[literals] = len(frame)
		return result
	}

	// The draft now equals the frame, so the frame may be overwritten. The literals are taken from the draft.
	result.body = frame[:0]
	result.sectionSizes[literals] = unmatched
	for i, section := range out[:literals] { // all sections before the literals, which come last
		result.body = append(result.body, section...)
		result.sectionSizes[i] = len(section)
	}

	previousEnd = 0
	for _, m := range matches {
		result.body = append(result.body, e.draft[previousEnd:m.start]...)
		previousEnd = m.end
	}
	result.body = append(result.body, e.draft[previousEnd:len(frame)]...)
	return result
}

// appendEdits turns the draft into the frame, and appends the necessary edits to the sections. It reports
// whether all sections except the literals fit into maxSize bytes, and stops early if they do not.
//
// It must update the model in the same way as patcher.applyEdits.
func (e *encoder) appendEdits(frame []byte, matches []match, maxSize int) (fits bool) {
	e.model = model{}
	out := &e.sections
	draft := e.draft
	model := &e.model
	maxSize -= len(out[skips]) + len(out[lengths]) + len(out[origins]) + len(out[seeks])

	// Visit each word of a match that differs from the draft, and each reference that the model might change.
	// A reference is a word that looks like a relative address in machine code. The model corrects these by
	// itself, up to model.searchEnd, so a reference can need an edit even if it equals the draft.
	pos, lastEditEnd := 0, 0
	for _, m := range matches {
		nextDifference := -1
		for pos = max(pos, m.start); pos < m.end; pos += wordSize {
			if nextDifference < pos {
				nextDifference = pos + commonPrefix(frame[pos:m.end], draft[pos:m.end])
			}
			pos = model.nextReference(draft, pos, nextDifference)
			if pos == m.end {
				break
			}

			value := le.Uint32(frame[pos:]) - le.Uint32(draft[pos:])
			if pos < model.searchEnd && isReference(draft, pos) && model.predictCorrection(draft, pos, m.diagonal) == value {
				// Patch makes the same prediction, so this word needs no edit.
				model.applyCorrection(draft, pos, m.diagonal, value)
				continue
			}

			// Choose the code that tells Patch where to find the value. In order of preference, that is
			// model.similar (codeSimilar), model.seen (a seenCode), or the values section (codeNew). Only
			// codeNew takes extra bytes. The bias is subtracted first, since Patch adds it by itself.
			value -= editBias(draft, pos, m.diagonal)
			code := seenCode(value)
			if *model.similarEntry(draft, pos) == value {
				code = codeSimilar
			} else if model.seen[code] != value {
				code = codeNew
				difference := int32(value - *model.roughEntry(draft, pos))
				out[values] = binary.AppendVarint(out[values], int64(difference))
			}

			out[gaps] = binary.AppendUvarint(out[gaps], uint64(pos-lastEditEnd))
			out[codes] = append(out[codes], code)
			if len(out[gaps])+len(out[codes])+len(out[values]) > maxSize {
				return false
			}

			model.applyEdit(draft, pos, m.diagonal, value)
			lastEditEnd = pos + wordSize
		}
	}

	// maxSize is negative if the sections of the matches alone are too large. The loop misses that if there is
	// no edit.
	return maxSize >= 0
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

	_, err := w.zstd.Write(header)
	for _, sectionSize := range frame.sectionSizes {
		if err == nil {
			_, err = w.zstd.Write(frame.body[:sectionSize])
		}
		frame.body = frame.body[sectionSize:]
		if err == nil && sectionSize >= minOwnBlock {
			err = w.zstd.Flush()
		}
	}
	return err
}

// close writes the end mark, and finishes the zstd stream.
func (w *frameWriter) close() error {
	endMark := encodedFrame{}
	if err := w.write(endMark); err != nil {
		return err
	}
	return w.zstd.Close()
}
