package layerdelta

import (
	"bufio"
	"context"
	"encoding/binary"
	"io"
	"math"
	"slices"
	"sync"

	"github.com/klauspost/compress/flate"
)

// A Sketch is a small sample of a layer's content. Comparing two sketches estimates how much content the
// layers have in common, without reading the layers.
//
// The method is known as bottom-k MinHash. Each run of 32 bytes is hashed, both in the tar and in the
// uncompressed text of the deflate streams inside it. The sketch keeps only the lowest hashes. These are a
// random sample of the runs, and content that two layers share puts the same hashes into both samples.
//
// The hashes are stored in ascending order, each as a big-endian float32. Sites exchange and store sketches,
// so the hash function is frozen. An empty Sketch means that the layer's sketch is unknown.
type Sketch []byte

const (
	// SketchSize is the size of a full sketch in bytes.
	SketchSize = hashSize * sketchHashes

	// A full sketch has sketchHashes hashes of hashSize bytes each.
	sketchHashes = 128
	hashSize     = 4

	// sketchedBytes is the maximum number of uncompressed bytes that a sketch covers. It limits the time to make one.
	sketchedBytes = 512 << 20
)

const (
	// minSimilarity is the share of a layer that must be in a base for the two to count as related.
	minSimilarity = 0.1
	// minCompared is the number of hashes that must be compared before a share below minSimilarity proves that
	// a layer and a base are unrelated.
	minCompared = 8
	// maxUnshared is the number of hashes after which a comparison gives up, if none of them was shared.
	maxUnshared = 48
)

// gear maps each byte value to a fixed pseudo-random number, for the rolling hash in sketcher.Write.
var gear = func() (table [256]uint64) {
	for i := range table {
		x := uint64(i+1) * 0x9e3779b97f4a7c15
		x = (x ^ x>>32) * 0xd6e8feb86659fd93
		table[i] = (x ^ x>>32) * 0xd6e8feb86659fd93
	}
	return table
}()

// SketchOf reads a layer, and returns its sketch. Unlike the other work of this package, it runs at normal
// priority, because even a layer that turns out to have no base waits for its sketch.
func SketchOf(ctx context.Context, open Opener) (Sketch, error) {
	hasher := newSketcher()
	err := withTar(open, func(tar io.Reader) error {
		return readAhead(ctx, io.LimitReader(tar, sketchedBytes), func(tar io.Reader) error {
			return hasher.read(ctx, tar, 0 /* level */)
		})
	})
	if err != nil {
		return nil, err
	}
	return hasher.sketch(), nil
}

// readAhead calls use with the content of from, which another goroutine reads at the same time. use may return
// before the end of the content.
func readAhead(ctx context.Context, from io.Reader, use func(io.Reader) error) error {
	r, w := io.Pipe()
	var reading sync.WaitGroup
	reading.Go(func() { w.CloseWithError(copyAll(ctx, w, from)) })
	defer reading.Wait()
	defer r.Close()

	return use(bufio.NewReaderSize(r, bufferSize))
}

// sketcher computes a Sketch.
type sketcher struct {
	hash      uint64   // the rolling hash of the last 32 bytes
	lowest    []uint64 // the lowest hashes so far, in ascending order
	limit     uint64   // only a hash below this can enter lowest
	remaining int      // how many more bytes may be hashed

	// These are reused for all streams of a level. Level 0 is the tar, and decoders[i] unpacks the streams in level i.
	readers  [maxLevels + 1]*bufio.Reader
	decoders [maxLevels]io.ReadCloser
}

func newSketcher() *sketcher { return &sketcher{limit: math.MaxUint64, remaining: sketchedBytes} }

// sketch returns the sketch of all bytes that have been hashed.
func (s *sketcher) sketch() (sketch Sketch) {
	for _, h := range s.lowest {
		sketch = binary.BigEndian.AppendUint32(sketch, math.Float32bits(float32(h)))
	}
	return sketch
}

