// Package bindelta computes and applies the delta of two large files, such as two versions of a layer's tar.
//
// # Format
//
// A delta is the version byte 1 and a zstd stream with a window of at most 8 MiB. The stream holds frames, and then a
// zero byte. Each frame describes the next part of the target, and depends on no other frame. A part has at most 4 MiB,
// and all but the last have at least 64 KiB. A frame begins with the size of its part and the sizes of its eight
// sections, as uvarints. The sections follow, and together they are no larger than the part:
//
//	skips     for each match, the number of literals before it (uvarint)
//	lengths   for each match, its length, which is at least 8 (uvarint)
//	origins   for each match, the number of a recent diagonal (byte)
//	seeks     for each match, its diagonal minus that recent diagonal (varint)
//	gaps      for each edit, its distance from the end of the previous edit (uvarint)
//	codes     for each edit, where its value comes from (byte)
//	values    the values that are not predicted (varint)
//	literals  the bytes outside the matches
//
// The diagonal of a match is its offset in the base minus its offset in the frame. Matches and literals give a draft
// of the frame. Edits then correct the draft: each adds a value to a little-endian word of 32 bits that begins in a
// match. When code moves, thousands of addresses change by the same amount, so most edits can be predicted.
//
// The types recents and model, with all their constants, are part of the format, and must not change.
// The search for matches may change.
package bindelta

import (
	"encoding/binary"
	"errors"
)

const (
	version   = 1
	maxWindow = 8 << 20
	maxFrame  = 4 << 20
	minFrame  = 64 << 10 // except for the last frame, so that the fixed cost of a frame is small beside its output
	minMatch  = 8
	// wordSize is the size of an edit. Frames have that much padding, so that an edit may begin at their last byte.
	wordSize = 4
)

// The sections of a frame.
const (
	skips = iota
	lengths
	origins
	seeks
	gaps
	codes
	values
	literals
	numSections
)

type sections [numSections][]byte

var (
	le         = binary.LittleEndian
	errCorrupt = errors.New("the delta is corrupt, or was made for another base")
)

// A match says that frame[start:end] resembles the base at start+diagonal.
type match struct {
	start, end int
	diagonal   int64
}

// recentDiagonals holds the diagonals that were used last, the newest first.
type recentDiagonals [16]int64

func (r *recentDiagonals) use(diagonal int64) {
	i := 0
	for i < len(r)-1 && r[i] != diagonal {
		i++
	}
	copy(r[1:], r[:i])
	r[0] = diagonal
}

// nearest returns the number of the recent diagonal that is nearest to the given one, and its distance.
func (r *recentDiagonals) nearest(diagonal int64) (index int, distance int64) {
	distance = 1 << 62
	for i, d := range r {
		d = max(d-diagonal, diagonal-d)
		if d < distance {
			index = i
			distance = d
		}
	}
	return index, distance
}

// resize returns a slice of length n, with the memory of b if that is large enough.
func resize(b []byte, n int) []byte {
	if cap(b) < n {
		return make([]byte, n)
	}
	return b[:n]
}
