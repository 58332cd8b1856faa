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

const minMemory = 32 << 20

// Diff writes the delta that turns base into target. It reads target once, in order.
//
// memory bounds all that Diff allocates. The usual value is 160 MiB, and the least is 32 MiB. A larger base gets a
// sparser index, and Diff uses only as many workers as fit. The delta depends on memory, but not on workers.
func Diff(
	ctx context.Context, base io.ReaderAt, baseSize int64, target io.Reader, delta io.Writer, memory int64, workers int,
) error {
	if baseSize < 0 || memory < minMemory {
		return fmt.Errorf("cannot make a delta from a base of %d bytes with %d bytes of memory", baseSize, memory)
	}
	frameSize := min(maxFrame, int64(1)<<(bits.Len64(uint64(memory))-6))
	var x *index
	if err := cores.Run(func() (err error) {
		x, err = newIndex(ctx, &cache{base: base, size: baseSize}, memory*2/5)
		return err
	}); err != nil {
		return err
	}
	// zstd needs 6 MiB and two windows of two frames each, and two frames wait in the pipeline. A worker has a frame,
	// its draft, the matches and sections, and its tables.
	spare := memory - int64(len(x.entries))*4 - 6<<20 - 6*frameSize
	workers = max(1, int(min(int64(workers), spare/(5*frameSize+2<<20))))

	in := frameReader{target: target, size: int(frameSize), free: make(chan []byte, workers+3)}
	out := frameWriter{delta: delta, window: 2 * int(frameSize)}
	err := cores.Map(ctx, workers, in.next, func() func([]byte) (encoded, error) {
		e := &encoder{searcher: searcher{base: cache{base: base, size: baseSize}, index: x}}
		return func(frame []byte) (encoded, error) { return e.encode(ctx, frame), e.base.err }
	}, func(f encoded) error {
		err := out.write(f)
		in.free <- f.body
		return err
	})
	if err == nil {
		err = context.Cause(ctx)
	}
	if err != nil {
		return err
	}
	return out.close()
}

// frameReader cuts the target into frames, whose capacity has room for padding.
type frameReader struct {
	target      io.Reader
	size        int
	free        chan []byte
	large, done bool
}

func (r *frameReader) next() (frame []byte, err error) {
	select {
	case frame = <-r.free:
	default:
	}
	// io.ReadFull cannot tell the end of the target from a target that fails with io.ErrUnexpectedEOF.
	for frame = frame[:0]; len(frame) < r.size && !r.done; {
		if len(frame)+wordSize >= cap(frame) {
			size := 64 << 10
			if r.large {
				size = r.size
			}
			frame = append(make([]byte, 0, size+wordSize), frame...)
			r.large = true
		}
		n, err := r.target.Read(frame[len(frame) : cap(frame)-wordSize])
		frame = frame[:len(frame)+n]
		r.done = err == io.EOF
		if err != nil && !r.done {
			return nil, fmt.Errorf("read the target: %w", err)
		}
	}
	if len(frame) == 0 {
		return nil, io.EOF
	}
	return frame, nil
}

// encoded is a frame before compression.
type encoded struct {
	size  int
	sizes [numSections]int
	body  []byte // the sections
}

type encoder struct {
	searcher
	model    model
	draft    []byte
	sections sections
}

// encode returns the sections of the frame, in the frame's own memory.
func (e *encoder) encode(ctx context.Context, frame []byte) encoded {
	matches := e.search(ctx, frame)
	s := &e.sections
	for i := range s {
		s[i] = s[i][:0]
	}
	padded := append(frame, make([]byte, wordSize)...)
	e.draft = append(e.draft[:0], padded...)
	end := 0
	unmatched := len(frame)
	recent := recents{}
	for _, m := range matches {
		origin, _ := recent.nearest(m.diagonal)
		s[skips] = binary.AppendUvarint(s[skips], uint64(m.start-end))
		s[lengths] = binary.AppendUvarint(s[lengths], uint64(m.end-m.start))
		s[origins] = append(s[origins], byte(origin))
		s[seeks] = binary.AppendVarint(s[seeks], m.diagonal-recent[origin])
		recent.use(m.diagonal)
		e.base.read(e.draft[m.start:m.end], int64(m.start)+m.diagonal)
		end = m.end
		unmatched -= (m.end - m.start)
	}
	f := encoded{size: len(frame), body: frame}
	if !e.findEdits(padded, matches, len(frame)-unmatched) {
		f.sizes[literals] = len(frame)
		return f
	}
	// The draft now equals the frame, so the frame may be overwritten.
	f.body = frame[:0]
	f.sizes[literals] = unmatched
	end = 0
	for i, section := range s[:literals] {
		f.body = append(f.body, section...)
		f.sizes[i] = len(section)
	}
	for _, m := range matches {
		f.body = append(f.body, e.draft[end:m.start]...)
		end = m.end
	}
	f.body = append(f.body, e.draft[end:len(frame)]...)
	return f
}

