package bindelta

import (
	"context"
	"fmt"
	"io"
	"math/bits"
)

const (
	blockSize   = 4 << 10
	scoreWindow = 64 // the number of bytes by which a match is judged, and by which cached blocks overlap
)

// baseCache reads the base in blocks. It keeps the first error, so that callers need to check only once for each frame.
type baseCache struct {
	base   io.ReaderAt
	size   int64
	err    error
	blocks [256]struct {
		start int64
		data  []byte
	}
}

// bytesAt returns bytes from the offset on: more than span, unless the base ends. It returns nil outside the base.
func (c *baseCache) bytesAt(offset int64) []byte {
	if offset < 0 || offset >= c.size {
		return nil
	}
	start := offset &^ (blockSize - 1)
	block := &c.blocks[hash32(uint32(offset/blockSize))>>24]
	if block.start != start || block.data == nil {
		block.start = start
		block.data = resize(block.data, int(min(blockSize+scoreWindow, c.size-start)))
		c.readDirect(block.data, start)
	}
	return block.data[offset-start:]
}

// read fills p from a range that lies in the base.
func (c *baseCache) read(p []byte, offset int64) {
	if len(p) >= blockSize {
		c.readDirect(p, offset)
	} else if n := copy(p, c.bytesAt(offset)); n < len(p) {
		copy(p[n:], c.bytesAt(offset+int64(n)))
	}
}

func (c *baseCache) readDirect(p []byte, offset int64) {
	if c.err != nil {
		return
	}
	if n, err := c.base.ReadAt(p, offset); n < len(p) {
		c.err = fmt.Errorf("read the base at offset %d: %w", offset, shortReadError(err))
	}
}

// shortReadError returns the error of a read that ended early.
func shortReadError(err error) error {
	if err == nil || err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}

// seedSize is the number of bytes that the index hashes.
const seedSize = 24

// seedIndex finds seeds in the base. It has only those at multiples of a stride, which makes it quick to build: the search
// tries neighbouring positions of the target instead. An entry holds the number of a seed, counted from 1. Its other
// bits are from the hash, so that few lookups need to read the base.
type seedIndex struct {
	entries     []uint32
	strideShift int    // the stride is 1<<shift
	numberMask  uint32 // the bits of the seed's number
}

func newSeedIndex(ctx context.Context, base *baseCache, memory int64) (*seedIndex, error) {
	index := &seedIndex{strideShift: 4}
	maxEntries := min(memory/4, 1<<26)
	for base.size>>index.strideShift > maxEntries {
		index.strideShift++
	}
	seeds := base.size>>index.strideShift + 1
	index.entries = make([]uint32, min(seeds*3/2, maxEntries))
	index.numberMask = 1<<bits.Len64(uint64(seeds)) - 1
	chunkSize := max(128<<10, int64(1)<<index.strideShift)
	buf := make([]byte, min(128<<10+seedSize, base.size))
	lastHash := uint64(0)
	for start := int64(0); start < base.size && base.err == nil; start += chunkSize {
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		buf = buf[:min(int64(len(buf)), base.size-start)]
		base.readDirect(buf, start)
		number := uint32(start >> index.strideShift)
		for i := 0; i+seedSize <= len(buf) && int64(i) < chunkSize; i += 1 << index.strideShift {
			number++
			if h := hashSeed(buf[i:]); h != lastHash { // the start of a run gives the longest match
				*index.entry(h), lastHash = uint32(h)&^index.numberMask|number, h
			}
		}
	}
	return index, base.err
}

func (x *seedIndex) entry(hash uint64) *uint32 {
	return &x.entries[hash>>32*uint64(len(x.entries))>>32]
}

// find returns the offset at which the base probably has the seed, or a negative number.
func (x *seedIndex) find(seed []byte) int64 {
	h := hashSeed(seed)
	if e := *x.entry(h) ^ uint32(h)&^x.numberMask; e <= x.numberMask {
		return (int64(e) - 1) << x.strideShift
	}
	return -1
}

// prefetch loads the entries for the seeds at every step. The processor waits for these loads together, which is several
// times as fast as one wait in each call of find.
func (x *seedIndex) prefetch(b []byte, step int) (sum uint32) {
	for i := 0; i+seedSize <= len(b); i += step {
		sum += *x.entry(hashSeed(b[i:]))
	}
	return sum
}

func hashSeed(b []byte) uint64 {
	_ = b[seedSize-1]
	hi, lo := bits.Mul64(le.Uint64(b)^0x9e3779b97f4a7c15, le.Uint64(b[8:])^0xd6e8feb86659fd93)
	hi, lo = bits.Mul64(hi^lo^le.Uint64(b[16:]), 0xbf58476d1ce4e5b9)
	return hi ^ lo
}
