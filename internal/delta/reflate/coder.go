package reflate

import (
	"encoding/binary"
	"math/bits"
)

// A coder is an adaptive binary arithmetic coder for both directions. Each method takes a value and returns it. When the
// coder decodes, it ignores the argument and returns what it has read. So the same code writes and reads the format.
type coder struct {
	decoding         bool
	low, high, input uint32
	buf              []byte
	pos              int // of the next byte to decode, which may be after the end
}

// odds estimates the probability of true. Its zero value means 1/2.
type odds struct {
	bias    int32 // (probability - 1/2) * 2^24
	updates uint8
}

func newDecodingCoder(body []byte) coder {
	c := coder{decoding: true, high: 1<<32 - 1, buf: body}
	for range 4 {
		c.readByte()
	}
	return c
}

func (c *coder) readByte() {
	c.input <<= 8
	if c.pos < len(c.buf) {
		c.input |= uint32(c.buf[c.pos])
	}
	c.pos++
}

func (c *coder) finish() []byte { return binary.BigEndian.AppendUint32(c.buf, c.low) }

func (c *coder) codeFlag(o *odds, v bool) bool {
	mid := c.low + uint32(uint64(c.high-c.low)*uint64(o.bias+1<<23)>>24)
	if c.decoding {
		v = c.input <= mid
	}
	rate := 7
	if o.updates < 63 { // new odds learn faster
		o.updates++
		rate = bits.Len8(o.updates)
	}
	if v {
		c.high = mid
		o.bias += (1<<23 - 64 - o.bias) >> (rate & 7)
	} else {
		c.low = mid + 1
		o.bias -= (1<<23 - 64 + o.bias) >> (rate & 7)
	}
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

// codeTrueFlags codes up to most flags that are true, and returns their number. It is a shortcut for flag, and leaves the rare
// cases to that: new odds, a flag that completes a byte, and a decoded flag that is false.
func (c *coder) codeTrueFlags(o *odds, limit int) (n int) {
	if o.updates < 63 {
		return 0
	}
	minWidth := uint64(c.low|(1<<24-1)) + 1 - uint64(c.low) // a narrower range completes a byte
	if c.decoding {
		minWidth = max(minWidth, uint64(c.input-c.low))
	}
	width := uint64(c.high - c.low)
	bias := o.bias
	for ; n < limit; n++ {
		next := width * uint64(bias+1<<23) >> 24
		if next < minWidth {
			break
		}
		width = next
		bias += (1<<23 - 64 - bias) >> 7
	}
	c.high = c.low + uint32(width)
	o.bias = bias
	return n
}

// codeSymbol codes a value below len(tree), which is a power of 2.
func (c *coder) codeSymbol(tree []odds, v int) int {
	i := 1
	for bit := len(tree) / 2; bit > 0; bit /= 2 {
		set := c.codeFlag(&tree[i], v&bit != 0)
		i *= 2
		if set {
			i++
		}
	}
	return i - len(tree)
}

// numberOdds has the odds for the size of a number in bits, and for each bit at each size.
type numberOdds struct {
	size [32]odds
	bits [32][32]odds
}

// codeNumber codes a value below 2^31.
func (c *coder) codeNumber(o *numberOdds, v int) int {
	size := c.codeSymbol(o.size[:], bits.Len(uint(v)))
	n := min(size, 1)
	for i := size - 2; i >= 0; i-- {
		n *= 2
		if c.codeFlag(&o.bits[size][i], v>>i&1 != 0) {
			n++
		}
	}
	return n
}

func bit(b bool) int {
	if b {
		return 1
	}
	return 0
}
