package store

import "math/bits"

// bitset has one bit for each piece of a blob. Bit i is in word i/64, at position i%64.
type bitset []uint64

func newBitset(n int) bitset { return make(bitset, (n+63)/64) }

func (b bitset) isSet(i int) bool { return b[i>>6]&(1<<(i&63)) != 0 }

func (b bitset) set(i int) { b[i>>6] |= 1 << (i & 63) }

func (b bitset) clear(i int) { b[i>>6] &^= 1 << (i & 63) }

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
		if w := ^b[i>>6] >> (i & 63); w != 0 {
			return min(i+bits.TrailingZeros64(w), n)
		}
		i = (i>>6 + 1) << 6 // the first bit of the next word
	}
	return n
}

// nextSet returns the index of the first set bit at or after i. It returns n if there is no such bit below n.
func (b bitset) nextSet(i, n int) int {
	for i < n {
		if w := b[i>>6] >> (i & 63); w != 0 {
			return min(i+bits.TrailingZeros64(w), n)
		}
		i = (i>>6 + 1) << 6 // the first bit of the next word
	}
	return n
}
