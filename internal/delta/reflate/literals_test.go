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
			single.codeFlag(&o, true)
		}
		single.codeFlag(&o, false)
	}
	want := single.finish()

	encoder, decoder := coder{high: 1<<32 - 1}, newDecodingCoder(want)
	var written, read odds
	for i, run := range runs {
		for left := run; left >= 0; left-- {
			left -= encoder.codeTrueFlags(&written, left)
			encoder.codeFlag(&written, left > 0)
		}
		got := 0
		for decoder.codeFlag(&read, false) {
			got += 1 + decoder.codeTrueFlags(&read, 500)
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
	for id := genericModel + 1; id < goFastModel; id++ {
		m.reset(id, s)
		skipped := 0
		for at := range len(text) - maxMatch {
			if at+maxMatch+1 >= m.indexedEnd {
				m.extendChains(at)
			}
			if m.countUnmatched(at, 1) == 0 {
				continue
			}
			skipped++
			if found := m.find(at, m.minLength-1, maxMatch, m.maxTries); found != 0 {
				t.Fatalf("%s misses the match %x at %d", m.name, found, at)
			}
		}
		if skipped < 30_000 {
			t.Errorf("%s skips only %d positions", m.name, skipped)
		}
	}
}
