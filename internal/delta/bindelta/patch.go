package bindelta

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"io/fs"

	"github.com/klauspost/compress/zstd"
)

// Patch returns the target as a stream. It starts no goroutines, and needs at most 48 MiB whatever the delta says.
//
// Its work is proportional to its input plus its output. The caller must bound the output, and check its digest: a
// wrong base usually gives a wrong target and no error.
func Patch(base io.ReaderAt, baseSize int64, delta io.Reader) io.ReadCloser {
	return &patcher{base: cache{base: base, size: baseSize}, delta: delta}
}

type patcher struct {
	base        cache
	delta       io.Reader
	zstd        *zstd.Decoder
	plain       *bufio.Reader
	model       model
	body, frame []byte
	unread      []byte
	err         error
}

func (r *patcher) Read(p []byte) (int, error) {
	if len(r.unread) == 0 && r.err == nil {
		r.err = r.next()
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

func (r *patcher) start() (err error) {
	in := bufio.NewReader(r.delta)
	if v, err := in.ReadByte(); err != nil {
		return readError(err)
	} else if v != version {
		return fmt.Errorf("the delta has the unknown version %d", v)
	}
	r.zstd, err = zstd.NewReader(in, zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(false),
		zstd.WithDecoderMaxWindow(maxWindow), zstd.WithDecoderMaxMemory(maxWindow))
	r.plain = bufio.NewReader(r.zstd)
	return err
}

func readError(err error) error { return fmt.Errorf("read the delta: %w", unexpected(err)) }

// next decodes a frame into unread.
func (r *patcher) next() error {
	if r.plain == nil {
		if err := r.start(); err != nil {
			return err
		}
	}
	size, s, err := r.readFrame()
	if err != nil {
		return err
	}
	r.frame = grow(r.frame, size+wordSize)
	clear(r.frame[size:])
	if !r.draft(parser{sections: s}, size) || !r.edit(parser{sections: s}) {
		return errCorrupt
	}
	r.unread = r.frame[:size]
	return r.base.err
}

// grow is resize for sizes that the delta chooses. It allocates at most twice.
func grow(b []byte, n int) []byte {
	if b != nil && n > cap(b) {
		return make([]byte, n, maxFrame+wordSize)
	}
	return resize(b, n)
}

func (r *patcher) readFrame() (int, sections, error) {
	var s sections
	size, err := binary.ReadUvarint(r.plain)
	if err != nil {
		return 0, s, readError(err)
	} else if size > maxFrame || size > 0 && r.frame != nil && len(r.frame) < minFrame+wordSize {
		return 0, s, errCorrupt
	} else if size == 0 {
		if _, err = r.plain.ReadByte(); err == nil { // this read also verifies the checksum
			err = errCorrupt
		} else if err != io.EOF {
			err = readError(err)
		}
		return 0, s, err
	}
	var ends [numSections + 1]uint64
	for i := range s {
		n, err := binary.ReadUvarint(r.plain)
		if err != nil {
			return 0, s, readError(err)
		} else if n > size-ends[i] {
			return 0, s, errCorrupt
		}
		ends[i+1] = ends[i] + n
	}
	r.body = grow(r.body, int(ends[numSections]))
	if _, err := io.ReadFull(r.plain, r.body); err != nil {
		return 0, s, readError(err)
	}
	for i := range s {
		s[i] = r.body[ends[i]:ends[i+1]]
	}
	return int(size), s, nil
}

// draft fills the frame with matches and literals. It reports whether they are valid.
func (r *patcher) draft(in parser, size int) bool {
	rest := in.sections[literals]
	end := 0
	for len(in.sections[skips]) > 0 {
		m := in.match()
		if in.bad || m.end > size || m.start-end > len(rest) ||
			m.diagonal < -int64(m.start) || m.diagonal > r.base.size-int64(m.end) {
			return false
		}
		rest = rest[copy(r.frame[end:m.start], rest):]
		end = m.end
		r.base.read(r.frame[m.start:m.end], int64(m.start)+m.diagonal)
	}
	copy(r.frame[end:size], rest)
	return len(rest) == size-end && len(in.sections[lengths])+len(in.sections[origins])+len(in.sections[seeks]) == 0
}

// edit corrects the draft. It reports whether the edits are valid.
func (r *patcher) edit(in parser) bool {
	r.model = model{}
	frame := r.frame
	model := &r.model
	p := 0
	next := in.nextEdit(0)
	for len(in.sections[skips]) > 0 {
		m := in.match()
		for p = max(p, m.start); p < m.end; p += wordSize {
			if next < p || in.bad {
				return false
			}
			p = model.nextReference(frame, p, min(next, m.end))
			if p == m.end {
				break
			} else if p < next {
				model.correct(frame, p, m.diagonal, model.guess(frame, p, m.diagonal))
				continue
			}
			var value uint32
			switch code := in.byte(codes); code {
			case codeNew:
				value = *model.roughly(frame, p) + uint32(in.varint(values))
			case codeSimilar:
				value = *model.similarTo(frame, p)
			default:
				value = model.seen[code]
			}
			model.edit(frame, p, m.diagonal, value)
			next = in.nextEdit(p + wordSize)
		}
	}
	return !in.bad && next == noEdit && len(in.sections[codes])+len(in.sections[values]) == 0
}

// parser takes numbers from the sections of a frame. If one is missing or out of range, it sets bad.
type parser struct {
	sections sections
	recent   recents
	end      int // of the last match
	bad      bool
}

func (in *parser) match() (m match) {
	m.start = in.end + in.length(skips)
	m.end = m.start + in.length(lengths)
	origin := int(in.byte(origins))
	m.diagonal = in.recent[origin%len(in.recent)] + in.varint(seeks)
	in.recent.use(m.diagonal)
	in.end, in.bad = m.end, in.bad || m.end-m.start < minMatch || origin >= len(in.recent)
	return m
}

const noEdit = 4 * maxFrame

// nextEdit returns the position of the edit after the one that ended at end.
func (in *parser) nextEdit(end int) int {
	if len(in.sections[gaps]) == 0 {
		return noEdit
	}
	return end + in.length(gaps)
}

func (in *parser) length(section int) int {
	v, n := binary.Uvarint(in.sections[section])
	in.sections[section] = in.sections[section][max(n, 0):]
	in.bad = in.bad || n <= 0 || v > maxFrame
	return int(min(v, maxFrame))
}

func (in *parser) varint(section int) int64 {
	v, n := binary.Varint(in.sections[section])
	in.sections[section] = in.sections[section][max(n, 0):]
	in.bad = in.bad || n <= 0
	return v
}

func (in *parser) byte(section int) (b byte) {
	if len(in.sections[section]) == 0 {
		in.bad = true
		return 0
	}
	b = in.sections[section][0]
	in.sections[section] = in.sections[section][1:]
	return b
}
