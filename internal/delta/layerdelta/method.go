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

// The IDs of the methods, as they appear in the header of a delta.
const (
	methodPlain     = iota // the layer is not compressed
	methodPredicted        // a recipe of reflate
	methodLibrary          // a recipe of recompress
	methodGuided           // the ID of an encoder, and a recipe of reflate for which its output is the guide
)

// guidedShare is the usual size of a guided recipe, as a part of the blob, and guidedSpeed its nominal bytes per second.
const guidedShare, guidedSpeed = 0.0005, 40e6

// ErrNoRecipe means that no known method compresses a tar as the layer's builder did.
var ErrNoRecipe = errors.New("its compression can't be reproduced")

// method is a way to compress a tar to exactly the bytes of its layer. The information that it needs besides
// the tar is called the recipe.
type method struct {
	id          byte
	builder     string
	encoder     recompress.Encoder
	recipeShare float64 // of the recipe, as a part of the blob
	maxShare    float64 // the share from which the next method may be better
	speed       float64
}

// methodsFor yields the methods that fit head, which is the start of a blob, the best method first. They use
// only the given libraries. The last value may be an error that wraps ErrNoRecipe.
func methodsFor(head []byte, libraries recompress.Set) iter.Seq2[method, error] {
	return func(yield func(method, error) bool) {
		encoder, ok := recompress.Identify(head, libraries&^recompress.Guides)
		if !ok {
			encoder, ok = recompress.IdentifyBy(head, libraries&recompress.Guides, exactOnly)
		}
		if ok && !yield(method{id: methodLibrary, builder: encoder.String(), encoder: encoder, maxShare: 0.01, speed: encoder.Speed()}, nil) {
			return
		}
		encoder, ok = recompress.IdentifyBy(head, libraries&recompress.Guides, func(head, output []byte, _ bool) (float64, bool) {
			return reflate.Disagreement(head, output)
		})
		if ok && !yield(method{methodGuided, encoder.String(), encoder, guidedShare, 0.02, guidedSpeed}, nil) {
			return
		}
		yield(methodWithoutLibrary(head))
	}
}

// exactOnly is a recompress.Distance that accepts an encoder only if its output equals the blob. It is used
// for the libraries that can be guides: if their output differs at all, methodGuided gives a smaller recipe
// than methodLibrary.
func exactOnly(head, output []byte, whole bool) (share float64, known bool) {
	n := min(len(head), len(output))
	if !bytes.Equal(head[:n], output[:n]) {
		return 1, true
	}
	return 0, whole || n >= 64
}

// methodWithoutLibrary returns the method for a blob that no available library reproduces. It returns an error
// that wraps ErrNoRecipe if there is none.
func methodWithoutLibrary(head []byte) (method, error) {
	switch {
	case bytes.HasPrefix(head, []byte("\x1f\x8b")):
		model, share, speed, err := reflate.Probe(head)
		if err != nil {
			return method{}, fmt.Errorf("%w: %w", ErrNoRecipe, err)
		}
		return method{id: methodPredicted, builder: "gzip: " + model, recipeShare: share, speed: speed}, nil
	case bytes.HasPrefix(head, []byte("\x28\xb5\x2f\xfd")):
		return method{}, fmt.Errorf("%w: it is zstd of another library or version", ErrNoRecipe)
	}
	return method{id: methodPlain, builder: "not compressed", speed: patchSpeed}, nil
}

// split reads a blob, and writes its tar and its recipe. open must open the same blob, which methodGuided
// reads a second time.
func (m method) split(ctx context.Context, blob io.Reader, open Opener, tar, recipe io.Writer, workers int) (err error) {
	switch m.id {
	case methodPlain:
		return copyAll(ctx, tar, blob)
	case methodLibrary:
		return recompress.Split(ctx, m.encoder, blob, tar, recipe, workers)
	case methodPredicted:
		err = reflate.Split(ctx, blob, tar, recipe, workers)
	case methodGuided:
		if _, err := recipe.Write([]byte{m.encoder.ID()}); err != nil {
			return err
		}
		err = withTar(open, func(text io.Reader) error {
			return withGuide(ctx, m.encoder, text, func(ctx context.Context, guide io.Reader) error {
				return reflate.SplitGuided(ctx, blob, guide, tar, recipe, workers)
			})
		})
	}

	if errors.Is(err, reflate.ErrDeclined) {
		return fmt.Errorf("%w: %w", ErrNoRecipe, err)
	}
	return err
}

// join is the inverse of split: it reads a tar and a recipe of the given method, and writes the blob.
func join(ctx context.Context, method byte, tar, recipe io.Reader, blob io.Writer, workers int) error {
	switch method {
	case methodPlain:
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
func withGuide(ctx context.Context, e recompress.Encoder, tar io.Reader, use func(context.Context, io.Reader) error) error {
	return pipe(ctx, func(ctx context.Context, w io.Writer) error { return recompress.Compress(ctx, e, tar, w, 1) },
		func(ctx context.Context, guide io.Reader) error {
			err := use(ctx, guide)
			if err == nil {
				_, err = io.Copy(io.Discard, guide) // its trailer
			}
			return err
		})
}
