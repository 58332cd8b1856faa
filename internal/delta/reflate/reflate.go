// Package reflate splits a gzip blob, or a file with deflate streams in it, into its plain text and a recipe. It joins
// the two to the same blob again, bit for bit.
//
// The same text can be compressed in many ways. An encoder chooses where blocks end, which Huffman codes they use, and
// their tokens: the literal bytes, and the matches that repeat earlier text. The recipe records these choices. It is
// small because most encoders choose by simple rules. This package predicts the tokens and the headers of the blocks from
// the plain text, and the recipe only corrects the predictions. A bad prediction costs bytes but never exactness, so
// the package works for any encoder.
//
// The blob is cut into segments of about 1 MiB of plain text, which workers handle in parallel. Recipes are a frozen
// format, which DESIGN.md describes.
//
// Split and Join use at most 4 workers and 48 MiB for any input. Their output does not depend on the number of workers.
package reflate

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"

	"github.com/fanout-io/fanout/internal/delta/cores"
)

const maxWorkers = 4

// The first byte of a recipe is its kind.
const (
	gzipRecipe    = 1 // from Split
	streamsRecipe = 2 // from SplitStreams
	guidedRecipe  = 3 // from SplitGuided
)

// ErrDeclined means that a blob is not a gzip stream that this package can rebuild.
var ErrDeclined = errors.New("the blob cannot be rebuilt from its plain text")

var (
	errRecipe = errors.New("the recipe is invalid")
	errPlain  = errors.New("the plain text does not belong to the recipe")
)

// decline returns an error that wraps ErrDeclined, with the given reason.
func decline(why string) error { return fmt.Errorf("%w: %s", ErrDeclined, why) }

// Split reads a gzip blob, and writes the plain text of all its members and a recipe for Join. If the blob is
// invalid or not supported, the error wraps ErrDeclined.
func Split(ctx context.Context, blob io.Reader, plain, recipe io.Writer, workers int) error {
	return split(ctx, newInflater(blob, fullLimits), plain, recipe, workers)
}

// SplitStreams is like Split, for a file of the given size that contains raw deflate streams. offsets has the
// start of each stream, in ascending order. The plain text is the file with each of these streams replaced by
// its text.
func SplitStreams(
	ctx context.Context, file io.Reader, size int64, offsets []int64, plain, recipe io.Writer, workers int,
) error {
	in := newInflater(file, fullLimits)
	in.recipeKind = streamsRecipe
	in.streams = append(slices.Clip(offsets), size)
	in.step = in.parseUncompressed
	return split(ctx, in, plain, recipe, workers)
}

// split takes segments from the inflater, encodes them in parallel, and writes their text and their parts of
// the recipe in order.
func split(ctx context.Context, in *inflater, plain, recipe io.Writer, workers int) error {
	free := newFreeList()
	next := func() (*segment, error) {
		s := free.get()
		return s, in.next(s)
	}

	out := recipeWriter{plain: plain, recipe: recipe, prefix: []byte{in.recipeKind}}
	emit := func(s *segment) error {
		defer free.put(s)
		return out.writeSegment(s)
	}

	if err := cores.Map(ctx, min(workers, maxWorkers), next, workerFactory(ctx, (*codec).encode), emit); err != nil {
		return err
	}
	// A body size of 0 marks the end.
	return write(recipe, []byte{0})
}

// A recipeWriter writes the plain text of each segment, and its body, which is its encoded part of the recipe.
type recipeWriter struct {
	plain, recipe io.Writer
	// prefix collects the bytes that precede the next body. Before the first one, that includes the recipe's kind.
	prefix []byte
}

func (w *recipeWriter) writeSegment(s *segment) error {
	w.prefix = binary.AppendUvarint(w.prefix, uint64(len(s.body)))
	w.prefix = binary.AppendUvarint(w.prefix, uint64(len(s.plain())))
	w.prefix = binary.LittleEndian.AppendUint32(w.prefix, s.crc)

	plainErr := write(w.plain, s.plain())
	recipeErr := write(w.recipe, w.prefix, s.body)
	w.prefix = w.prefix[:0]
	return errors.Join(plainErr, recipeErr)
}

// Join writes the blob from which the plain text and the recipe were made, bit for bit. It reads both to their
// ends, and fails if either is too long or too short. A wrong recipe may yield another blob without an error,
// so the caller must check the blob's digest.
func Join(ctx context.Context, plain, recipe io.Reader, blob io.Writer, workers int) error {
	in, err := newRecipeReader(plain, recipe)
	if err != nil {
		return err
	}

	free := newFreeList()
	next := func() (*segment, error) {
		s := free.get()
		return s, in.next(s)
	}

	out := blobWriter{blob: blob}
	emit := func(s *segment) error {
		defer free.put(s)
		return out.writeSegment(s)
	}

	if err := cores.Map(ctx, min(workers, maxWorkers), next, workerFactory(ctx, (*codec).decode), emit); err != nil {
		return err
	}
	// A blob ends with a whole byte, and has at least one segment.
	if out.pendingCount != 0 || !out.hasSegments {
		return errRecipe
	}
	return nil
}

