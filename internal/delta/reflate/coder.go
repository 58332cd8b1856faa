package reflate

import (
	"encoding/binary"
	"math/bits"
)

// Probabilities are fixed-point numbers with probabilityBits bits.
const (
	probabilityBits = 24
	oneHalf         = 1 << (probabilityBits - 1)
	// maxBias keeps a probability away from 0 and 1, so that both values of a flag can always be coded.
	maxBias = oneHalf - 64

	// After each flag, its probability moves towards the coded value by 1/2^rate of the distance. The rate rises to
	// settledRate during the first settledUpdates flags, so new odds learn faster.
	settledRate    = 7
	settledUpdates = 63
)

// A coder is an adaptive binary arithmetic coder. It stores a sequence of flags, and needs much less than one
// bit for a flag whose value was likely.
//
// The coder keeps a range of numbers, from low to high. For each flag it divides the range in proportion to
// the flag's probability, and keeps the lower part for true or the upper part for false. Once low and high
// have the same top byte, that byte is final, and is moved to the output. So the output is a number that lies
// within all ranges. The decoder divides the range in the same way, and learns each flag from the part in
// which that number lies.
//
// One coder works in either direction. Each of its code methods takes a value and returns it. When decoding,
// it ignores the argument and returns the value that it has read. So the same code writes and reads the
// format.
type coder struct {
	decoding bool

	low, high uint32 // the current range, including both ends
	input     uint32 // when decoding, the 4 bytes of the input that correspond to low and high

	buf []byte // the output when encoding, or the input when decoding
	pos int    // the position in buf of the next byte to decode, which may be after the end
}

// odds estimates the probability that a flag is true, from the earlier flags that were coded with it. Its zero
// value stands for 1/2.
type odds struct {
	bias    int32 // the probability minus oneHalf
	updates uint8 // the number of flags so far, up to settledUpdates
}

// newDecodingCoder returns a coder that decodes body.
func newDecodingCoder(body []byte) coder {
	c := coder{decoding: true, high: 1<<32 - 1, buf: body}
	for range 4 {
		c.readByte()
	}
	return c
}

// readByte shifts the next byte into c.input. After the end of the input it shifts in zeros.
func (c *coder) readByte() {
	c.input <<= 8
	if c.pos < len(c.buf) {
		c.input |= uint32(c.buf[c.pos])
	}
	c.pos++
}

// finish ends the encoding, and returns the complete output.
func (c *coder) finish() []byte { return binary.BigEndian.AppendUint32(c.buf, c.low) }

// widthForTrue returns the part of a range's width that a true flag keeps, for odds with the given bias.
func widthForTrue(width uint64, bias int32) uint64 {
	return (width * uint64(bias+oneHalf)) >> probabilityBits
}

// codeFlag codes one flag with the probability in o, and adapts that probability. It returns the flag's value.
func (c *coder) codeFlag(o *odds, v bool) bool {
	mid := c.low + uint32(widthForTrue(uint64(c.high-c.low), o.bias))
	if c.decoding {
		v = c.input <= mid
	}

	rate := settledRate
	if o.updates < settledUpdates {
		o.updates++
		rate = bits.Len8(o.updates)
	}

	// The mask does not change the rate. It lets the compiler omit the check for a shift that is too large.
	if v {
		c.high = mid
		o.bias += (maxBias - o.bias) >> (rate & 7)
	} else {
		c.low = mid + 1
		o.bias -= (maxBias + o.bias) >> (rate & 7)
	}

	// Shift out the top bytes on which low and high agree.
	for (c.low^c.high)>>24 == 0 {
		if c.decoding {
			c.readByte()
		} else {
			c.buf = append(c.buf, byte(c.low>>24))
		}
		c.low = c.low << 8
		c.high = c.high<<8 | 255
	}
	return v
}

// codeTrueFlags codes up to limit flags that are true, and returns how many it has coded. The result is the
// same as from that many calls of codeFlag, but it is faster.
//
// It stops at the rare cases, which the caller must pass to codeFlag: odds that have not settled, a flag that
// completes a byte, and a decoded flag that is false.
func (c *coder) codeTrueFlags(o *odds, limit int) (n int) {
	if o.updates < settledUpdates {
		return 0
	}

	// A true flag only lowers high. It completes a byte if high falls below nextTopByte, the first number whose top
	// byte is higher than that of low.
	nextTopByte := (uint64(c.low>>24) + 1) << 24
	minWidth := nextTopByte - uint64(c.low)
	if c.decoding {
		// The decoded flag is true only if the input stays within the range.
		minWidth = max(minWidth, uint64(c.input-c.low))
	}

	width := uint64(c.high - c.low)
	bias := o.bias
	for ; n < limit; n++ {
		next := widthForTrue(width, bias)
		if next < minWidth {
			break
		}
		width = next
		bias += (maxBias - bias) >> settledRate
	}

	c.high = c.low + uint32(width)
	o.bias = bias
	return n
}

// codeSymbol codes a value below len(tree), which must be a power of 2. It codes the bits from the highest one
// down. tree is a binary tree with its root at index 1, so the odds of each bit depend on all bits before it.
func (c *coder) codeSymbol(tree []odds, v int) int {
	// The index of a node is a 1, followed by the bits so far. In the end, that 1 has the value len(tree).
	index := 1
	for mask := len(tree) / 2; mask > 0; mask /= 2 {
		isSet := c.codeFlag(&tree[index], v&mask != 0)
		index = 2*index + bit(isSet)
	}
	return index - len(tree)
}

// numberOdds has the odds for codeNumber.
type numberOdds struct {
	size [32]odds     // for the length of the number in bits
	bits [32][32]odds // for each bit, by that length and the bit's position
}

// codeNumber codes a value below 2^31. It codes the value's length in bits, and then the bits after the
// leading 1. For example, 6 is 110 in binary, so it is coded as the length 3 and the bits 1 and 0.
func (c *coder) codeNumber(o *numberOdds, v int) int {
	size := c.codeSymbol(o.size[:], bits.Len(uint(v)))
	if size == 0 {
		return 0
	}

	n := 1 // the leading 1
	for i := size - 2; i >= 0; i-- {
		isSet := c.codeFlag(&o.bits[size][i], v&(1<<i) != 0)
		n = 2*n + bit(isSet)
	}
	return n
}

// bit returns 1 for true, and 0 for false.
func bit(b bool) int {
	if b {
		return 1
	}
	return 0
}
