package reflate

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	kgzip "github.com/klauspost/compress/gzip"
)

var smallSize = segmentLimits{3000, 600, 4000, 800}

// sampleText returns words, runs and noise, so that there are long chains and matches of all lengths.
func sampleText(n int) []byte {
	r := rand.New(rand.NewPCG(1, 2))
	words := make([][]byte, 3000)
	for i := range words {
		for range 1 + r.IntN(9) {
			words[i] = append(words[i], byte('a'+r.IntN(1+r.IntN(26))))
		}
	}
	var b []byte
	for len(b) < n {
		switch k := r.IntN(300); {
		case k == 0:
			b = append(b, make([]byte, r.IntN(600))...)
		case k < 4 && len(b) > 40000:
			b = append(b, b[len(b)-400-r.IntN(39000):][:r.IntN(400)]...)
		case k < 12:
			b = append(b, byte(r.IntN(256)))
		default:
			b = append(append(b, words[r.IntN(1+r.IntN(1<<r.IntN(12)))]...), ' ')
		}
	}
	return b[:n]
}

func noise(n int) []byte {
	b := make([]byte, n)
	rand.NewChaCha8([32]byte{}).Read(b)
	return b
}

func compress(plain []byte, level int) []byte {
	var b bytes.Buffer
	w, _ := gzip.NewWriterLevel(&b, level)
	w.Write(plain)
	w.Close()
	return b.Bytes()
}

func splitBytes(blob io.Reader, size segmentLimits, workers int) (plain, recipe []byte, err error) {
	var p, r bytes.Buffer
	err = split(context.Background(), newInflater(blob, size), &p, &r, workers)
	return p.Bytes(), r.Bytes(), err
}

func joinBytes(plain, recipe []byte) ([]byte, error) {
	var b bytes.Buffer
	err := Join(context.Background(), bytes.NewReader(plain), bytes.NewReader(recipe), &b, 2)
	return b.Bytes(), err
}

func roundTrip(t testing.TB, blob, want []byte, size segmentLimits) (recipe []byte) {
	t.Helper()
	plain, recipe, err := splitBytes(bytes.NewReader(blob), size, 2)
	if err != nil || !bytes.Equal(plain, want) {
		t.Fatalf("Split wrote %d bytes of %d: %v", len(plain), len(want), err)
	}
	if again, err := joinBytes(plain, recipe); err != nil || !bytes.Equal(again, blob) {
		t.Fatalf("Join wrote another blob: %v", err)
	}
	return recipe
}

func TestOddStreams(t *testing.T) {
	for seed := range uint64(33) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			blob, plain := oddStream(seed)
			roundTrip(t, blob, plain, []segmentLimits{fullLimits, fullLimits, smallSize}[seed%3])
		})
	}
}

func TestEncoders(t *testing.T) {
	plain := slices.Concat(sampleText(120_000), noise(70_000), make([]byte, 20_000))
	for level := gzip.HuffmanOnly; level <= gzip.BestCompression; level++ {
		t.Run(fmt.Sprint(level), func(t *testing.T) {
			roundTrip(t, compress(plain, level), plain, fullLimits)
			roundTrip(t, compress(nil, level), nil, fullLimits)
			var b bytes.Buffer
			w, _ := kgzip.NewWriterLevel(&b, level)
			for part := range slices.Chunk(plain, 77_777) {
				w.Write(part)
				w.Flush()
			}
			w.Close()
			roundTrip(t, b.Bytes(), plain, fullLimits)
		})
	}
}

// hugeBlock returns a blob with one block of many segments. Its tokens are random, which is the worst case for sizes.
func hugeBlock(tokens int) (blob, plain []byte) {
	w := &oddWriter{Rand: rand.New(rand.NewPCG(5, 5))}
	w.header()
	w.bits(1|2<<1, 3)
	lit, dist := w.dynamicHeader()
	for i := range 10 {
		put := w.code(lit)
		w.tokens(tokens/10, func(s int) {
			if s != 256 || i == 9 {
				put(s)
			}
		}, w.code(dist))
	}
	w.trailer()
	return w.blob, w.plain
}

func TestWorkersAndReadsDoNotMatter(t *testing.T) {
	huge, hugePlain := hugeBlock(150_000)
	text := slices.Concat(sampleText(1<<20), make([]byte, 3<<20))
	for _, c := range [][2][]byte{{huge, hugePlain}, {compress(text, 6), text}} {
		want := roundTrip(t, c[0], c[1], fullLimits)
		_, got, err := splitBytes(iotest.DataErrReader(iotest.OneByteReader(bytes.NewReader(c[0]))), fullLimits, 9)
		if err != nil || !bytes.Equal(got, want) {
			t.Errorf("the recipe differs: %v", err)
		}
	}
}

