package recompress

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math/bits"
)

const (
	// maxShare is the maximum size of a recipe, as a share of its blob's size.
	maxShare = 0.1
	// costAllowance is the number of bytes by which a recipe may exceed that limit before the blob has ended.
	costAllowance = 1 << 20
	// maxLag is the number of bytes by which the blob and the prediction may drift apart.
	maxLag = 4 << 20
)

// These are numbers of bits.
const (
	// lookahead is how far the differ searches for the end of a difference.
	lookahead = 8 * (1 << 17)
	// minMatch is the number of equal bits that end a difference.
	minMatch = 256
	// peekBits is the number of bits that one load of 8 bytes provides, at any bit position.
	peekBits = 56
)

// A bitQueue holds the unread bits of a stream. Bits are counted from the lowest bit of each byte.
type bitQueue struct {
	buf []byte
	// pos is the position of the first unread bit in buf.
	pos int
}

// push appends p, and drops the bytes that have been read completely.
func (q *bitQueue) push(p []byte) {
	q.buf = append(q.buf[:0], q.buf[q.pos/8:]...)
	q.buf = append(q.buf, p...)
	q.pos %= 8
}

// len returns the number of unread bits.
func (q *bitQueue) len() int { return 8*len(q.buf) - q.pos }

// peek returns peekBits bits, starting at the i-th unread bit. Bits beyond the end are zero.
func (q *bitQueue) peek(i int) uint64 {
	bit := q.pos + i
	p := q.buf[bit>>3:]
	if len(p) < 8 {
		var padded [8]byte
		copy(padded[:], p)
		p = padded[:]
	}
	return lowBits(binary.LittleEndian.Uint64(p)>>(bit&7), peekBits)
}

// lowBits returns the lowest n bits of v.
func lowBits(v uint64, n int) uint64 { return v & (1<<n - 1) }

// A differ compares a blob with its prediction, which is the encoder's output for the same plain text. It
// writes the edits that turn the prediction into the blob. Each edit copies some equal bits, skips some bits
// of the prediction, and inserts some bits of the blob. The package comment has the format.
type differ struct {
	blob, prediction bitQueue // the bits that are not compared yet
	recipe           []byte   // the output, which the caller may empty between calls of add

	equalBits uint64 // the number of bits that the next edit copies
	cost      int64  // the total size in bytes of the edits that change something

	// These are the size and the CRC-32 of the blob so far.
	blobSize int64
	crc      uint32
}

// add compares the next bytes of the blob and of the prediction, and appends edits to d.recipe. If isLast is
// true, both end here, and add finishes the recipe. It returns an error that wraps ErrDiffers if the two
// differ too much.
func (d *differ) add(blob, prediction []byte, isLast bool) error {
	d.blob.push(blob)
	d.prediction.push(prediction)
	d.blobSize += int64(len(blob))
	d.crc = crc32.Update(d.crc, crc32.IEEETable, blob)

	maxCost := int64(maxShare * float64(d.blobSize))
	if !isLast {
		maxCost += costAllowance
	}
	d.compare(maxCost, isLast)

	lagBits := max(d.blob.len(), d.prediction.len())
	if d.cost > maxCost || lagBits > 8*maxLag {
		return fmt.Errorf("%w: too much differs in its first %d bytes", ErrDiffers, d.blobSize)
	}

	if isLast {
		d.finish()
	}
	return nil
}

// compare turns the queued bits into edits, until it needs more input or the cost exceeds maxCost. Each round
// passes a run of equal bits, and then the difference that ends it.
func (d *differ) compare(maxCost int64, isLast bool) {
	for d.cost <= maxCost {
		n := d.countEqual(0 /* blobBit */, 0 /* predictionBit */, d.blob.len())
		d.equalBits += uint64(n)
		d.blob.pos += n
		d.prediction.pos += n

		// The search for the end of a difference needs lookahead bits of both, unless no more will come.
		needsMoreInput := !isLast && min(d.blob.len(), d.prediction.len()) < lookahead
		isDone := d.blob.len()+d.prediction.len() == 0
		if needsMoreInput || isDone {
			return
		}
		insert, skip := d.findDifferenceEnd()
		d.cost += int64(d.appendEdit(insert, skip))
	}
}

