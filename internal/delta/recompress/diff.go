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

// A bitQueue holds the unread bits of a stream. Bits are counted from the lowest bit of each byte.
type bitQueue struct {
	buf []byte
	// pos is the position of the first unread bit in buf.
	pos int
}

// push appends p, and drops the bytes that have been read completely.
func (q *bitQueue) push(p []byte) {
	q.buf = append(append(q.buf[:0], q.buf[q.pos/8:]...), p...)
	q.pos %= 8
}

// len returns the number of unread bits.
func (q *bitQueue) len() int { return 8*len(q.buf) - q.pos }

// peek returns peekBits bits, starting at the i-th unread bit. Bits beyond the end are zero.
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

// A differ compares a blob with its prediction, which is the encoder's output for the same plain text. It
// writes the edits that turn the prediction into the blob. Each edit copies some equal bits, skips some bits
// of the prediction, and inserts some bits of the blob. The package comment has the format.
type differ struct {
	blob, prediction bitQueue
	recipe           []byte // the caller may drain it
	equalBits        uint64 // the bits that the next edit copies
	blobSize, cost   int64  // the bytes of the blob, and of the edits that change something
	crc              uint32
}

// add compares the next bytes of the blob and of the prediction, and appends edits to d.recipe. If last is
// set, both end here, and add finishes the recipe. It returns an error that wraps ErrDiffers if the two differ
// too much.
func (d *differ) add(blob, prediction []byte, last bool) error {
	d.blob.push(blob)
	d.prediction.push(prediction)
	d.blobSize += int64(len(blob))
	d.crc = crc32.Update(d.crc, crc32.IEEETable, blob)

	limit := int64(maxShare * float64(d.blobSize))
	if !last {
		limit += costAllowance
	}

	// Each round passes a run of equal bits, and then the difference that ends it.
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

// countEqual returns the length of the run of equal bits that starts at bit i of the blob and bit j of the
// prediction, up to limit.
func (d *differ) countEqual(i, j, limit int) int {
	limit = min(limit, d.blob.len()-i, d.prediction.len()-j)
	for n := 0; n < limit; n += peekBits {
		if x := d.blob.peek(i+n) ^ d.prediction.peek(j+n); x != 0 {
			return min(limit, n+bits.TrailingZeros64(x))
		}
	}
	return limit
}

// resync finds the end of the difference at the front of both queues. The two agree again after insert bits of
// the blob and skip bits of the prediction. If it finds no such place, it returns a range to replace as a
// whole.
//
// It searches short ranges first, because most differences are short, and because a distant match in
// repetitive data is often the wrong one.
func (d *differ) resync() (insert, skip int) {
	for searchRange := lookahead >> 9; searchRange <= lookahead; searchRange <<= 3 {
		insert, skip = min(searchRange, d.blob.len()), min(searchRange, d.prediction.len())

		// Put every 64th position of the blob into a hash table. The loop runs backwards, so the earliest
		// position wins.
		hashBits := bits.Len(uint(insert / 32))
		slot := func(v uint64) uint64 { return v * 0x9e3779b97f4a7c15 >> (64 - hashBits) }
		table := make([]int32, 1<<hashBits)
		for i := (insert - minMatch) &^ 63; i >= 0; i -= 64 {
			table[slot(d.blob.peek(i))] = int32(i)
		}

		// Look up every position of the prediction in the table.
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

	// Nothing agrees. Of a full range, replace only the first half, since the second half may still agree with
	// bits beyond the range.
	if insert == lookahead && skip == lookahead {
		return insert / 2, skip / 2
	}
	return insert, skip
}

// appendEdit appends an edit that copies d.equalBits bits, skips skip bits of the prediction, and inserts the
// next insert bits of the blob. It advances both queues, and returns the size of the edit in bytes.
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
