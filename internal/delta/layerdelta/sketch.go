package layerdelta

import (
	"context"
	"encoding/binary"
	"io"
	"math"
	"slices"

	"github.com/fanout-io/fanout/internal/delta/cores"
)

// A Sketch is a sample of a layer's content, by which layers are compared. Each run of 32 bytes in the tar has a hash. The
// sketch has the lowest of them in ascending order, each as a big-endian float32. Sites exchange and store sketches, so
// the hash is frozen. An empty sketch means that none is known.
type Sketch []byte

const (
	// SketchSize is the size of a full sketch.
	SketchSize = 4 * sketchHashes
	// alike is the part of a layer from which it is taken to be related to a base.
	alike        = 0.1
	sketchHashes = 128
	// sketchedBytes is how much of a tar a sketch covers, which bounds its time.
	sketchedBytes = 512 << 20
)

// gear has a random number for each byte.
var gear = func() (table [256]uint64) {
	for i := range table {
		x := uint64(i+1) * 0x9e3779b97f4a7c15
		x = (x ^ x>>32) * 0xd6e8feb86659fd93
		table[i] = (x ^ x>>32) * 0xd6e8feb86659fd93
	}
	return table
}()

// SketchOf reads a layer, and returns its sketch.
func SketchOf(ctx context.Context, open Opener) (s Sketch, err error) {
	w := &sketcher{limit: math.MaxUint64}
	err = cores.Run(func() error {
		return withTar(open, func(tar io.Reader) error { return copyAll(ctx, w, io.LimitReader(tar, sketchedBytes)) })
	})
	if err != nil {
		return nil, err
	}
	for _, h := range w.lowest {
		s = binary.BigEndian.AppendUint32(s, math.Float32bits(float32(h)))
	}
	return s, nil
}

type sketcher struct {
	hash, limit uint64 // only a hash below the limit is among the lowest
	lowest      []uint64
}

func (s *sketcher) Write(p []byte) (int, error) {
	hash, limit := s.hash, s.limit
	for _, b := range p {
		if hash = hash<<2 + gear[b]; hash < limit {
			limit = s.add(hash)
		}
	}
	s.hash, s.limit = hash, limit
	return len(p), nil
}

// add returns the new limit.
func (s *sketcher) add(hash uint64) uint64 {
	if i, found := slices.BinarySearch(s.lowest, hash); !found {
		s.lowest = slices.Insert(s.lowest[:min(len(s.lowest), sketchHashes-1)], i, hash)
	}
	if len(s.lowest) < sketchHashes {
		return math.MaxUint64
	}
	return s.lowest[sketchHashes-1]
}

// In estimates which part of a layer is in a base, from 0 to below 1. It is 0 if the two are not related, or not known to
// be. A much larger base can be compared with few of the layer's hashes, and the estimate is then lower.
func (s Sketch) In(base Sketch) float64 {
	shared, compared := 0, 0
	for len(s) >= 4 && len(base) >= 4 && (shared > 0 || compared < 48) {
		a, b := binary.BigEndian.Uint32(s), binary.BigEndian.Uint32(base)
		if a == b {
			shared++
		}
		if a <= b {
			s, compared = s[4:], compared+1
		}
		if b <= a {
			base = base[4:]
		}
	}
	if share := float64(shared) / float64(compared+1); share >= alike {
		return share
	}
	return 0
}