func TestBadBlobs(t *testing.T) {
	blob := compress(sampleText(400), 6)
	flipped := slices.Clone(blob)
	flipped[len(blob)-6] ^= 1
	longName := append([]byte{0x1f, 0x8b, 8, 8, 0, 0, 0, 0, 0, 0}, bytes.Repeat([]byte("a"), 2*maxGzipHeader)...)
	bad := [][]byte{flipped, longName, slices.Concat(blob, []byte{0}), []byte("this is not a gzip stream")}
	for n := range blob {
		bad = append(bad, blob[:n])
	}
	for i, b := range bad {
		if _, _, err := splitBytes(bytes.NewReader(b), fullLimits, 1); !errors.Is(err, ErrDeclined) {
			t.Errorf("blob %d: %v", i, err)
		}
	}
	broken := errors.New("broken")
	for n := range len(blob) + 1 {
		_, _, err := splitBytes(io.MultiReader(bytes.NewReader(blob[:n]), iotest.ErrReader(broken)), fullLimits, 1)
		if !errors.Is(err, broken) || errors.Is(err, ErrDeclined) {
			t.Errorf("a read error after %d bytes: %v", n, err)
		}
	}
}

func TestBadInputOfJoin(t *testing.T) {
	plain := sampleText(9000)
	recipe := roundTrip(t, compress(plain, 6), plain, smallSize)
	bad := [][2][]byte{
		{plain[:len(plain)-1], recipe},
		{slices.Concat(plain, []byte{0}), recipe},
		{slices.Concat([]byte{^plain[0]}, plain[1:]), recipe},
		{plain, slices.Concat(recipe, []byte{0})},
		{plain, slices.Concat([]byte{guidedRecipe}, recipe[1:])},
		{plain, slices.Concat([]byte{guidedRecipe + 1}, recipe[1:])},
		{nil, {gzipRecipe, 0}},
	}
	for n := range recipe {
		bad = append(bad, [2][]byte{plain, recipe[:n]})
	}
	for i, b := range bad {
		if _, err := joinBytes(b[0], b[1]); err == nil {
			t.Errorf("input %d is accepted", i)
		}
	}
	for i := range recipe { // these may yield another blob, but must not panic
		damaged := slices.Clone(recipe)
		damaged[i] ^= 1 << (i % 8)
		joinBytes(plain, damaged)
	}
}

func TestCancel(t *testing.T) {
	plain := sampleText(9000)
	blob := compress(plain, 6)
	recipe := roundTrip(t, blob, plain, fullLimits)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	for _, err := range []error{
		Split(ctx, bytes.NewReader(blob), io.Discard, io.Discard, 2),
		Join(ctx, bytes.NewReader(plain), bytes.NewReader(recipe), io.Discard, 2),
	} {
		if !errors.Is(err, context.Canceled) {
			t.Errorf("got %v", err)
		}
	}
}

func TestMemory(t *testing.T) {
	blob, plain := hugeBlock(400_000)
	recipe := roundTrip(t, blob, plain, fullLimits)
	for name, run := range map[string]func() error{
		"Split": func() error { return Split(t.Context(), bytes.NewReader(blob), io.Discard, io.Discard, 64) },
		"Join": func() error {
			return Join(t.Context(), bytes.NewReader(plain), bytes.NewReader(recipe), io.Discard, 64)
		},
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		err := run()
		runtime.ReadMemStats(&after)
		n := after.TotalAlloc - before.TotalAlloc
		if t.Logf("%s allocated %d MiB for %d MiB", name, n>>20, len(plain)>>20); err != nil || n > 48<<20 {
			t.Errorf("%s allocated %d MiB: %v", name, n>>20, err)
		}
	}
}

// The search takes shortcuts, but the format defines it as a plain walk along one chain.
func TestFindEqualsPlainWalk(t *testing.T) {
	s, m := new(segment), new(matcher)
	s.begin(gzipRecipe, nil, 100_000)
	s.text = append(s.text, sampleText(100_000)...)
	for id := genericModel + 1; id < goFastModel; id++ {
		m.reset(id, s)
		for at := 0; at < len(s.text)-maxMatch; at += 17 {
			m.extendChains(at)
			beat := m.minLength - 1 + at%3*(at%5)
			want, best := token(0), beat
			for a, left := at, m.maxTries; left > 0; left-- {
				if a -= int(m.link[uint16(a)]); a < max(at-m.maxDistance, 0) {
					break
				}
				if n := matchLength(m.text, a, at, maxMatch); n > best && (n > m.minLength || at-a <= 4096) {
					if want, best = matchToken(n, at-a), n; n >= m.niceLength {
						break
					}
				}
			}
			if got := m.find(at, beat, maxMatch, m.maxTries); got != want {
				t.Fatalf("%s at %d: got %x, want %x", m.name, at, got, want)
			}
		}
	}
}

