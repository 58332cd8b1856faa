// Package recompress splits a compressed blob into its plain text and a small recipe, and joins the two to exactly the
// same blob again.
//
// It does that by compressing the plain text with the library that wrote the blob, with the same settings. The result
// is called the prediction, and the recipe lists the places in which the blob differs from it. The output of a library
// changes between its versions, so a recipe works only in builds whose library writes the same bytes: see [Available].
//
// # Format
//
// A recipe consists of edits to the prediction. The edits work on bits, because related versions of klauspost/flate
// differ in the headers of their blocks, and each such difference shifts all later bits. Bits are counted from the
// lowest bit of a byte, as in deflate. The format is frozen:
//
//	version  one byte: 1
//	encoder  one byte: an index of the table in encoder.go
//	edits    each has three uvarints: the bits to copy from the prediction, the bits to skip in it, and the bits to
//	         insert (at most 2^20). The inserted bits follow, padded to whole bytes.
//	end      an edit of three zeros. The edits before it have used up the prediction.
//	check    the CRC-32 (IEEE) of the blob, little-endian
//
// The prediction of a gzip blob has the encoder's usual header. Any other header takes an edit.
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
	version = 1

	// chunkSize is the unit in which the plain text is compressed. It is the default block size of pgzip.
	chunkSize = 1 << 20
	// dictSize is the number of bytes from the end of the previous chunk that pgzip uses as a dictionary.
	dictSize = 16 << 10
	// maxBlobBytesPerChunk is the maximum number of bytes of the blob for one chunk of plain text.
	maxBlobBytesPerChunk = 2 << 20
)

// ErrDiffers means that the encoder does not reproduce the blob.
var ErrDiffers = errors.New("the encoder does not reproduce the blob")

// Split reads a blob, and writes its plain text and a recipe for [Join]. The plain text is the same as from
// [Unpack]. It returns an error that wraps [ErrDiffers] if the blob is invalid, or if more than about a tenth
// of it differs from the encoder's output. With 4 workers, Split needs at most 64 MiB.
func Split(ctx context.Context, e Encoder, blob io.Reader, plain, recipe io.Writer, workers int) error {
	if err := e.check(); err != nil {
		return err
	}

	source := &tapReader{ctx: ctx, src: blob}
	text, isCompressed, err := unpack(source, encoderWindow)
	if err != nil {
		return source.classifyError(err)
	}
	defer text.Close()
	if !isCompressed {
		return fmt.Errorf("%w: it is not compressed", ErrDiffers)
	}

	// Each chunk of plain text carries the bytes of the blob that it came from, for the comparison with its
	// prediction.
	chunks := chunker{src: text}
	next := func() (chunk, error) {
		c, err := chunks.next()
		if err == io.EOF {
			return c, err
		}
		if err != nil {
			return c, source.classifyError(err)
		}

		c.blobBytes = source.takeCopied()
		_, err = plain.Write(c.plain)
		return c, err
	}

	d := differ{recipe: []byte{version, e.id}}
	writeEdits := func(c chunk) error {
		if err := d.add(c.blobBytes, c.prediction, c.last); err != nil {
			return err
		}
		_, err := recipe.Write(d.recipe)
		d.recipe = d.recipe[:0]
		return err
	}
	return e.run(ctx, workers, next, writeEdits)
}

// Join writes the blob from which [Split] made the plain text and the recipe. It refuses a recipe whose
// library is not [Available]. It reads both inputs to their ends. After an error, the bytes that it has
// written are not valid.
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
	return e.run(ctx, workers, chunks.next, func(c chunk) error { return p.add(c.prediction, c.last) })
}

// Compress writes the encoder's output for a plain text, without any edits.
func Compress(ctx context.Context, e Encoder, plain io.Reader, blob io.Writer, workers int) error {
	if err := e.check(); err != nil {
		return err
	}
	chunks := chunker{src: plain}
	return e.run(ctx, workers, chunks.next, func(c chunk) error {
		_, err := blob.Write(c.prediction)
		return err
	})
}

// run compresses the chunks from next, and passes them to emit in order. It uses several workers only if the
// encoder compresses each chunk on its own.
func (e Encoder) run(ctx context.Context, workers int, next func() (chunk, error), emit func(chunk) error) error {
	if e.spec().cuts != parallelCuts {
		workers = 1
	}
	return cores.Map(ctx, workers, next, e.newChunkCompressor, emit)
}

// A chunk is a part of the plain text. All chunks but the last have exactly chunkSize bytes. The last is
// shorter, and may be empty.
type chunk struct {
	plain       []byte
	dict        []byte // the end of the previous chunk
	first, last bool

	// crc and size cover the whole plain text up to the end of this chunk. The gzip trailer needs them.
	crc, size uint32

	blobBytes  []byte // the bytes that Split has read from the blob since the previous chunk
	prediction []byte // the bytes that the encoder has written since the previous chunk
}

// chunker cuts a plain text into chunks.
type chunker struct {
	src        io.Reader
	hasStarted bool // the first chunk has been returned
	isDone     bool // the last chunk has been returned

	// These describe the plain text so far.
	dict      []byte // its last dictSize bytes
	crc, size uint32
}

// next returns the next chunk, or io.EOF after the last one.
func (k *chunker) next() (chunk, error) {
	if k.isDone {
		return chunk{}, io.EOF
	}

	// The buffer of the first chunk grows as needed, since the whole text may be short.
	var buf bytes.Buffer
	if k.hasStarted {
		buf.Grow(chunkSize + bytes.MinRead) // ReadFrom wants MinRead spare bytes
	}
	n, err := buf.ReadFrom(io.LimitReader(k.src, chunkSize))
	plain := buf.Bytes()

	k.crc = crc32.Update(k.crc, crc32.IEEETable, plain)
	k.size += uint32(n)
	k.isDone = n < chunkSize
	c := chunk{plain: plain, dict: k.dict, first: !k.hasStarted, last: k.isDone, crc: k.crc, size: k.size}

	k.hasStarted = true
	k.dict = bytes.Clone(plain[max(0, n-dictSize):])
	return c, err
}

// A tapReader passes a blob to a decoder, and keeps a copy of the bytes. Read always fills its buffer if it
// can, so that the recipe does not depend on how many bytes each read of src returns.
type tapReader struct {
	ctx    context.Context
	src    io.Reader
	copied []byte // the bytes that were read since the last call of takeCopied
	err    error  // the first error of src or ctx
}

func (t *tapReader) Read(p []byte) (n int, err error) {
	// The decoder has read this much without completing a chunk of plain text. Stop, so that the copy stays
	// small.
	if len(t.copied) > maxBlobBytesPerChunk {
		return 0, errors.New("too many bytes have no plain text")
	}

	for n < len(p) && t.err == nil {
		t.err = context.Cause(t.ctx)
		if t.err != nil {
			break
		}
		var count int
		count, t.err = t.src.Read(p[n:])
		n += count
	}

	t.copied = append(t.copied, p[:n]...)
	if n > 0 {
		return n, nil // if there was an error too, the next call returns it
	}
	return 0, t.err
}

// takeCopied returns the bytes that were read since its last call.
func (t *tapReader) takeCopied() []byte {
	taken := t.copied
	t.copied = make([]byte, 0, len(taken))
	return taken
}

// classifyError returns the error to report after the decoder has returned err. If reading the blob has
// failed, that is the read error. Otherwise the blob is invalid, and the result wraps ErrDiffers.
func (t *tapReader) classifyError(err error) error {
	if t.err != nil && t.err != io.EOF {
		return t.err
	}
	return fmt.Errorf("%w: %w", ErrDiffers, err)
}
