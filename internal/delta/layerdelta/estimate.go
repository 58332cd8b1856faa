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

// These are the sizes of the heads that EstimateFromHeads needs. A head is the first bytes of a compressed
// blob.
const (
	TargetHeadSize = 1 << 20
	BaseHeadSize   = 2 << 20
)

const (
	// MinLayerSize is the size of the smallest layer that may be sent as a delta. For a smaller layer, the
	// requests about a delta cost too much.
	MinLayerSize = 32 << 10

	// MaxDeltaShare is the limit for the size of a delta, as a share of its layer's size. If a delta is not
	// smaller than that, the whole layer is sent.
	MaxDeltaShare = 0.9
)

// The nominal speeds of the steps, in bytes per second on one core.
const (
	// These count the bytes of a tar.
	unpackSpeed = 300e6
	diffSpeed   = 250e6 // including the time to build the index of the base
	patchSpeed  = 1000e6

	// searchSpeed counts the bytes of the difference, since the search is slow where the tars differ.
	searchSpeed = 2.5e6
	// randomSpeedup is how many times faster the search is in random bytes.
	randomSpeedup = 20

	// These count the uncompressed bytes of the deflate streams inside a tar.
	scanSpeed = 150e6
	packSpeed = 25e6
)

// Estimate describes the size of a delta, and the processor time that it needs.
type Estimate struct {
	// Builder describes for people how the target is compressed.
	Builder string

	// Size, Recipe and Tar are the sizes in bytes of the whole delta, of its recipe, and of the target's tar. The
	// recipe is the part of the delta that tells how to compress that tar to exactly the target blob.
	Size, Recipe, Tar int64

	// Make is the time that one ordinary core needs to make the delta, and Rebuild is the time to apply it.
	Make, Rebuild time.Duration
}

// estimate returns the part of an Estimate that depends on m, the way in which the target's tar is compressed
// again. The result omits the difference of the two tars. The caller must add its size to Size, and the time
// to compute it to Make.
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

// timeFor returns how long it takes to process a number of bytes at a speed in bytes per second.
func timeFor(bytes int64, speed float64) time.Duration {
	return time.Duration(float64(bytes) / speed * float64(time.Second))
}

// diffTime returns the nominal time to compute a difference of diffSize bytes for a tar of tarSize bytes.
func diffTime(method byte, tarSize, diffSize int64) time.Duration {
	search := timeFor(diffSize, searchSpeed)

	// The search skips random bytes quickly. Packed layers consist of them, and so does a tar that differs
	// almost entirely.
	isRandom := method == methodPacked || float64(diffSize) > 0.9*float64(tarSize)
	if isRandom {
		search /= randomSpeedup
	}
	return timeFor(tarSize, diffSpeed) + search
}

// findTime returns the nominal time that findStreams needs for these streams. A stream that a zip file
// declares costs nothing, since it is found without unpacking it.
func findTime(streams []stream) (sum time.Duration) {
	for _, s := range streams {
		if !s.declared {
			sum += timeFor(s.textSize, scanSpeed)
		}
	}
	return sum
}

// EstimateFromHeads estimates the delta between two blobs from their first bytes. It computes a real
// difference for these, and scales the result to targetSize, which is the size of the whole target blob. It
// takes about 0.1 s.
//
// libraries are the compression libraries that the receiver has. The error wraps ErrNoRecipe if the target's
// compression can't be reproduced.
func EstimateFromHeads(
	ctx context.Context, baseHead, targetHead []byte, targetSize int64, libraries recompress.Set,
) (estimate Estimate, err error) {
	err = cores.Run(func() (err error) {
		estimate, err = extrapolate(ctx, baseHead, targetHead, targetSize, libraries)
		return err
	})
	return estimate, err
}

// extrapolate does the work of EstimateFromHeads on the current thread.
func extrapolate(
	ctx context.Context, baseHead, targetHead []byte, targetSize int64, libraries recompress.Set,
) (Estimate, error) {
	const sampleSize = 2 << 20 // bytes of the target's tar that are compared

	m, err := bestMethodFor(targetHead, libraries)
	if err != nil {
		return Estimate{}, err
	}

	baseSample := baseHead
	targetSample := targetHead
	usedBlobBytes := len(targetHead)
	isPacked := m.id == methodPacked
	if !isPacked {
		baseSample, _ = unpackHead(baseHead, 3*sampleSize)
		targetSample, usedBlobBytes = unpackHead(targetHead, sampleSize)
	}

	sampleDiffSize, err := measureDiff(ctx, baseSample, targetSample)
	if err != nil {
		return Estimate{}, err
	}

	scale := float64(targetSize) / float64(max(usedBlobBytes, 1))
	tarSize := int64(scale * float64(len(targetSample)))
	diffSize := int64(scale * float64(sampleDiffSize))
	recipeSize := int64(m.recipeShare * float64(targetSize))

	estimate := m.estimate(tarSize, recipeSize)
	estimate.Size += diffSize
	estimate.Make += diffTime(m.id, tarSize, diffSize)

	// Version 2 of the format also searches both tars for compressed streams. Only the target is searched
	// here, so its time is doubled to cover the base.
	if libraries&Version2 != 0 && !isPacked {
		wholeSample := []span{{0, int64(len(targetSample))}}
		smallestBudget := unpackBudget(0 /* tarSize */)
		streams := findStreams(ctx, bytes.NewReader(targetSample), wholeSample, smallestBudget)
		estimate.Make += time.Duration(2 * scale * float64(findTime(streams)))
	}
	return estimate, nil
}

// measureDiff returns the size of the difference between two samples.
func measureDiff(ctx context.Context, base, target []byte) (int64, error) {
	const memory, workers = 32 << 20, 1
	diff := &countingWriter{dst: io.Discard}
	err := bindelta.Diff(ctx, bytes.NewReader(base), int64(len(base)), bytes.NewReader(target), diff, memory, workers)
	return diff.written, err
}

// unpackHead decompresses the start of a blob. It returns up to limit bytes of the tar, and roughly how many
// bytes of the blob they came from.
func unpackHead(head []byte, limit int64) (tar []byte, used int) {
	blob := bytes.NewReader(head)
	if plain, _, err := recompress.Unpack(smallReader{blob}); err == nil {
		defer plain.Close()
		// An error is expected, since the head is cut at an arbitrary byte.
		tar, _ = io.ReadAll(io.LimitReader(plain, limit))
	}
	return tar, len(head) - blob.Len()
}

// smallReader returns at most 4 KiB for each Read. That keeps a decoder from reading far ahead of its output.
type smallReader struct{ io.Reader }

func (r smallReader) Read(p []byte) (int, error) { return r.Reader.Read(p[:min(len(p), 4<<10)]) }
