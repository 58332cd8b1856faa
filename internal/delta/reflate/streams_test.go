package reflate

import (
	"bytes"
	"compress/flate"
	"errors"
	"io"
	"slices"
	"testing"
)

// withStreams joins some parts, of which every second one is compressed.
func withStreams(level int, parts ...[]byte) (file []byte, offsets []int64) {
	var b bytes.Buffer
	for i, part := range parts {
		if i%2 == 0 {
			b.Write(part)
			continue
		}
		offsets = append(offsets, int64(b.Len()))
		w, _ := flate.NewWriter(&b, level)
		w.Write(part)
		w.Close()
	}
	return b.Bytes(), offsets
}

func streamsRoundTrip(t testing.TB, file []byte, offsets []int64, want []byte) []byte {
	t.Helper()
	var plain, recipe bytes.Buffer
	if err := SplitStreams(t.Context(), bytes.NewReader(file), int64(len(file)), offsets, &plain, &recipe, 2); err != nil {
		t.Fatal(err)
	}
	if got, err := joinBytes(plain.Bytes(), recipe.Bytes()); err != nil || !bytes.Equal(got, file) || !bytes.Equal(plain.Bytes(), want) {
		t.Fatal("the file or its text differs:", err)
	}
	return recipe.Bytes()
}

func TestSplitStreams(t *testing.T) {
	text := sampleText(3 << 20)
	for name, c := range map[string]struct {
		level int
		parts [][]byte
	}{
		"no stream":          {6, [][]byte{text}},
		"only a stream":      {6, [][]byte{nil, text[:5000]}},
		"adjacent and empty": {6, [][]byte{nil, text[:5000], nil, nil, nil, text[:5000], text[:1]}},
		"many small ones":    {6, slices.Collect(slices.Chunk(text[:6000*200], 200))},
		"long gaps":          {6, [][]byte{text, text[:9000], text}},
		"as Go's linker":     {1, [][]byte{text[:100], text, text[:7]}},
	} {
		t.Run(name, func(t *testing.T) {
			file, offsets := withStreams(c.level, c.parts...)
			streamsRoundTrip(t, file, offsets, slices.Concat(c.parts...))
		})
	}
	file, offsets := withStreams(6, text[:100], text[:5000], text[:100])
	for _, wrong := range [][]int64{{offsets[0], offsets[0] + 9}, {int64(len(file))}, {int64(len(file)) + 1}} {
		err := SplitStreams(t.Context(), bytes.NewReader(file), int64(len(file)), wrong, io.Discard, io.Discard, 1)
		if !errors.Is(err, ErrDeclined) {
			t.Errorf("streams at %v: %v", wrong, err)
		}
	}
}

// The linker of Go up to 1.26 has compressed debug sections at level 1, and its archive/zip at level 6.
func TestSplitStreams_OfKnownEncoders(t *testing.T) {
	const gzipHeaderSize = 10
	text := goldenPlain(t, "v1/text.gz")
	for _, name := range []string{"go1.recipe", "go6.recipe"} {
		file, err := joinBytes(text, readFile(t, "v1/"+name))
		if err != nil {
			t.Fatal(err)
		}

		want := slices.Concat(file[:gzipHeaderSize], text, file[len(file)-8:])
		if recipe := streamsRoundTrip(t, file, []int64{gzipHeaderSize}, want); len(recipe) > len(file)/200 {
			t.Errorf("%s: the recipe has %d bytes for %d", name, len(recipe), len(file))
		}
	}
}

func guidedRoundTrip(t testing.TB, blob, guide []byte) []byte {
	t.Helper()
	var recipe, got bytes.Buffer
	err := SplitGuided(t.Context(), bytes.NewReader(blob), bytes.NewReader(guide), io.Discard, &recipe, 2)
	if err == nil {
		err = JoinGuided(t.Context(), bytes.NewReader(guide), bytes.NewReader(recipe.Bytes()), &got, 2)
	}
	if err != nil || !bytes.Equal(got.Bytes(), blob) {
		t.Fatal("the blob differs:", err)
	}
	return recipe.Bytes()
}

func TestGuided(t *testing.T) {
	text := slices.Concat(sampleText(2<<20), noise(100_000), sampleText(300_000))
	blob, other := compress(text, 2), compress(text, 0)
	if recipe := guidedRoundTrip(t, blob, blob); len(recipe) > len(blob)/200 {
		t.Errorf("with a perfect guide, the recipe has %d bytes for %d", len(recipe), len(blob))
	}
	guidedRoundTrip(t, blob, other)
	if share, known := Disagreement(blob[:50_000], blob[:90_000]); share > 0.001 || !known {
		t.Errorf("a blob disagrees with itself by %v", share)
	}
	if share, known := Disagreement(blob[:50_000], other[:90_000]); share < 1 || !known {
		t.Errorf("a guide without matches disagrees by %v", share)
	}
	if SplitGuided(t.Context(), bytes.NewReader(blob), bytes.NewReader(compress(text[:9000], 2)), io.Discard, io.Discard, 1) == nil {
		t.Error("a guide of a shorter text is accepted")
	}
}