// findEdits turns the draft into the frame, and records the edits. It reports whether the sections without the
// literals fit into room.
func (e *encoder) findEdits(frame []byte, matches []match, room int) bool {
	e.model = model{}
	s := &e.sections
	draft := e.draft
	model := &e.model
	room -= len(s[skips]) + len(s[lengths]) + len(s[origins]) + len(s[seeks])
	p, edited := 0, 0
	for _, m := range matches {
		differs := -1
		for p = max(p, m.start); p < m.end; p += wordSize {
			if differs < p {
				differs = p + commonPrefix(frame[p:m.end], draft[p:m.end])
			}
			p = model.nextReference(draft, p, differs)
			if p == m.end {
				break
			}
			value := le.Uint32(frame[p:]) - le.Uint32(draft[p:])
			if p < model.limit && isReference(draft, p) && model.guess(draft, p, m.diagonal) == value {
				model.correct(draft, p, m.diagonal, value)
				continue
			}
			value -= bias(draft, p, m.diagonal)
			code := seenCode(value)
			if *model.similarTo(draft, p) == value {
				code = codeSimilar
			} else if model.seen[code] != value {
				code = codeNew
				s[values] = binary.AppendVarint(s[values], int64(int32(value-*model.roughly(draft, p))))
			}
			s[gaps], s[codes] = binary.AppendUvarint(s[gaps], uint64(p-edited)), append(s[codes], code)
			if len(s[gaps])+len(s[codes])+len(s[values]) > room {
				return false
			}
			model.edit(draft, p, m.diagonal, value)
			edited = p + wordSize
		}
	}
	return room >= 0
}

// frameWriter compresses all frames as one stream, so that each has the earlier ones as its context.
type frameWriter struct {
	delta  io.Writer
	window int
	zstd   *zstd.Encoder
}

// start begins the delta, given the size of the first frame. A short target gets a small encoder.
func (w *frameWriter) start(size int) (err error) {
	level := zstd.SpeedBetterCompression
	if size < 64<<10 {
		level = zstd.SpeedDefault
	}
	if size < w.window/2 {
		w.window = max(zstd.MinWindowSize, 1<<bits.Len(uint(size)))
	}
	if _, err := w.delta.Write([]byte{version}); err != nil {
		return err
	}
	w.zstd, err = zstd.NewWriter(w.delta, zstd.WithEncoderLevel(level), zstd.WithWindowSize(w.window),
		zstd.WithEncoderConcurrency(1), zstd.WithAllLitEntropyCompression(true))
	return err
}

func (w *frameWriter) write(f encoded) error {
	if w.zstd == nil {
		if err := w.start(f.size); err != nil {
			return err
		}
	}
	header := binary.AppendUvarint(nil, uint64(f.size))
	if f.size > 0 {
		for _, n := range f.sizes {
			header = binary.AppendUvarint(header, uint64(n))
		}
	}
	_, err := w.zstd.Write(header)
	for _, n := range f.sizes {
		if err == nil {
			_, err = w.zstd.Write(f.body[:n])
		}
		f.body = f.body[n:]
		if err == nil && n >= 256 {
			err = w.zstd.Flush() // a block of its own gives the section its own entropy codes
		}
	}
	return err
}

func (w *frameWriter) close() error {
	if err := w.write(encoded{}); err != nil {
		return err
	}
	return w.zstd.Close()
}