// finish appends the end of the recipe.
func (d *differ) finish() {
	// The equal bits at the end need an edit that only copies.
	if d.equalBits > 0 {
		d.appendEdit(0 /* insert */, 0 /* skip */)
	}
	d.recipe = append(d.recipe, 0, 0, 0) // the end mark
	d.recipe = binary.LittleEndian.AppendUint32(d.recipe, d.crc)
}

// countEqual returns the length of the run of equal bits that starts at the given unread bits of the blob
// and of the prediction, up to limit.
func (d *differ) countEqual(blobBit, predictionBit, limit int) int {
	limit = min(limit, d.blob.len()-blobBit, d.prediction.len()-predictionBit)
	for n := 0; n < limit; n += peekBits {
		if x := d.blob.peek(blobBit+n) ^ d.prediction.peek(predictionBit+n); x != 0 {
			return min(limit, n+bits.TrailingZeros64(x))
		}
	}
	return limit
}

// findDifferenceEnd finds the end of the difference at the front of both queues. The two agree again after insert
// bits of the blob and skip bits of the prediction. If it finds no such place, it returns a range to replace as a
// whole.
func (d *differ) findDifferenceEnd() (insert, skip int) {
	// Search short ranges first, because most differences are short, and because a distant match in repetitive
	// data is often the wrong one.
	for _, searchRange := range [...]int{lookahead / 512, lookahead / 64, lookahead / 8, lookahead} {
		if blobBit, predictionBit, found := d.findEqualRun(searchRange); found {
			return blobBit, predictionBit
		}
	}

	// Nothing agrees. If both ranges had the full size, replace only their first halves, since the second halves
	// may still agree with bits beyond the ranges.
	if d.blob.len() >= lookahead && d.prediction.len() >= lookahead {
		return lookahead / 2, lookahead / 2
	}
	return min(lookahead, d.blob.len()), min(lookahead, d.prediction.len())
}

// findEqualRun looks for a run of minMatch equal bits within the next searchRange bits of both queues, and returns
// where it begins in each.
func (d *differ) findEqualRun(searchRange int) (blobBit, predictionBit int, found bool) {
	blobRange := min(searchRange, d.blob.len())
	predictionRange := min(searchRange, d.prediction.len())

	// Put every 64th position of the blob into a hash table, which has at least twice as many slots. The loop
	// runs backwards, so the earliest position wins.
	hashBits := bits.Len(uint(blobRange / 32))
	table := make([]int32, 1<<hashBits)
	lastPosition := (blobRange - minMatch) &^ 63
	for i := lastPosition; i >= 0; i -= 64 {
		table[hashWord(d.blob.peek(i), hashBits)] = int32(i)
	}

	// Look up every position j of the prediction, which gives a position i of the blob to compare it with.
	for j := 0; j+minMatch <= predictionRange; j++ {
		word := d.prediction.peek(j)
		i := int(table[hashWord(word, hashBits)])
		if d.blob.peek(i) != word || d.countEqual(i, j, minMatch) < minMatch {
			continue
		}

		// The run may begin before the position that the table has.
		for i > 0 && j > 0 && d.countEqual(i-1, j-1, 1) == 1 {
			i--
			j--
		}
		return i, j, true
	}
	return 0, 0, false
}

// hashWord returns a hash of hashBits bits, by multiplication with a large odd constant.
func hashWord(word uint64, hashBits int) uint64 {
	return (word * 0x9e3779b97f4a7c15) >> (64 - hashBits)
}

// appendEdit appends an edit that copies d.equalBits bits, skips skip bits of the prediction, and inserts the
// next insert bits of the blob. It advances both queues, and returns the size of the edit in bytes.
func (d *differ) appendEdit(insert, skip int) int {
	before := len(d.recipe)
	for _, n := range []uint64{d.equalBits, uint64(skip), uint64(insert)} {
		d.recipe = binary.AppendUvarint(d.recipe, n)
	}
	for i := 0; i < insert; i += 8 {
		count := min(8, insert-i) // the last byte is padded with zeros
		d.recipe = append(d.recipe, byte(lowBits(d.blob.peek(i), count)))
	}

	d.equalBits = 0
	d.blob.pos += insert
	d.prediction.pos += skip
	return len(d.recipe) - before
}
