package layerdelta

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/klauspost/compress/zstd"

	"github.com/fanout-io/fanout/internal/names/digests"
)

// chunked compresses each file as a frame of its own, and ends with a skippable frame, as zstd:chunked does.
func chunked(files [][]byte) (blob []byte) {
	encoder, _ := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1))
	for _, file := range files {
		blob = encoder.EncodeAll(file, blob)
	}
	return append(blob, "\x50\x2a\x4d\x18\x03\x00\x00\x00toc"...)
}

// chunkedUpdate returns two layers of forty files, two of which differ.
func chunkedUpdate() (base, target []byte) {
	var files [][]byte
	for i := range 40 {
		files = append(files, text(uint64(i), 20_000+i))
	}
	changed := slices.Clone(files)
	changed[3] = text(100, 30_000)
	changed[20] = edited(files[20], 5000)
	return chunked(files), chunked(changed)
}

// unpackerOf returns the Unpacker that an agent would use for a blob.
func unpackerOf(blob []byte) Unpacker {
	return func(ctx context.Context, packed bool) (File, error) {
		return ReadBase(ctx, bytes.NewReader(blob), digests.Of(blob, ""), packed, options().Scratch)
	}
}

func TestPacked_RoundTrip(t *testing.T) {
	base, target := chunkedUpdate()
	made, err := Make(t.Context(), unpackerOf(base), opener(target), options())
	if err != nil {
		t.Fatal(err)
	}
	defer made.Close()
	delta, _ := io.ReadAll(made.Reader())
	if !NeedsPackedBase(bytes.NewReader(delta)) || len(delta) > len(target)/10 {
		t.Errorf("method %d takes %d bytes for %d", delta[methodOffset], len(delta), len(target))
	}
	if got, err := apply(t, base, delta, len(target)); err != nil || !bytes.Equal(got, target) {
		t.Fatalf("the blob differs: %v", err)
	}

	estimate, err := EstimateFromHeads(t.Context(), base, target, int64(len(target)), Libraries())
	if err != nil || estimate.Size < made.Size/2 || estimate.Size > 2*made.Size {
		t.Errorf("the estimate is %d bytes for %d: %v", estimate.Size, made.Size, err)
	}
}

func TestPacked_OlderReceiverGetsNoDelta(t *testing.T) {
	base, target := chunkedUpdate()
	opts := options()
	opts.Libraries &^= Packed
	if _, err := Make(t.Context(), unpackerOf(base), opener(target), opts); !errors.Is(err, ErrNoRecipe) {
		t.Fatalf("Make: %v", err)
	}
}

// The frames have blocks of all three types: compressed, raw, and a run of one byte.
func TestAfterFirstFrame(t *testing.T) {
	random := make([]byte, 200_000)
	_, _ = rand.NewChaCha8([32]byte{}).Read(random)
	for _, content := range [][]byte{text(1, 300_000), random, make([]byte, 300_000), {1}} {
		frame := zstded(content)
		if got := afterFirstFrame(append(slices.Clone(frame), "rest"...)); string(got) != "rest" {
			t.Errorf("%d bytes follow a frame of %d", len(got), len(frame))
		}
		if got := afterFirstFrame(frame[:len(frame)-1]); got != nil {
			t.Errorf("%d bytes follow a frame that is cut", len(got))
		}
	}
}

func FuzzAfterFirstFrame(f *testing.F) {
	f.Add(chunked([][]byte{text(1, 100), text(2, 100)}))
	f.Add([]byte(zstdMagic))
	f.Fuzz(func(t *testing.T, head []byte) {
		if rest := afterFirstFrame(head); !bytes.HasSuffix(head, rest) {
			t.Fatal("the result is not the end of the input")
		}
	})
}
