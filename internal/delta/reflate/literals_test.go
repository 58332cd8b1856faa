package reflate

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"
)

func TestTrueFlagsEqualSingleFlags(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	runs := make([]int, 3000) // of true flags, each followed by a false one
	single, o := coder{high: 1<<32 - 1}, odds{}
	for i := range runs {
		runs[i] = random.IntN(1 << random.IntN(13))
		for range runs[i] {
			single.flag(&o, true)
		}
		single.flag(&o, false)
	}
	want := single.finish()

	encoder, decoder := coder{high: 1<<32 - 1}, newDecoder(want)
	var written, read odds
	for i, run := range runs {
		for left := run; left >= 0; left-- {
			left -= encoder.trueFlags(&written, left)
			encoder.flag(&written, left > 0)
		}
		got := 0
		for decoder.flag(&read, false) {
			got += 1 + decoder.trueFlags(&read, 500)
		}
		if got != run {
			t.Fatalf("run %d has %d flags instead of %d", i, got, run)
		}
	}
	if !bytes.Equal(encoder.finish(), want) {
		t.Error("the shortcut writes other bytes")
	}
}

func TestUnmatchedAgreesWithFind(t *testing.T) {
	text := slices.Concat(noise(40_000), sampleText(10_000), noise(window-100), noise(20_000))
	s, m := new(segment), new(matcher)
	s.begin(gzipRecipe, nil, len(text))
	s.text = append(s.text, text...)
	for id := other + 1; id < goFast; id++ {
		m.reset(id, s)
		skipped := 0
		for at := range len(text) - maxMatch {
			if at+maxMatch+1 >= m.hashed {
				m.index(at)
			}
			if m.unmatched(at, 1) == 0 {
				continue
			}
			skipped++
			if found := m.find(at, m.shortest-1, maxMatch, m.tries); found != 0 {
				t.Fatalf("%s misses the match %x at %d", m.name, found, at)
			}
		}
		if skipped < 30_000 {
			t.Errorf("%s skips only %d positions", m.name, skipped)
		}
	}
}
