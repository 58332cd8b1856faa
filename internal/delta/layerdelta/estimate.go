package layerdelta

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/fanout-io/fanout/internal/delta/bindelta"
	"github.com/fanout-io/fanout/internal/delta/cores"
	"github.com/fanout-io/fanout/internal/delta/recompress"
	"github.com/fanout-io/fanout/internal/delta/reflate"
)

// How many bytes from the start of each blob Guess wants.
const (
	TargetHead = 1 << 20
	BaseHead   = 2 << 20
)

const (
	// LeastLayer is the size from which a layer may travel as a delta. For less, the questions cost too much.
	LeastLayer = 32 << 10
	// A delta must be smaller than Worthwhile times its layer. Otherwise the layer travels whole.
	Worthwhile = 0.9
)

// Methods, as the header names them.
const (
	methodPlain = iota
	methodPredicted
	methodLibrary
)

// Nominal bytes per second on one core: of a tar, and for searchSpeed of the difference.
const (
	unpackSpeed = 300e6
	diffSpeed   = 250e6 // with the index
	patchSpeed  = 1000e6
	searchSpeed = 2.5e6
)

// ErrNoRecipe means that no known method compresses a tar as the layer's builder did.
var ErrNoRecipe = errors.New("its compression can't be reproduced")

// method is a way to reproduce the compression of a layer.
type method struct {
	id      byte
	builder string
	encoder recompress.Encoder
	share   float64 // of the recipe, as a part of the blob
	speed   float64
}

// methodFor chooses the method by the start of a blob.
func methodFor(head []byte, libraries recompress.Set) (method, error) {
	if e, ok := recompress.Identify(head, libraries); ok {
		return method{id: methodLibrary, builder: e.String(), encoder: e, speed: e.Speed()}, nil
	}
	switch {
	case bytes.HasPrefix(head, []byte("\x1f\x8b")):
		model, share, speed, err := reflate.Probe(head)
		if err != nil {
			return method{}, fmt.Errorf("%w: %w", ErrNoRecipe, err)
		}
		return method{id: methodPredicted, builder: "gzip: " + model, share: share, speed: speed}, nil
	case bytes.HasPrefix(head, []byte("\x28\xb5\x2f\xfd")):
		return method{}, fmt.Errorf("%w: it is zstd of another library or version", ErrNoRecipe)
	}
	return method{id: methodPlain, builder: "not compressed", speed: patchSpeed}, nil
}

func (m method) split(ctx context.Context, blob io.Reader, tar, recipe io.Writer, workers int) error {
	switch m.id {
	case methodLibrary:
		return recompress.Split(ctx, m.encoder, blob, tar, recipe, workers)
	case methodPredicted:
		err := reflate.Split(ctx, blob, tar, recipe, workers)
		if errors.Is(err, reflate.ErrDeclined) {
			return fmt.Errorf("%w: %w", ErrNoRecipe, err)
		}
		return err
	}
	return copyAll(ctx, tar, blob)
}

// Estimate describes a delta.
type Estimate struct {
	Builder           string // how the target is compressed, for people
	Size, Recipe, Tar int64  // bytes of the delta, of its recipe, and of the target's tar
	// Make and Rebuild are how long one ordinary core works at each end.
	Make, Rebuild time.Duration
}

func (m method) estimate(tar, recipe, diff int64) Estimate {
	at := func(speed float64) time.Duration { return time.Duration(float64(tar) / speed * float64(time.Second)) }
	search := time.Duration(float64(diff) / searchSpeed * float64(time.Second))
	if float64(diff) > 0.9*float64(tar) {
		search /= 20 // random bytes are skipped
	}
	both := at(unpackSpeed) + at(m.speed)
	return Estimate{
		Builder: m.builder, Size: recipe + diff, Recipe: recipe, Tar: tar,
		Make: both + at(diffSpeed) + search, Rebuild: both + at(patchSpeed),
	}
}

// Guess estimates the delta to a target of some size from the starts of both blobs. It takes about 0.1 s.
func Guess(ctx context.Context, base, target []byte, size int64, libraries recompress.Set) (e Estimate, err error) {
	const sample = 2 << 20
	err = cores.Run(func() error {
		m, err := methodFor(target, libraries)
		if err != nil {
			return err
		}
		old, _ := unpackHead(base, 3*sample)
		next, used := unpackHead(target, sample)
		diff := &counter{w: io.Discard}
		if err := bindelta.Diff(ctx, bytes.NewReader(old), int64(len(old)), bytes.NewReader(next), diff, 32<<20, 1); err != nil {
			return err
		}
		times := float64(size) / float64(max(used, 1))
		e = m.estimate(int64(times*float64(len(next))), int64(m.share*float64(size)), int64(times*float64(diff.n)))
		return nil
	})
	return e, err
}

// unpackHead returns up to most bytes of the tar, and about how many bytes of the blob they take.
func unpackHead(head []byte, most int64) (tar []byte, used int) {
	blob := bytes.NewReader(head)
	if plain, _, err := recompress.Unpack(dribble{blob}); err == nil {
		defer plain.Close()
		tar, _ = io.ReadAll(io.LimitReader(plain, most)) // the head ends anywhere
	}
	return tar, len(head) - blob.Len()
}

// dribble keeps a decoder from reading far ahead.
type dribble struct{ io.Reader }

func (d dribble) Read(p []byte) (int, error) { return d.Reader.Read(p[:min(len(p), 4<<10)]) }
