// Package recompress splits a compressed blob into its plain text and a small recipe, and joins them to the same
// blob. It runs the library that wrote the blob. The output of a library changes between its releases, so a recipe
// works only in builds whose library reproduces the same known vectors: see [Available].
//
// # Format
//
// A recipe edits the output of an encoder, which is called the prediction. The edits work on bits, because related
// releases of klauspost/flate differ in the headers of their blocks, and each difference shifts all later bytes.
// Bits are counted from the lowest bit of a byte, as in deflate. The format is frozen:
//
//	version  one byte: 1
//	encoder  one byte: an index of the table in encoder.go
//	edits    each has three uvarints: the bits to copy from the prediction, the bits to skip in it, and the bits to
//	         insert (at most 2^20). The inserted bits follow, padded to whole bytes.
//	end      an edit of three zeros. The edits before it have used up the prediction.
//	check    the CRC-32 (IEEE) of the blob, little-endian
//
// The prediction of a gzip blob has the encoder's usual header. Any other header is an edit.
package recompress

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"github.com/fanout-io/fanout/internal/delta/cores"
)

const (
	version   = 1
	chunkSize = 1 << 20  // pgzip's default block size
	dictSize  = 16 << 10 // how much of the previous block pgzip uses
	maxRaw    = 2 << 20  // the most bytes of a blob that a chunk may take
)

// ErrDiffers means that the encoder does not reproduce the blob.
var ErrDiffers = errors.New("the encoder does not reproduce the blob")

// Split reads a blob, and writes its plain text and a recipe for [Join]. It returns an error that wraps [ErrDiffers]
// if the blob is invalid, or if more than about a tenth of it differs from the encoder's output. The plain text is the
// same as from [Unpack]. With 4 workers Split holds at most 64 MiB.
func Split(ctx context.Context, e Encoder, blob io.Reader, plain, recipe io.Writer, workers int) error {
	if err := e.check(); err != nil {
		return err
	}
	source := &tapReader{ctx: ctx, src: blob}
	text, packed, err := unpack(source, encoderWindow)
	if err != nil {
		return source.classifyError(err)
	}
	defer text.Close()
	if !packed {
		return fmt.Errorf("%w: it is not compressed", ErrDiffers)
	}
	chunks := chunker{src: text}
	next := func() (chunk, error) {
		c, err := chunks.next()
		if err == io.EOF {
			return c, err
		} else if err != nil {
			return c, source.classifyError(err)
		}
		c.raw, source.raw = source.raw, make([]byte, 0, len(source.raw))
		_, err = plain.Write(c.plain)
		return c, err
	}
	d := differ{recipe: []byte{version, e.id}}
	return e.run(ctx, workers, next, func(c chunk) error {
		if err := d.add(c.raw, c.packed, c.last); err != nil {
			return err
		}
		_, err := recipe.Write(d.recipe)
		d.recipe = d.recipe[:0]
		return err
	})
}

// Join writes the blob that [Split] has read. It refuses a recipe whose library is not [Available]. It reads both
// inputs to their ends. After an error, the bytes that it has written are not valid.
func Join(ctx context.Context, plain, recipe io.Reader, blob io.Writer, workers int) error {
	p := patcher{ctx: ctx, recipe: bufio.NewReader(recipe), blob: blob}
	var head [2]byte
	if _, err := io.ReadFull(p.recipe, head[:]); err != nil {
		return badRecipe(err)
	}
	if head[0] != version {
		return badRecipe(fmt.Errorf("unknown version %d", head[0]))
	}
	e := Encoder{head[1]}
	if err := e.check(); err != nil {
		return err
	}
	chunks := chunker{src: plain}
	return e.run(ctx, workers, chunks.next, func(c chunk) error { return p.add(c.packed, c.last) })
}

// Compress writes what an encoder makes of a plain text.
func Compress(ctx context.Context, e Encoder, plain io.Reader, blob io.Writer, workers int) error {
	if err := e.check(); err != nil {
		return err
	}
	chunks := chunker{src: plain}
	return e.run(ctx, workers, chunks.next, func(c chunk) error {
		_, err := blob.Write(c.packed)
		return err
	})
}

// run compresses the chunks from next, and passes them to emit in order.
func (e Encoder) run(ctx context.Context, workers int, next func() (chunk, error), emit func(chunk) error) error {
	if e.spec().cuts != parallelCuts {
		workers = 1
	}
	return cores.Map(ctx, workers, next, e.newPacker, emit)
}

// A chunk is a part of the plain text. All chunks but the last have chunkSize bytes, so the last may be empty.
type chunk struct {
	plain       []byte
	dict        []byte // the end of the previous chunk
	first, last bool
	crc, size   uint32 // of the plain text up to the end of this chunk
	raw         []byte // what Split has read from the blob since the previous chunk
	packed      []byte // what the encoder has written since the previous chunk
}

type chunker struct {
	src  io.Reader
	prev chunk // without its plain text, and with the dictionary for the next chunk
}

func (k *chunker) next() (chunk, error) {
	if k.prev.last {
		return chunk{}, io.EOF
	}
	c := chunk{dict: k.prev.dict, first: k.prev.dict == nil}
	var buf bytes.Buffer
	if !c.first {
		buf.Grow(chunkSize + bytes.MinRead)
	}
	n, err := buf.ReadFrom(io.LimitReader(k.src, chunkSize))
	c.plain = buf.Bytes()
	c.last = n < chunkSize
	c.crc = crc32.Update(k.prev.crc, crc32.IEEETable, c.plain)
	c.size = k.prev.size + uint32(n)
	k.prev = chunk{dict: bytes.Clone(c.plain[max(0, n-dictSize):]), last: c.last, crc: c.crc, size: c.size}
	return c, err
}

// A tapReader keeps the bytes that a decoder reads. It fills each buffer, so the recipe does not depend on how r cuts them.
type tapReader struct {
	ctx context.Context
	src io.Reader
	raw []byte
	err error
}

func (t *tapReader) Read(p []byte) (n int, err error) {
	if len(t.raw) > maxRaw {
		return 0, errors.New("too many bytes have no plain text")
	}
	for n < len(p) && t.err == nil {
		if t.err = context.Cause(t.ctx); t.err == nil {
			var m int
			m, t.err = t.src.Read(p[n:])
			n += m
		}
	}
	t.raw = append(t.raw, p[:n]...)
	if n > 0 {
		return n, nil
	}
	return 0, t.err
}

// classifyError tells a failed read from an invalid blob, after the decoder has returned err.
func (t *tapReader) classifyError(err error) error {
	if t.err != nil && t.err != io.EOF {
		return t.err
	}
	return fmt.Errorf("%w: %w", ErrDiffers, err)
}
