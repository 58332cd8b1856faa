package layerdelta

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"testing"
)

func sketchOf(t *testing.T, blob []byte) Sketch {
	t.Helper()
	s, err := SketchOf(t.Context(), opener(blob))
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestSketch(t *testing.T) {
	a, b := text(1, 200_000), text(2, 200_000)
	for name, c := range map[string]struct {
		target, base []byte
		least, most  float64
	}{
		"another builder": {zstded(a), builders[1].pack(a), 0.99, 0.999},
		"edited":          {edited(a, 2000), a, 0.85, 0.98},
		"half":            {slices.Concat(a[:100_000], b[:100_000]), a, 0.35, 0.65},
		"a part":          {a[:50_000], slices.Concat(b, a), 0.85, 0.99},
		"in a war":        {archives(2)["war"], archives(1)["war"], 0.9, 0.999},
		"a large base":    {a[:300], b, 0, 0},
		"unrelated":       {a, b, 0, 0},
		"only zeros":      {slices.Concat(a, make([]byte, 1<<20)), slices.Concat(b, make([]byte, 1<<20)), 0, 0},
		"empty":           {nil, nil, 0, 0},
	} {
		if got, unrelated := sketchOf(t, c.target).Similarity(sketchOf(t, c.base)); got < c.least || got > c.most ||
			unrelated != (name == "unrelated" || name == "only zeros") {
			t.Errorf("%s: the similarity is %.3f", name, got)
		}
	}
	if s := sketchOf(t, a); len(s) != SketchSize || fmt.Sprintf("%.8x", sha256.Sum256(s)) != "2766f037a3885907" {
		t.Errorf("the sketch has changed to %.8x, so other sites can't compare it with theirs", sha256.Sum256(s))
	}
	if _, err := SketchOf(t.Context(), opener(builders[1].pack(archives(1)["gz"])[:15_000])); err == nil {
		t.Error("a truncated layer has a sketch")
	}
	if got, _ := sketchOf(t, a)[:7].Similarity(Sketch{1}); got != 0 {
		t.Errorf("odd sketches have the similarity %v", got)
	}
}
