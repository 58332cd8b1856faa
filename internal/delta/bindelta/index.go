package bindelta

import (
	"context"
	"math/bits"
)

// seedSize is the length of a seed. A seed is a short run of bytes that the search looks up in the index, to
// find a place in the base where a match may begin.
const seedSize = 24

// entrySize is the number of bytes in an entry of a seedIndex.
const entrySize = 4

// seedIndex is a hash table that maps a seed to its offset in the base.
//
// It contains only the seeds that begin at a multiple of a stride, which makes it quick to build. With a
// stride of 16, for example, the seeds at the offsets 0, 16 and 32 get the numbers 1, 2 and 3. To make up for
// the gaps, the search tries several neighbouring positions of the target, until one of them meets an indexed
// seed.
type seedIndex struct {
	// An entry has the number of a seed in its low bits. Numbers count from 1, so an unused entry is 0. The
	// other bits are copied from the seed's hash, so that most false hits are rejected without reading the
	// base.
	entries []uint32

	// strideShift is the binary logarithm of the stride.
	strideShift int
	// numberMask selects the bits of an entry that hold the seed's number.
	numberMask uint32
}

// newSeedIndex reads the whole base, and returns an index of it that takes at most memory bytes.
func newSeedIndex(ctx context.Context, base *baseCache, memory int64) (*seedIndex, error) {
	const readSize = 128 << 10

	index := emptySeedIndex(base.size, memory)
	stride := 1 << index.strideShift

	// Read the base in chunks. The buffer is longer by one seed, so that a seed may cross the end of its chunk.
	// A stride that is larger than readSize gives chunks with a single seed, of which only the start is read.
	chunkSize := int64(max(readSize, stride))
	buf := make([]byte, min(readSize+seedSize, base.size))
	lastHash := uint64(0)
	for start := int64(0); start < base.size && base.err == nil; start += chunkSize {
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}

		buf = buf[:min(int64(len(buf)), base.size-start)]
		base.readDirect(buf, start)

		for i := 0; i+seedSize <= len(buf) && int64(i) < chunkSize; i += stride {
			// Of a run of equal seeds, index only the first, since the longest match begins there.
			if hash := hashSeed(buf[i:]); hash != lastHash {
				index.add(hash, start+int64(i))
				lastHash = hash
			}
		}
	}

	return index, base.err
}

// emptySeedIndex allocates an index for a base of baseSize bytes. It chooses the smallest stride for which the
// entries fit into memory.
func emptySeedIndex(baseSize, memory int64) *seedIndex {
	const minStrideShift = 4

	maxEntries := min(memory/entrySize, 1<<26)
	strideShift := minStrideShift
	for baseSize>>strideShift > maxEntries {
		strideShift++
	}

	// The table gets 1.5 entries for each seed, as far as the memory allows.
	seeds := (baseSize >> strideShift) + 1
	numberBits := bits.Len64(uint64(seeds))
	return &seedIndex{
		entries:     make([]uint32, min(seeds*3/2, maxEntries)),
		strideShift: strideShift,
		numberMask:  (1 << numberBits) - 1,
	}
}

// memory returns the number of bytes that the index takes.
func (x *seedIndex) memory() int64 { return int64(len(x.entries)) * entrySize }

// entry returns the entry for a hash. It scales the high 32 bits of the hash to the size of the table.
func (x *seedIndex) entry(hash uint64) *uint32 {
	high := hash >> 32
	return &x.entries[(high*uint64(len(x.entries)))>>32]
}

// checkBits returns the bits of a hash that an entry stores above the seed's number.
func (x *seedIndex) checkBits(hash uint64) uint32 { return uint32(hash) &^ x.numberMask }

// add records that the base has a seed with this hash at offset. It replaces any other seed in the same entry.
func (x *seedIndex) add(hash uint64, offset int64) {
	number := uint32(offset>>x.strideShift) + 1
	*x.entry(hash) = x.checkBits(hash) | number
}

// find returns the offset at which the base probably has the seed, or a negative number if the index has no
// entry for it. The caller must compare the bytes.
func (x *seedIndex) find(seed []byte) int64 {
	hash := hashSeed(seed)
	entry := *x.entry(hash)
	if entry&^x.numberMask != x.checkBits(hash) {
		return -1
	}

	// The number 0 of an unused entry gives a negative offset.
	number := int64(entry & x.numberMask)
	return (number - 1) << x.strideShift
}

// prefetch brings the entries for the seeds at every step-th byte of b into the processor's cache. The
// processor waits for these loads together, which is several times as fast as one wait in each call of find.
// The result has no meaning, but the caller must store it, or the compiler could remove the loads.
func (x *seedIndex) prefetch(b []byte, step int) (sum uint32) {
	for i := 0; i+seedSize <= len(b); i += step {
		sum += *x.entry(hashSeed(b[i:]))
	}
	return sum
}

// hashSeed hashes the first seedSize bytes of b. The constants only serve to mix the bits.
func hashSeed(b []byte) uint64 {
	// This one bounds check covers all loads below.
	_ = b[seedSize-1]
	hi, lo := bits.Mul64(le.Uint64(b)^0x9e3779b97f4a7c15, le.Uint64(b[8:])^0xd6e8feb86659fd93)
	hi, lo = bits.Mul64(hi^lo^le.Uint64(b[16:]), 0xbf58476d1ce4e5b9)
	return hi ^ lo
}