// A blobWriter joins the bits of the decoded segments. A segment may end in the middle of a byte. The next one then
// leaves the first bitPhase bits of its output zero, and the writer fills them in.
type blobWriter struct {
	blob         io.Writer
	pendingBits  uint64 // the bits after the last complete byte
	pendingCount uint   // the number of those bits
	hasSegments  bool
}

func (w *blobWriter) writeSegment(s *segment) error {
	if s.bitPhase != int(w.pendingCount) {
		return errRecipe
	}

	completeBytes := s.out.buf
	if len(completeBytes) > 0 {
		completeBytes[0] |= byte(w.pendingBits)
		w.pendingBits = 0
	}
	w.pendingBits |= s.out.acc
	w.pendingCount = s.out.accBits

	w.hasSegments = true
	return write(w.blob, completeBytes)
}

// workerFactory returns the function with which cores.Map creates its workers. Each worker has its own codec,
// and calls work with it for each segment.
func workerFactory(ctx context.Context, work func(*codec, *segment) error) func() func(*segment) (*segment, error) {
	return func() func(*segment) (*segment, error) {
		c := &codec{checkStop: func() error { return context.Cause(ctx) }}
		return func(s *segment) (*segment, error) { return s, work(c, s) }
	}
}

// write writes the parts that are not empty, in order.
func write(w io.Writer, parts ...[]byte) error {
	for _, p := range parts {
		if len(p) == 0 {
			continue
		}
		if _, err := w.Write(p); err != nil {
			return err
		}
	}
	return nil
}

// A recipeReader cuts a recipe and its plain text into segments.
type recipeReader struct {
	recipe     *bufio.Reader
	recipeKind byte
	plain      io.Reader
	guide      *guide // the same reader as plain for guidedRecipe, and otherwise nil
	history    []byte // the end of the text before the next segment
}

// newRecipeReader reads the kind of a recipe, and checks that the plain text is of the right type for it.
func newRecipeReader(plain, recipe io.Reader) (*recipeReader, error) {
	r := &recipeReader{recipe: bufio.NewReader(recipe), plain: plain}
	kind, err := r.recipe.ReadByte()
	if err != nil {
		return nil, readError("recipe", err)
	}

	// JoinGuided passes a guide as the plain text. That is a reader of another gzip blob of the same text, whose
	// matches a guidedRecipe needs. No other kind may have one.
	g, hasGuide := plain.(*guide)
	isKnown := kind >= gzipRecipe && kind <= guidedRecipe
	needsGuide := kind == guidedRecipe
	if !isKnown || needsGuide != hasGuide {
		return nil, fmt.Errorf("the recipe has the unknown kind %d", kind)
	}

	r.recipeKind = kind
	r.guide = g
	return r, nil
}

// next fills s with the body and the plain text of the next segment, and verifies the checksum of the text. It
// returns io.EOF after the last segment.
func (r *recipeReader) next(s *segment) error {
	bodySize, err := binary.ReadUvarint(r.recipe)
	if err != nil {
		return readError("recipe", err)
	}
	if bodySize == 0 {
		return r.checkEnd()
	}
	size, err := binary.ReadUvarint(r.recipe)
	if err != nil {
		return readError("recipe", err)
	}
	if bodySize > maxBody || size > maxPlain {
		return errRecipe
	}

	// The body is read together with the 4 bytes of the checksum before it.
	s.body = reserve(s.body[:0], 4+int(bodySize), 4+maxBody)[:4+bodySize]
	if _, err := io.ReadFull(r.recipe, s.body); err != nil {
		return readError("recipe", err)
	}
	s.crc = binary.LittleEndian.Uint32(s.body)

	s.begin(r.recipeKind, r.history, int(size))
	s.text = s.text[:s.start+int(size)]
	if _, err := io.ReadFull(r.plain, s.plain()); err != nil {
		return readError("plain text", err)
	}
	if crc32.ChecksumIEEE(s.plain()) != s.crc {
		return errPlain
	}

	if r.guide != nil {
		r.guide.moveHintsTo(s)
	}
	r.history = append(r.history[:0], s.tail()...)
	return nil
}

// checkEnd returns io.EOF if both the recipe and the plain text are at their ends, and another error
// otherwise.
func (r *recipeReader) checkEnd() error {
	if _, err := r.recipe.ReadByte(); err == nil {
		return errors.New("the recipe continues after its end")
	} else if err != io.EOF {
		return readError("recipe", err)
	}

	if _, err := io.ReadFull(r.plain, make([]byte, 1)); err == nil {
		return errors.New("the plain text is longer than the recipe says")
	} else if err != io.EOF {
		return readError("plain text", err)
	}
	return io.EOF
}

// readError wraps the error of a read that needed more bytes, so io.EOF becomes io.ErrUnexpectedEOF. what
// names the input.
func readError(what string, err error) error {
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	return fmt.Errorf("read the %s: %w", what, err)
}
