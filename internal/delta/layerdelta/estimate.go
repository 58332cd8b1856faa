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
	TargetHeadSize = 1 << 20
	BaseHeadSize   = 2 << 20
)

const (
	// MinLayerSize is the size from which a layer may travel as a delta. For less, the questions cost too much.
	MinLayerSize = 32 << 10
	// A delta must be smaller than Worthwhile times its layer. Otherwise the layer travels whole.
	MaxDeltaShare = 0.9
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
func (m method) estimate(tarSize, recipeSize int64) Estimate {
	unpackAndPack := timeFor(tarSize, unpackSpeed) + timeFor(tarSize, m.speed)
	return Estimate{
		Builder: m.builder,
		Size:    recipeSize,
		Recipe:  recipeSize,
		Tar:     tarSize,
		Make:    unpackAndPack,
		Rebuild: unpackAndPack + timeFor(tarSize, patchSpeed),
	}
}

func timeFor(bytes int64, speed float64) time.Duration {
	return time.Duration(float64(bytes) / speed * float64(time.Second))
}

func diffTime(tarSize, diffSize int64) time.Duration {
	search := timeFor(diffSize, searchSpeed)
	if float64(diffSize) > 0.9*float64(tarSize) {
		search /= 20 // random bytes are skipped
	}
	return timeFor(tarSize, diffSpeed) + search
}

// findTime returns how long it takes to find some streams.
func findTime(streams []stream) (sum time.Duration) {
	for _, s := range streams {
		if !s.declared {
			sum += timeFor(s.textSize, scanSpeed)
		}
	}
	return sum
}

// EstimateFromHeads estimates the delta to a target of some size from the starts of both blobs. It takes about 0.1 s.
func EstimateFromHeads(ctx context.Context, baseHead, targetHead []byte, targetSize int64, libraries recompress.Set) (estimate Estimate, err error) {
	const sampleSize = 2 << 20
	err = cores.Run(func() error {
		var m method
		for m, err = range methodsFor(targetHead, libraries) {
			break
		}
		if err != nil {
			return err
		}
		baseTar, _ := unpackHead(baseHead, 3*sampleSize)
		targetTar, used := unpackHead(targetHead, sampleSize)
		diff := &countingWriter{dst: io.Discard}
		if err := bindelta.Diff(ctx, bytes.NewReader(baseTar), int64(len(baseTar)), bytes.NewReader(targetTar), diff, 32<<20, 1); err != nil {
			return err
		}
		scale := float64(targetSize) / float64(max(used, 1))
		estimate = m.estimate(int64(scale*float64(len(targetTar))), int64(m.recipeShare*float64(targetSize)))
		diffSize := int64(scale * float64(diff.written))
		estimate.Size += diffSize
		estimate.Make += diffTime(estimate.Tar, diffSize)
		if libraries&Version2 != 0 {
			streams := findStreams(ctx, bytes.NewReader(targetTar), []span{{0, int64(len(targetTar))}}, unpackBudget(0))
			estimate.Make += time.Duration(2 * scale * float64(findTime(streams)))
		}
		return nil
	})
	return estimate, err
}

// unpackHead returns up to most bytes of the tar, and about how many bytes of the blob they take.
func unpackHead(head []byte, limit int64) (tar []byte, used int) {
	blob := bytes.NewReader(head)
	if plain, _, err := recompress.Unpack(smallReader{blob}); err == nil {
		defer plain.Close()
		tar, _ = io.ReadAll(io.LimitReader(plain, limit)) // the head ends anywhere
	}
	return tar, len(head) - blob.Len()
}

// smallReader keeps a decoder from reading far ahead.
type smallReader struct{ io.Reader }

func (d smallReader) Read(p []byte) (int, error) { return d.Reader.Read(p[:min(len(p), 4<<10)]) }
