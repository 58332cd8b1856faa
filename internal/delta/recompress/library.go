package recompress

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"sync"
)

// A Set is a set of compression libraries. Each bit stands for all versions of a library that write the same
// bytes. Sites exchange sets, so a bit never changes its meaning.
type Set uint64

const (
	_ Set = 1 << iota // reserved: compress/flate of Go up to 1.26
	_                 // reserved: klauspost/flate 1.18.2 to 1.20.3
	_                 // reserved: klauspost/zstd 1.16.7 to 1.20.2
	klauspostFlate
	klauspostZstd
)

// Guides is the set of libraries whose versions all find the same matches, and differ only in their Huffman
// codes. The output of such a library can be the guide for reflate.SplitGuided, which predicts the matches of
// a blob from it, even if the blob is from another version.
const Guides = klauspostFlate

// libraries has, for each library, the expected checksum of its output for a fixed test text, as vectorSum
// computes it. Never change a sum: a version that writes other bytes needs a new bit.
var libraries = [...]struct {
	bit       Set
	name, sum string
}{
	{klauspostFlate, "klauspost/flate 1.20.5", "a86cb374102531aaf2ddb31bb16805bc5ed3655db463c206656bf7e66bc5e544"},
	{klauspostZstd, "klauspost/zstd 1.20.5", "879118b416a3af71be2561e145c77634c92178df0368d81264b76c1dd4e6973d"},
}

// String returns the names of the libraries, for people.
func (s Set) String() string {
	var names []string
	for _, l := range libraries {
		if s&l.bit != 0 {
			names = append(names, l.name)
		}
	}
	if names == nil {
		return "none"
	}
	return strings.Join(names, ", ")
}

// Available returns the libraries that write the expected bytes for a test text, in this build and on this
// processor. The first call takes about 0.15 seconds.
func Available() Set { return available() }

var available = sync.OnceValue(func() (s Set) {
	text := testVector(chunkSize + 100_000)
	for _, l := range libraries {
		if vectorSum(l.bit, text) == l.sum {
			s |= l.bit
		}
	}
	return s
})

// vectorSum compresses a long and a short prefix of text with the encoders of a library, and returns the
// SHA-256 of all output. It leaves out the encoders with sniffedCut, each of which has the same level as
// another encoder. If an encoder fails, it returns the error's text, which equals no expected sum.
func vectorSum(library Set, text []byte) string {
	h := sha256.New()
	for id, s := range specs {
		if s.library != library || s.cuts == sniffedCut {
			continue
		}

		// An encoder with parallelCuts needs more than one chunk.
		longSize := 500_000
		if s.cuts == parallelCuts {
			longSize = len(text)
		}
		for _, n := range []int{longSize, 3000} {
			out, err := Encoder{byte(id)}.predict(text[:n], true /* isComplete */)
			if err != nil {
				return err.Error()
			}
			h.Write(out)
		}
	}

	return fmt.Sprintf("%x", h.Sum(nil))
}

// testVector returns the test text, with n bytes. It is frozen, since the sums in libraries depend on it.
//
// The text mixes literals, runs, and near, far and repeated matches. The mix changes every 64 KiB, so that the
// encoders choose all kinds of blocks.
func testVector(n int) []byte {
	// This is a linear congruential generator, whose output does not depend on the version of Go.
	state := uint64(1)
	random := func(limit int) int {
		state = state*6364136223846793005 + 1442695040888963407
		return int(state>>33) % limit
	}

	// Each mix has the number of different bytes, and the limits for a run of literals and for the length of a match.
	mixes := [...]struct{ alphabet, literals, length int }{
		{40, 6, 24}, {40, 6, 24}, {256, 12, 600}, {256, 1 << 15, 4}, {256, 1 << 15, 4}, {200, 4, 9}, {16, 300, 6},
	}

	text := []byte{0}
	distance := 1
	for len(text) < n {
		mix := mixes[(len(text)>>16)%len(mixes)]
		for range random(mix.literals) {
			text = append(text, byte(random(mix.alphabet)))
		}

		// Append a match. One in four has the same distance as the previous match.
		if random(4) > 0 {
			distance = 1 + random(min(len(text), 1<<random(20)))
		}
		for range 3 + random(1+random(mix.length)) {
			text = append(text, text[len(text)-distance])
		}
	}
	return text[:n]
}