func readFile(t testing.TB, name string) []byte {
	b, err := os.ReadFile(filepath.Join("testdata", name))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func goldenPlain(t testing.TB, name string) []byte {
	r, err := gzip.NewReader(bytes.NewReader(readFile(t, name)))
	if err != nil {
		t.Fatal(err)
	}
	b, err := io.ReadAll(r)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// The files in testdata must decode for ever. Never change them.
func TestGolden(t *testing.T) {
	for line := range strings.Lines(string(readFile(t, "v1/index.txt"))) {
		f := strings.SplitN(strings.TrimSpace(line), " ", 4) // recipe, plain text, digest of the blob, model
		t.Run(f[0], func(t *testing.T) {
			plain, recipe := goldenPlain(t, "v1/"+f[1]), readFile(t, "v1/"+f[0])
			blob, err := joinBytes(plain, recipe)
			if sum := fmt.Sprintf("%x", sha256.Sum256(blob)); err != nil || sum != f[2] {
				t.Fatalf("the blob has the digest %s: %v", sum, err)
			}
			if again := roundTrip(t, blob, plain, fullLimits); len(again) > len(recipe) {
				t.Errorf("the recipe has grown from %d to %d bytes", len(recipe), len(again))
			}
			if model, _, _, err := Probe(blob); len(f) == 4 && (err != nil || model != f[3]) {
				t.Errorf("Probe says %q: %v", model, err)
			}
		})
	}
}

func TestProbe(t *testing.T) {
	blob, _ := joinBytes(goldenPlain(t, "v1/text.gz"), readFile(t, "v1/go6.recipe"))
	for n := 1; n < len(blob); n += 1 + n/3 {
		_, share, speed, err := Probe(blob[:n])
		if err != nil || !(share > 0 && speed > 1e6) || n > 20_000 && share > 0.01 {
			t.Errorf("%d bytes: share %g, speed %g: %v", n, share, speed, err)
		}
	}
	model, share, speed, _ := Probe(compress(noise(2<<20), 0))
	if model != "no compression" || share > 0.001 || speed < 2e8 {
		t.Errorf("stored blocks: %s, share %g, speed %g", model, share, speed)
	}
	for _, head := range []string{"", "\x28\xb5\x2f\xfd"} {
		if _, _, _, err := Probe([]byte(head)); !errors.Is(err, ErrDeclined) {
			t.Errorf("%q: %v", head, err)
		}
	}
}

func FuzzSplit(f *testing.F) {
	f.Add(compress(sampleText(2000), 6))
	for seed := range uint64(4) {
		blob, _ := oddStream(seed + 3)
		f.Add(blob)
	}
	f.Fuzz(func(t *testing.T, blob []byte) {
		if _, _, _, err := Probe(blob); err != nil && !errors.Is(err, ErrDeclined) {
			t.Fatal(err)
		}
		if plain, _, err := splitBytes(bytes.NewReader(blob), fullLimits, 1); err == nil {
			roundTrip(t, blob, plain, fullLimits)
		} else if !errors.Is(err, ErrDeclined) {
			t.Fatal(err)
		}
	})
}

func FuzzJoin(f *testing.F) {
	plain := sampleText(5000)
	for _, level := range []int{gzip.HuffmanOnly, 0, 1, 6} {
		f.Add(roundTrip(f, compress(plain, level), plain, smallSize))
		f.Add(roundTrip(f, compress(plain, level), plain, fullLimits))
		file, offsets := withStreams(level, plain[:1000], plain[1000:3000], plain[3000:4000], plain[4000:])
		f.Add(streamsRoundTrip(f, file, offsets, plain))
		f.Add(guidedRoundTrip(f, compress(plain, level), compress(plain, 5)))
	}
	guide := compress(plain, 5)
	f.Fuzz(func(t *testing.T, recipe []byte) {
		joinBytes(plain, recipe)
		JoinGuided(t.Context(), bytes.NewReader(guide), bytes.NewReader(recipe), io.Discard, 1)
	})
}

func BenchmarkLayer(b *testing.B) {
	name, _ := os.Executable()
	plain, err := os.ReadFile(name)
	if err != nil {
		b.Fatal(err)
	}
	plain = append(plain, sampleText(8<<20)...)
	blob := compress(plain, gzip.DefaultCompression)
	recipe := roundTrip(b, blob, plain, fullLimits)
	run := func(name string, fn func() error) {
		b.Run(name, func(b *testing.B) {
			b.SetBytes(int64(len(plain)))
			for b.Loop() {
				if err := fn(); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
	run("gzip", func() error { compress(plain, gzip.DefaultCompression); return nil })
	for n := 1; n <= 2; n++ {
		run(fmt.Sprint("Split/workers=", n), func() error {
			return Split(b.Context(), bytes.NewReader(blob), io.Discard, io.Discard, n)
		})
		run(fmt.Sprint("Join/workers=", n), func() error {
			return Join(b.Context(), bytes.NewReader(plain), bytes.NewReader(recipe), io.Discard, n)
		})
	}
}