// read hashes text, which is the tar at level 0 and the content of a stream at higher levels. A stream is a
// deflate-compressed part of the text, such as an entry of a jar. It is unpacked and hashed at the next level.
func (s *sketcher) read(ctx context.Context, text io.Reader, level int) error {
	if s.readers[level] == nil {
		s.readers[level] = bufio.NewReaderSize(nil, 32<<10)
	}
	source := &stickyErrorReader{src: text}
	in := s.readers[level]
	in.Reset(source)

	for s.remaining > 0 && ctx.Err() == nil {
		buf, err := in.Peek(max(in.Buffered(), 2*maxStreamHeader))
		if len(buf) == 0 {
			return source.errUnlessEOF() // the text has ended, or can't be read
		}
		searchEnd := len(buf)
		if err == nil {
			// More bytes follow. Leave the last ones for the next round, since a header in them may be incomplete.
			searchEnd -= maxStreamHeader
		}

		// Hash the bytes up to the next stream, and skip its header. The deepest level is not searched.
		plainLen, headerLen := searchEnd, int64(0)
		if level < maxLevels {
			plainLen, headerLen = nextStreamHeader(buf, searchEnd)
		}
		_, _ = s.Write(buf[:plainLen])
		_, _ = in.Discard(plainLen + int(headerLen))

		if headerLen > 0 {
			s.readStream(ctx, in, level)
		}
	}

	return context.Cause(ctx)
}

// readStream hashes the unpacked content of the stream at the start of in, which is the reader of the given level.
//
// Some bytes only look like a header, so errors are ignored. The few bytes that the decoder has consumed in such
// a false start are not hashed. Each attempt counts as trialCost hashed bytes, which limits the work for them.
func (s *sketcher) readStream(ctx context.Context, in *bufio.Reader, level int) {
	s.remaining -= trialCost
	if s.decoders[level] == nil {
		s.decoders[level] = flate.NewReader(in)
	}
	decoder := s.decoders[level]
	_ = decoder.(flate.Resetter).Reset(in, nil)
	_ = s.read(ctx, decoder, level+1)
}

// stickyErrorReader returns the first error of src from every later Read. A bufio.Reader alone returns an
// error only once. If the decoder of a nested stream got that error, sketcher.read would never see it.
type stickyErrorReader struct {
	src io.Reader
	err error
}

func (f *stickyErrorReader) Read(p []byte) (n int, _ error) {
	if f.err == nil {
		n, f.err = f.src.Read(p)
	}
	return n, f.err
}

// errUnlessEOF returns the error of src, or nil if that is io.EOF.
func (f *stickyErrorReader) errUnlessEOF() error {
	if f.err == io.EOF {
		return nil
	}
	return f.err
}

// Write hashes p as it is, without searching it for streams.
func (s *sketcher) Write(p []byte) (int, error) {
	hash := s.hash
	limit := s.limit

	for _, b := range p {
		// Each step shifts the hash by 2 bits, so a byte stops affecting it after 32 steps.
		hash = hash<<2 + gear[b]
		if hash < limit {
			limit = s.add(hash)
		}
	}

	s.hash = hash
	s.limit = limit
	s.remaining -= len(p)
	return len(p), nil
}

// add inserts a hash into s.lowest, and drops the highest hash if that is full. It returns the new value for
// s.limit.
func (s *sketcher) add(hash uint64) uint64 {
	if i, found := slices.BinarySearch(s.lowest, hash); !found {
		if len(s.lowest) == sketchHashes {
			s.lowest = s.lowest[:sketchHashes-1]
		}
		s.lowest = slices.Insert(s.lowest, i, hash)
	}

	if len(s.lowest) < sketchHashes {
		return math.MaxUint64
	}
	return s.lowest[sketchHashes-1]
}

// Similarity estimates the share of a layer's content that is also in a base, from 0 to below 1. s is the
// sketch of the layer.
//
// A share of 0 has two meanings. If unrelated is true, the two are known to have little in common. Otherwise
// the sketches allow no conclusion: a sketch may be missing, or the base may be so much larger that its sketch
// ends below most of the layer's hashes.
func (s Sketch) Similarity(base Sketch) (share float64, unrelated bool) {
	shared, compared := countShared(s, base)

	// The extra 1 avoids a division by zero, and keeps the share below 1.
	share = float64(shared) / float64(compared+1)
	if share >= minSimilarity {
		return share, false
	}
	return 0, compared >= minCompared
}

// countShared returns how many hashes of the layer it has compared with the base, and how many of them the base
// has too. It stops where either sketch ends, since a sketch says nothing about the hashes above its last one.
func countShared(layer, base Sketch) (shared, compared int) {
	for len(layer) >= hashSize && len(base) >= hashSize {
		if shared == 0 && compared >= maxUnshared {
			break
		}

		// The hashes are compared as integers, since positive floats have the same order as their bits.
		layerHash := binary.BigEndian.Uint32(layer)
		baseHash := binary.BigEndian.Uint32(base)
		switch {
		case layerHash < baseHash:
			compared++
			layer = layer[hashSize:]
		case layerHash > baseHash:
			base = base[hashSize:]
		default:
			compared++
			shared++
			layer = layer[hashSize:]
			base = base[hashSize:]
		}
	}
	return shared, compared
}
