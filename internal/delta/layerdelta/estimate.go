package layerdelta

import (
	"bytes"
	"context"
	"io"
	"time"

	"github.com/fanout-io/fanout/internal/delta/bindelta"
	"github.com/fanout-io/fanout/internal/delta/cores"
	"github.com/fanout-io/fanout/internal/delta/recompress"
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

// Nominal bytes per second on one core: of a tar, and for searchSpeed of the difference.
const (
	unpackSpeed = 300e6
	diffSpeed   = 250e6 // with the index
	patchSpeed  = 1000e6
	searchSpeed = 2.5e6
	// These are for the text of the streams inside a tar.
	scanSpeed = 150e6
	packSpeed = 25e6
)

// Estimate describes a delta.
type Estimate struct {
	Builder           string // how the target is compressed, for people
	Size, Recipe, Tar int64  // bytes of the delta, of its recipe, and of the target's tar
	// Make and Rebuild are how long one ordinary core works at each end.
	Make, Rebuild time.Duration
}

// estimate leaves out the size of the difference, and the time to find it.
func (m method) estimate(tar, recipe int64) Estimate {
	both := takes(tar, unpackSpeed) + takes(tar, m.speed)
	return Estimate{
		Builder: m.builder,
		Size:    recipe,
		Recipe:  recipe,
		Tar:     tar,
		Make:    both,
		Rebuild: both + takes(tar, patchSpeed),
	}
}

func takes(bytes int64, speed float64) time.Duration {
	return time.Duration(float64(bytes) / speed * float64(time.Second))
}

func diffTime(tar, diff int64) time.Duration {
	search := takes(diff, searchSpeed)
	if float64(diff) > 0.9*float64(tar) {
		search /= 20 // random bytes are skipped
	}
	return takes(tar, diffSpeed) + search
}

// findTime returns how long it takes to find some streams.
func findTime(streams []stream) (sum time.Duration) {
	for _, s := range streams {
		if !s.declared {
			sum += takes(s.plain, scanSpeed)
		}
	}
	return sum
}

// Guess estimates the delta to a target of some size from the starts of both blobs. It takes about 0.1 s.
func Guess(ctx context.Context, base, target []byte, size int64, libraries recompress.Set) (e Estimate, err error) {
	const sample = 2 << 20
	err = cores.Run(func() error {
		var m method
		for m, err = range methodsFor(target, libraries) {
			break
		}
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
		e = m.estimate(int64(times*float64(len(next))), int64(m.share*float64(size)))
		diffSize := int64(times * float64(diff.n))
		e.Size += diffSize
		e.Make += diffTime(e.Tar, diffSize)
		if libraries&Version2 != 0 {
			streams := findStreams(ctx, bytes.NewReader(next), []span{{0, int64(len(next))}}, unpackBudget(0))
			e.Make += time.Duration(2 * times * float64(findTime(streams)))
		}
		return nil
	})
	return e, err
}

// unpackHead returns up to most bytes of the tar, and about how many bytes of the blob they take.
func unpackHead(head []byte, limit int64) (tar []byte, used int) {
	blob := bytes.NewReader(head)
	if plain, _, err := recompress.Unpack(dribble{blob}); err == nil {
		defer plain.Close()
		tar, _ = io.ReadAll(io.LimitReader(plain, limit)) // the head ends anywhere
	}
	return tar, len(head) - blob.Len()
}

// dribble keeps a decoder from reading far ahead.
type dribble struct{ io.Reader }

func (d dribble) Read(p []byte) (int, error) { return d.Reader.Read(p[:min(len(p), 4<<10)]) }
