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

// Methods, as the header names them.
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

// method is a way to reproduce the compression of a layer.
type method struct {
	id          byte
	builder     string
	encoder     recompress.Encoder
	recipeShare float64 // of the recipe, as a part of the blob
	maxShare    float64 // the share from which the next method may be better
	speed       float64
}

// methodsFor yields the methods that fit the start of a blob, the best first. The last may be an error.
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

// exactOnly accepts only an encoder that is exact. Another one gives a smaller recipe as a guide than with edits.
func exactOnly(head, output []byte, whole bool) (share float64, known bool) {
	n := min(len(head), len(output))
	if !bytes.Equal(head[:n], output[:n]) {
		return 1, true
	}
	return 0, whole || n >= 64
}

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

// split writes the tar and the recipe of a blob. open returns the same blob.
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

// join is the inverse of split.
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
		_, _ = recipe.Read(id[:]) // 0 is no encoder
		return withGuide(ctx, recompress.EncoderOf(id[0]), tar, func(ctx context.Context, guide io.Reader) error {
			return reflate.JoinGuided(ctx, guide, recipe, blob, workers)
		})
	}
	return fmt.Errorf("%w: method %d is unknown", ErrDamaged, method)
}

// withGuide calls use with what an encoder makes of a tar.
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
