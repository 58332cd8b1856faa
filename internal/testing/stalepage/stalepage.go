// Package stalepage imitates a disk that confirms writes and loses them. A page of a file then has its earlier content,
// which is well-formed, unlike zeros or noise.
package stalepage

import (
	"bytes"
	"math/rand/v2"
	"os"
	"testing"
)

// History has copies of a file, the oldest first.
type History [][]byte

// Add appends the content that the file has now.
func (h *History) Add(t testing.TB, path string) {
	t.Helper()
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	*h = append(*h, content)
}

// Draw returns the last copy with up to three pages of older ones.
func (h History) Draw(seed uint64) []byte {
	const attempts = 1000
	r, size := rand.New(rand.NewPCG(seed, 0)), os.Getpagesize()
	content := bytes.Clone(h[len(h)-1])
	left := 1 + r.IntN(3)
	for i := 0; i < attempts && left > 0; i++ {
		older := h[r.IntN(len(h))]
		at := size * r.IntN(min(len(older), len(content))/size)
		if page := older[at : at+size]; !bytes.Equal(page, content[at:at+size]) {
			copy(content[at:], page)
			left--
		}
	}
	return content
}
