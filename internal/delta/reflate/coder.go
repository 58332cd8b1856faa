package reflate

import (
	"encoding/binary"
	"math/bits"
)

// A coder is an adaptive binary arithmetic coder for both directions. Each method takes a value and returns it. When the
// coder decodes, it ignores the argument and returns what it has read. So the same code writes and reads the format.
type coder struct {
	decoding     bool
	low, high, x uint32
	buf          []byte
	pos          int // of the next byte to decode, which may be after the end
}

// odds estimates the probability of true. Its zero value means 1/2.
type odds struct {
	p    int32 // (probability - 1/2) * 2^24
	seen uint8
}

func newDecoder(body []byte) coder {
	c := coder{decoding: true, high: 1<<32 - 1, buf: body}
	for range 4 {
		c.read()
	}
	return c
}

func (c *coder) read() {
	c.x <<= 8
	if c.pos < len(c.buf) {
		c.x |= uint32(c.buf[c.pos])
	}
	c.pos++
}

func (c *coder) finish() []byte { return binary.BigEndian.AppendUint32(c.buf, c.low) }

func (c *coder) flag(o *odds, v bool) bool {
	mid := c.low + uint32(uint64(c.high-c.low)*uint64(o.p+1<<23)>>24)
	if c.decoding {
		v = c.x <= mid
	}
	rate := 7
	if o.seen < 63 { // new odds learn faster
		o.seen++
		rate = bits.Len8(o.seen)
	}
	if v {
		c.high = mid
		o.p += (1<<23 - 64 - o.p) >> (rate & 7)
	} else {
		c.low = mid + 1
		o.p -= (1<<23 - 64 + o.p) >> (rate & 7)
	}
	for (c.low^c.high)>>24 == 0 {
		if c.decoding {
			c.read()
		} else {
			c.buf = append(c.buf, byte(c.low>>24))
		}
		c.low = c.low << 8
		c.high = c.high<<8 | 255
	}
	return v
}

// trueFlags codes up to most flags that are true, and returns their number. It is a shortcut for flag, and leaves the rare
// cases to that: new odds, a flag that completes a byte, and a decoded flag that is false.
func (c *coder) trueFlags(o *odds, limit int) (n int) {
	if o.seen < 63 {
		return 0
	}
	least := uint64(c.low|(1<<24-1)) + 1 - uint64(c.low) // a narrower range completes a byte
	if c.decoding {
		least = max(least, uint64(c.x-c.low))
	}
	width := uint64(c.high - c.low)
	p := o.p
	for ; n < limit; n++ {
		next := width * uint64(p+1<<23) >> 24
		if next < least {
			break
		}
		width = next
		p += (1<<23 - 64 - p) >> 7
	}
	c.high = c.low + uint32(width)
	o.p = p
	return n
}

// symbol codes a value below len(tree), which is a power of 2.
func (c *coder) symbol(tree []odds, v int) int {
	i := 1
	for bit := len(tree) / 2; bit > 0; bit /= 2 {
		set := c.flag(&tree[i], v&bit != 0)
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

// number codes a value below 2^31.
func (c *coder) number(o *numberOdds, v int) int {
	size := c.symbol(o.size[:], bits.Len(uint(v)))
	n := min(size, 1)
	for i := size - 2; i >= 0; i-- {
		n *= 2
		if c.flag(&o.bits[size][i], v>>i&1 != 0) {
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
