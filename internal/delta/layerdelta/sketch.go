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

// A Sketch is a sample of a layer's content, by which layers are compared. Each run of 32 bytes in the tar, and in the
// text of its streams, has a hash. The sketch has the lowest of them in ascending order, each as a big-endian float32. Sites exchange and store sketches, so
// the hash is frozen. An empty sketch means that none is known.
type Sketch []byte

const (
	// SketchSize is the size of a full sketch.
	SketchSize = 4 * sketchHashes
	// minSimilarity is the part of a layer from which it is taken to be related to a base. With fewer than minCompared
	// hashes, a lower one shows nothing.
	minSimilarity, minCompared = 0.1, 8

	sketchHashes = 128
	// sketchedBytes is how much text a sketch covers, which bounds its time.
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

// SketchOf reads a layer, and returns its sketch. It runs at the usual priority, since even a first layer waits for it.
func SketchOf(ctx context.Context, open Opener) (Sketch, error) {
	hasher := newSketcher()
	err := withTar(open, func(tar io.Reader) error {
		return readAhead(ctx, io.LimitReader(tar, sketchedBytes), func(tar io.Reader) error { return hasher.read(ctx, tar, 0) })
	})
	if err != nil {
		return nil, err
	}
	return hasher.sketch(), nil
}

// readAhead calls use with the content of a reader, which another goroutine reads meanwhile. use may return early.
func readAhead(ctx context.Context, from io.Reader, use func(io.Reader) error) error {
	r, w := io.Pipe()
	var reading sync.WaitGroup
	reading.Go(func() { w.CloseWithError(copyAll(ctx, w, from)) })
	defer reading.Wait()
	defer r.Close()
	return use(bufio.NewReaderSize(r, bufferSize))
}

type sketcher struct {
	hash, limit uint64 // only a hash below the limit is among the lowest
	lowest      []uint64
	remaining   int // bytes of text
	readers     [maxLevels + 1]*bufio.Reader
	decoders    [maxLevels]io.ReadCloser
}

func newSketcher() *sketcher { return &sketcher{limit: math.MaxUint64, remaining: sketchedBytes} }

func (s *sketcher) sketch() (sketch Sketch) {
	for _, h := range s.lowest {
		sketch = binary.BigEndian.AppendUint32(sketch, math.Float32bits(float32(h)))
	}
	return sketch
}

// read hashes the text of some level. It does not go back after a start that is no stream, so it skips a few bytes there.
func (s *sketcher) read(ctx context.Context, text io.Reader, level int) error {
	if s.readers[level] == nil {
		s.readers[level] = bufio.NewReaderSize(nil, 32<<10)
	}
	source := &stickyErrorReader{src: text}
	in := s.readers[level]
	for in.Reset(source); s.remaining > 0 && ctx.Err() == nil; {
		buf, err := in.Peek(max(in.Buffered(), 2*maxStreamHeader))
		n := len(buf)
		headerLen := int64(0)
		if n == 0 {
			return source.unlessEOF()
		} else if err == nil {
			n -= maxStreamHeader
		}
		if level < maxLevels {
			n, headerLen = nextStream(buf, n)
		}
		_, _ = s.Write(buf[:n])
		_, _ = in.Discard(n + int(headerLen))
		if headerLen == 0 {
			continue
		}
		s.remaining -= trialCost
		if s.decoders[level] == nil {
			s.decoders[level] = flate.NewReader(in)
		}
		_ = s.decoders[level].(flate.Resetter).Reset(in, nil)
		_ = s.read(ctx, s.decoders[level], level+1)
	}
	return context.Cause(ctx)
}

// stickyErrorReader repeats the error of a reader, which a bufio.Reader returns only once.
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

func (f *stickyErrorReader) unlessEOF() error {
	if f.err == io.EOF {
		return nil
	}
	return f.err
}

// Write hashes text, without a search for streams.
func (s *sketcher) Write(p []byte) (int, error) {
	hash := s.hash
	limit := s.limit
	for _, b := range p {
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

// Similarity estimates which part of a layer is in a base, from 0 to below 1. It is 0 if the two are unrelated, or if that
// is not known: a sketch may be missing, and that of a much larger base has few of the layer's hashes.
func (s Sketch) Similarity(base Sketch) (share float64, unrelated bool) {
	shared, compared := 0, 0
	for len(s) >= 4 && len(base) >= 4 && (shared > 0 || compared < 48) {
		a := binary.BigEndian.Uint32(s)
		b := binary.BigEndian.Uint32(base)
		if a == b {
			shared++
		}
		if a <= b {
			s = s[4:]
			compared++
		}
		if b <= a {
			base = base[4:]
		}
	}
	share = float64(shared) / float64(compared+1)
	if share >= minSimilarity {
		return share, false
	}
	return 0, compared >= minCompared
}
