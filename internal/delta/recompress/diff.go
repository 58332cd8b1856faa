package recompress

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math/bits"
)

const (
	maxShare      = 0.1           // the part of a blob that its recipe may take
	costAllowance = 1 << 20       // by how many bytes a recipe may exceed that before the end of the blob
	maxLag        = 4 << 20       // by how many bytes the blob and the prediction may drift apart
	lookahead     = 8 * (1 << 17) // how far the differ searches for the end of a difference, in bits
	minMatch      = 256           // the bits that must be equal to end a difference
	peekBits      = 56            // the bits that one load returns at any position
)

// A bitQueue holds the unread bits of a stream.
type bitQueue struct {
	buf []byte
	pos int // in bits
}

func (q *bitQueue) push(p []byte) {
	q.buf = append(append(q.buf[:0], q.buf[q.pos/8:]...), p...)
	q.pos %= 8
}

func (q *bitQueue) len() int { return 8*len(q.buf) - q.pos }

// peek returns the step bits that start i bits ahead. Bits beyond the end are zero.
func (q *bitQueue) peek(i int) uint64 {
	i += q.pos
	p := q.buf[i>>3:]
	if len(p) < 8 {
		var padded [8]byte
		copy(padded[:], p)
		p = padded[:]
	}
	return binary.LittleEndian.Uint64(p) >> (i & 7) & (1<<peekBits - 1)
}

// A differ writes the edits that turn the prediction into the blob.
type differ struct {
	blob, prediction bitQueue
	recipe           []byte // the caller may drain it
	equalBits        uint64 // the bits that the next edit copies
	blobSize, cost   int64  // the bytes of the blob, and of the edits that change something
	crc              uint32
}

// add takes the next bytes of both streams.
func (d *differ) add(blob, prediction []byte, last bool) error {
	d.blob.push(blob)
	d.prediction.push(prediction)
	d.blobSize += int64(len(blob))
	d.crc = crc32.Update(d.crc, crc32.IEEETable, blob)
	limit := int64(maxShare * float64(d.blobSize))
	if !last {
		limit += costAllowance
	}
	for d.cost <= limit {
		n := d.countEqual(0, 0, d.blob.len())
		d.equalBits += uint64(n)
		d.blob.pos += n
		d.prediction.pos += n
		if !last && min(d.blob.len(), d.prediction.len()) < lookahead || d.blob.len()+d.prediction.len() == 0 {
			break
		}
		d.cost += int64(d.appendEdit(d.resync()))
	}
	if d.cost > limit || max(d.blob.len(), d.prediction.len()) > 8*maxLag {
		return fmt.Errorf("%w: too much differs in its first %d bytes", ErrDiffers, d.blobSize)
	}
	if last {
		if d.equalBits > 0 {
			d.appendEdit(0, 0)
		}
		d.recipe = binary.LittleEndian.AppendUint32(append(d.recipe, 0, 0, 0), d.crc)
	}
	return nil
}

// countEqual counts the equal bits, up to limit, from bit i of the blob and bit j of the prediction.
func (d *differ) countEqual(i, j, limit int) int {
	limit = min(limit, d.blob.len()-i, d.prediction.len()-j)
	for n := 0; n < limit; n += peekBits {
		if x := d.blob.peek(i+n) ^ d.prediction.peek(j+n); x != 0 {
			return min(limit, n+bits.TrailingZeros64(x))
		}
	}
	return limit
}

// resync returns after how many bits the blob and the prediction agree again. It tries short ranges first, because
// most differences are short, and because a far match in repetitive data is often the wrong one.
func (d *differ) resync() (insert, skip int) {
	for searchRange := lookahead >> 9; searchRange <= lookahead; searchRange <<= 3 {
		insert, skip = min(searchRange, d.blob.len()), min(searchRange, d.prediction.len())
		hashBits := bits.Len(uint(insert / 32))
		slot := func(v uint64) uint64 { return v * 0x9e3779b97f4a7c15 >> (64 - hashBits) }
		table := make([]int32, 1<<hashBits)
		for i := (insert - minMatch) &^ 63; i >= 0; i -= 64 {
			table[slot(d.blob.peek(i))] = int32(i)
		}
		for j := 0; j+minMatch <= skip; j++ {
			v := d.prediction.peek(j)
			if i := int(table[slot(v)]); d.blob.peek(i) == v && d.countEqual(i, j, minMatch) == minMatch {
				for i > 0 && j > 0 && d.countEqual(i-1, j-1, 1) == 1 {
					i--
					j--
				}
				return i, j
			}
		}
	}
	// The second half of a full range may still agree with what follows it.
	if insert == lookahead && skip == lookahead {
		return insert / 2, skip / 2
	}
	return insert, skip
}

// appendEdit appends an edit to the recipe, and returns its size.
func (d *differ) appendEdit(insert, skip int) int {
	before := len(d.recipe)
	for _, n := range []uint64{d.equalBits, uint64(skip), uint64(insert)} {
		d.recipe = binary.AppendUvarint(d.recipe, n)
	}
	for i := 0; i < insert; i += 8 {
		d.recipe = append(d.recipe, byte(d.blob.peek(i)&(1<<min(8, insert-i)-1)))
	}
	d.equalBits = 0
	d.blob.pos += insert
	d.prediction.pos += skip
	return len(d.recipe) - before
}
