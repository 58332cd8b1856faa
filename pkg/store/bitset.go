package store

import "math/bits"

// bitset has one bit for each piece of a blob. Bit i is in word i/64, at position i%64.
type bitset []uint64

const wordBits = 64

func newBitset(n int) bitset { return make(bitset, (n+wordBits-1)/wordBits) }

func (b bitset) isSet(i int) bool { return b[i/wordBits]&(1<<(i%wordBits)) != 0 }

func (b bitset) set(i int) { b[i/wordBits] |= 1 << (i % wordBits) }

func (b bitset) clear(i int) { b[i/wordBits] &^= 1 << (i % wordBits) }

// setRange sets the bits from i up to, but not including, j.
func (b bitset) setRange(i, j int) {
	for ; i < j; i++ {
		b.set(i)
	}
}

// nextClear returns the index of the first clear bit at or after i. It returns n if there is no such bit below
// n.
func (b bitset) nextClear(i, n int) int {
	for i < n {
		inverted := ^b[i/wordBits]
		rest := inverted >> (i % wordBits) // bit i and the later bits of its word
		if rest != 0 {
			return min(i+bits.TrailingZeros64(rest), n)
		}
		i = startOfNextWord(i)
	}
	return n
}

// nextSet returns the index of the first set bit at or after i. It returns n if there is no such bit below n.
func (b bitset) nextSet(i, n int) int {
	for i < n {
		rest := b[i/wordBits] >> (i % wordBits) // bit i and the later bits of its word
		if rest != 0 {
			return min(i+bits.TrailingZeros64(rest), n)
		}
		i = startOfNextWord(i)
	}
	return n
}

func startOfNextWord(i int) int { return (i/wordBits + 1) * wordBits }
