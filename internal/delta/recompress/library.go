package recompress

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"sync"
)

// A Set is a set of libraries. Each bit stands for all releases of a library that write the same bytes. Sites
// exchange sets, so a bit never changes its meaning.
type Set uint64

const (
	goFlate Set = 1 << iota
	klauspostFlate
	klauspostZstd
)

// libraries has, in the order of the bits, the SHA-256 of what each library's encoders write for the vectors.
// Never change a sum: a release that writes other bytes needs a new bit and new encoders.
var libraries = [...]struct{ name, sum string }{
	{"compress/flate of Go up to 1.26", "02749d1fcc0259f9a377c69bf3c80d1f949931f9144d72ad98e65a64f3ce4e7d"},
	{"klauspost/flate 1.18.2 to 1.20.3", "ea4aebcecc32e4ca9737c447db3cb137151a7aa1dde8f421b9e0d97eac88b4e0"},
	{"klauspost/zstd 1.16.7 to 1.20.2", "f7459728aa7e98a7a934700ead22d5039698774c9d785491041b63120e95d424"},
}

// String names the libraries for people.
func (s Set) String() string {
	var names []string
	for i := range 64 {
		if s>>i&1 != 0 && i < len(libraries) {
			names = append(names, libraries[i].name)
		} else if s>>i&1 != 0 {
			names = append(names, fmt.Sprintf("unknown library %d", i))
		}
	}
	if names == nil {
		return "none"
	}
	return strings.Join(names, ", ")
}

// Available returns the libraries that reproduce their known vectors in this build, on this processor. The first call
// takes about 0.15 seconds.
func Available() Set { return available() }

var available = sync.OnceValue(func() (s Set) {
	text := vector(chunkSize + 100_000)
	for i, l := range libraries {
		if vectorSum(1<<i, text) == l.sum {
			s |= 1 << i
		}
	}
	return s
})

// vectorSum compresses two starts of the text with each encoder of a library, and returns the SHA-256 of the output.
func vectorSum(library Set, text []byte) string {
	h := sha256.New()
	for id, s := range specs {
		if s.library != library || s.cuts == sniffed {
			continue
		}
		long := 500_000
		if s.cuts == parallel {
			long = len(text)
		}
		for _, n := range []int{long, 3000} {
			out, err := Encoder{byte(id)}.predict(text[:n], true)
			if err != nil {
				return err.Error()
			}
			h.Write(out)
		}
	}
	return fmt.Sprintf("%x", h.Sum(nil))
}

// vector returns a frozen text of n bytes. It mixes literals, runs, and near, far and repeated matches. The mix
// changes every 64 KiB, so encoders choose all kinds of blocks.
func vector(n int) []byte {
	state := uint64(1)
	random := func(limit int) int {
		state = state*6364136223846793005 + 1442695040888963407
		return int(state>>33) % limit
	}
	text, distance := []byte{0}, 1
	for len(text) < n {
		mix := [...]struct{ alphabet, literals, length int }{
			{40, 6, 24}, {40, 6, 24}, {256, 12, 600}, {256, 1 << 15, 4}, {256, 1 << 15, 4}, {200, 4, 9}, {16, 300, 6},
		}[len(text)>>16%7]
		for range random(mix.literals) {
			text = append(text, byte(random(mix.alphabet)))
		}
		if random(4) > 0 {
			distance = 1 + random(min(len(text), 1<<random(20)))
		}
		for range 3 + random(1+random(mix.length)) {
			text = append(text, text[len(text)-distance])
		}
	}
	return text[:n]
}
