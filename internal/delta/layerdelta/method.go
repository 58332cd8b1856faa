package layerdelta

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"

	"github.com/fanout-io/fanout/internal/delta/recompress"
	"github.com/fanout-io/fanout/internal/delta/reflate"
)

// These are the IDs of the methods, as they appear in the header of a delta. A method is a way to compress a
// tar to exactly the bytes that the builder, the program that made the layer, has written.
const (
	// methodPlain means that the layer is not compressed, and needs no recipe.
	methodPlain = iota
	// methodPredicted has a recipe of the package reflate, which predicts the encoder's choices with its own models.
	methodPredicted
	// methodLibrary has a recipe of the package recompress, which runs the same library as the builder.
	methodLibrary
	// methodGuided is for a layer from another version of a library that this build has. The tar is compressed
	// with this build's version, and that output, the guide, gives reflate its predictions. The recipe is the
	// ID of the encoder in recompress, followed by a recipe of reflate.
	methodGuided
	// methodPacked means that both layers are compared with their compression, and needs no recipe: see packed.go.
	methodPacked
)

const (
	// guidedShare is the usual size of a recipe of methodGuided, as a share of the blob's size.
	guidedShare = 0.0005
	// guidedSpeed is the nominal speed of that method, in bytes of the tar per second.
	guidedSpeed = 40e6

	// These are method.maxShare for methodLibrary and methodGuided.
	libraryMaxShare = 0.01
	guidedMaxShare  = 0.02
)

// ErrNoRecipe means that no known method compresses a tar as the layer's builder did.
var ErrNoRecipe = errors.New("its compression can't be reproduced")

// method is a way to compress a tar to exactly the bytes of its layer. The information that it needs besides
// the tar is called the recipe.
type method struct {
	id      byte
	builder string             // describes the compression for people
	encoder recompress.Encoder // only for methodLibrary and methodGuided

	// recipeShare is the expected size of the recipe, as a share of the blob's size.
	recipeShare float64
	// maxShare is the largest size of a good recipe, as a share of the blob's size. If the recipe is larger,
	// splitTarget tries the next method too. maxShare is 0 for the last method.
	maxShare float64
	// speed is the nominal number of bytes of the tar that one core compresses in a second.
	speed float64
}

// methodsFor yields the methods that fit head, which is the start of a blob, the best method first. They use
// only the given libraries. The last value may be an error that wraps ErrNoRecipe.
//
// Finding a method takes trial compressions, so each one is looked for only when the caller asks for it.
func methodsFor(head []byte, libraries recompress.Set) iter.Seq2[method, error] {
	return func(yield func(method, error) bool) {
		// No other method may follow this one, since all others need the tar of the base.
		if m, ok := packedMethod(head, libraries); ok {
			yield(m, nil)
			return
		}
		if m, ok := libraryMethod(head, libraries); ok && !yield(m, nil) {
			return
		}
		if m, ok := guidedMethod(head, libraries); ok && !yield(m, nil) {
			return
		}
		yield(methodWithoutLibrary(head))
	}
}

// bestMethodFor returns the first value of methodsFor, which always yields at least one.
func bestMethodFor(head []byte, libraries recompress.Set) (m method, err error) {
	for m, err = range methodsFor(head, libraries) {
		break
	}
	return m, err
}

// libraryMethod returns a methodLibrary, if one of the libraries reproduces head.
func libraryMethod(head []byte, libraries recompress.Set) (method, bool) {
	guides := libraries & recompress.Guides // the libraries that methodGuided can use
	others := libraries &^ recompress.Guides

	// The output of the other libraries may need small corrections. That of a guide must equal the blob: if it
	// differs at all, methodGuided gives a smaller recipe.
	encoder, ok := recompress.Identify(head, others)
	if !ok {
		encoder, ok = recompress.IdentifyBy(head, guides, exactOnly)
	}
	if !ok {
		return method{}, false
	}

	return method{
		id:       methodLibrary,
		builder:  encoder.String(),
		encoder:  encoder,
		maxShare: libraryMaxShare,
		speed:    encoder.Speed(),
	}, true
}

// guidedMethod returns a methodGuided, if one of the libraries finds the same repeated strings in the tar as the
// builder did. It may write them with other Huffman codes.
func guidedMethod(head []byte, libraries recompress.Set) (method, bool) {
	disagreement := func(head, output []byte, _ bool) (float64, bool) { return reflate.Disagreement(head, output) }
	encoder, ok := recompress.IdentifyBy(head, libraries&recompress.Guides, disagreement)
	if !ok {
		return method{}, false
	}

	return method{
		id:          methodGuided,
		builder:     encoder.String(),
		encoder:     encoder,
		recipeShare: guidedShare,
		maxShare:    guidedMaxShare,
		speed:       guidedSpeed,
	}, true
}

