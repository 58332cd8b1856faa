// Package bindelta computes and applies the delta of two large files, such as two versions of a layer's tar. The old
// file is the base, and the new file is the target.
//
// # Idea
//
// Most of the target resembles some part of the base, but is not always equal to it. When the code of a program moves,
// for example, thousands of addresses in it change by the same amount. So a delta describes the target in two steps:
//
//  1. A match copies a range of the base that is mostly equal to the target. The bytes outside the matches are called
//     literals, and the delta contains them as they are. Matches and literals together give a draft of the target.
//  2. Edits correct the draft. Each edit adds a value to a little-endian word of 32 bits that begins in a match. A
//     model predicts most edits from the earlier ones, so they take little space.
//
// The diagonal of a match is its offset in the base minus its offset in the frame (see below). It stays the same along
// a match, and changes little after a small insertion or deletion.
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
//	origins   for each match, the index of a recently used diagonal (byte)
//	seeks     for each match, its diagonal minus that recent diagonal (varint)
//	gaps      for each edit, its distance from the end of the previous edit (uvarint)
//	codes     for each edit, where its value comes from (byte)
//	values    the values that are not predicted (varint)
//	literals  the bytes outside the matches
//
// The types recentDiagonals and model, with all their constants, are part of the format, and must not change.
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

	// minFrame is the minimum size of all frames but the last. It keeps the fixed cost of decoding a frame
	// small compared with its output.
	minFrame = 64 << 10

	minMatch = 8

	// wordSize is the number of bytes that an edit changes. In memory, a frame is followed by that much
	// padding, so that an edit may begin at its last byte.
	wordSize = 4
)

// The sections of a frame, in the order in which they are stored. The package comment describes them.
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

// sections holds the bytes of each section of one frame.
type sections [numSections][]byte

var (
	le         = binary.LittleEndian
	errCorrupt = errors.New("the delta is corrupt, or was made for another base")
)

// A match states that frame[start:end] resembles the bytes of the base from offset start+diagonal on.
type match struct {
	start, end int
	diagonal   int64
}

// recentDiagonals holds the diagonals that were used last, the newest first. A match stores its diagonal as
// the difference from one of them, which is usually a small number.
type recentDiagonals [16]int64

// use moves a diagonal to the front. If the diagonal is new, the oldest one is dropped.
func (r *recentDiagonals) use(diagonal int64) {
	i := 0
	for i < len(r)-1 && r[i] != diagonal {
		i++
	}
	copy(r[1:], r[:i])
	r[0] = diagonal
}

// nearest returns the index of the recent diagonal that is nearest to the given one, and the distance between
// the two.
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

// resize returns a slice of length n. It reuses the memory of b if that is large enough, and does not clear
// it.
func resize(b []byte, n int) []byte {
	if cap(b) < n {
		return make([]byte, n)
	}
	return b[:n]
}