// exactOnly is a recompress.Distance that accepts an encoder only if its output equals the blob, as far as
// both are available. The distance is 0 to accept the encoder, and 1 to reject it. known is false if there are
// too few bytes to judge.
func exactOnly(head, output []byte, isComplete bool) (distance float64, known bool) {
	const minCompared = 64 // bytes
	n := min(len(head), len(output))
	if !bytes.Equal(head[:n], output[:n]) {
		// The largest distance rejects the encoder.
		return 1, true
	}
	return 0, isComplete || n >= minCompared
}

// methodWithoutLibrary returns the method for a blob that no available library reproduces. It returns an error
// that wraps ErrNoRecipe if there is none.
func methodWithoutLibrary(head []byte) (method, error) {
	const gzipMagic = "\x1f\x8b"

	switch {
	case bytes.HasPrefix(head, []byte(gzipMagic)):
		model, share, speed, err := reflate.Probe(head)
		if err != nil {
			return method{}, fmt.Errorf("%w: %w", ErrNoRecipe, err)
		}
		return method{id: methodPredicted, builder: "gzip: " + model, recipeShare: share, speed: speed}, nil
	case bytes.HasPrefix(head, []byte(zstdMagic)):
		return method{}, fmt.Errorf("%w: it is zstd of another library or version", ErrNoRecipe)
	}
	return method{id: methodPlain, builder: "not compressed", speed: patchSpeed}, nil
}

// split reads a blob, and writes its tar and its recipe. open must open the same blob, which methodGuided
// reads a second time.
func (m method) split(ctx context.Context, blob io.Reader, open Opener, tar, recipe io.Writer, workers int) error {
	switch m.id {
	case methodPlain, methodPacked:
		return copyAll(ctx, tar, blob)
	case methodLibrary:
		return recompress.Split(ctx, m.encoder, blob, tar, recipe, workers)
	case methodPredicted:
		return declinedAsNoRecipe(reflate.Split(ctx, blob, tar, recipe, workers))
	case methodGuided:
		return m.splitGuided(ctx, blob, open, tar, recipe, workers)
	}
	return nil
}

// splitGuided is split for methodGuided. It unpacks a second reader of the blob, and compresses that copy of the
// tar again to get the guide.
func (m method) splitGuided(ctx context.Context, blob io.Reader, open Opener, tar, recipe io.Writer, workers int) error {
	if _, err := recipe.Write([]byte{m.encoder.ID()}); err != nil {
		return err
	}

	split := func(ctx context.Context, guide io.Reader) error {
		return reflate.SplitGuided(ctx, blob, guide, tar, recipe, workers)
	}
	err := withTar(open, func(tarCopy io.Reader) error { return withGuide(ctx, m.encoder, tarCopy, split) })
	return declinedAsNoRecipe(err)
}

// declinedAsNoRecipe adds ErrNoRecipe to an error by which reflate declines a blob.
func declinedAsNoRecipe(err error) error {
	if errors.Is(err, reflate.ErrDeclined) {
		return fmt.Errorf("%w: %w", ErrNoRecipe, err)
	}
	return err
}

// join is the inverse of split: it reads a tar and a recipe of the given method, and writes the blob.
func join(ctx context.Context, method byte, tar, recipe io.Reader, blob io.Writer, workers int) error {
	switch method {
	case methodPlain, methodPacked:
		return copyAll(ctx, blob, tar)
	case methodPredicted:
		return reflate.Join(ctx, tar, recipe, blob, workers)
	case methodLibrary:
		return recompress.Join(ctx, tar, recipe, blob, workers)
	case methodGuided:
		var id [1]byte
		// If the read fails, the ID stays 0, which is rejected as an unknown encoder.
		_, _ = recipe.Read(id[:])
		return withGuide(ctx, recompress.EncoderOf(id[0]), tar, func(ctx context.Context, guide io.Reader) error {
			return reflate.JoinGuided(ctx, guide, recipe, blob, workers)
		})
	}
	return fmt.Errorf("%w: method %d is unknown", ErrDamaged, method)
}

// withGuide compresses a tar with an encoder, and calls use with the output while that is being written.
func withGuide(
	ctx context.Context, encoder recompress.Encoder, tar io.Reader, use func(context.Context, io.Reader) error,
) error {
	const workers = 1
	compress := func(ctx context.Context, w io.Writer) error {
		return recompress.Compress(ctx, encoder, tar, w, workers)
	}
	consume := func(ctx context.Context, guide io.Reader) error {
		if err := use(ctx, guide); err != nil {
			return err
		}
		// Read the gzip trailer too, so that the encoder can finish.
		_, err := io.Copy(io.Discard, guide)
		return err
	}
	return pipe(ctx, compress, consume)
}
