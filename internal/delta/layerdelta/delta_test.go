package layerdelta

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	kgzip "github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"

	"github.com/fanout-io/fanout/internal/delta/recompress"
	"github.com/fanout-io/fanout/internal/names/digests"
)

// memory is a File.
type memory struct{ content []byte }

func (m *memory) Size() int64  { return int64(len(m.content)) }
func (m *memory) Close() error { return nil }

func (m *memory) Write(p []byte) (int, error) {
	m.content = append(m.content, p...)
	return len(p), nil
}

func (m *memory) ReadAt(p []byte, off int64) (int, error) {
	return bytes.NewReader(m.content).ReadAt(p, off)
}

// text returns n bytes that compress to about a third. The golden files depend on it.
func text(seed uint64, n int) (b []byte) {
	r := rand.NewPCG(seed, 0)
	for len(b) < n {
		b = fmt.Appendf(b, "%x ", (r.Uint64()%2000+1)*0x9e3779b9)
	}
	return b[:n]
}

// edited replaces 50 bytes with 100 new ones in every step bytes.
func edited(old []byte, step int) (b []byte) {
	for part := range slices.Chunk(old, step) {
		b = append(append(b, text(uint64(len(b))+100, 100)...), part[min(50, len(part)):]...)
	}
	return b
}

// gzipped compresses each part as a member. The levels of the members alternate.
func gzipped(levels []int, parts ...[]byte) []byte {
	var b bytes.Buffer
	for i, part := range parts {
		w, _ := gzip.NewWriterLevel(&b, levels[i%len(levels)])
		w.Write(part)
		w.Close()
	}
	return b.Bytes()
}

// gzippedByLibrary compresses with an encoder that the package recompress has.
func gzippedByLibrary(tar []byte) []byte {
	var b bytes.Buffer
	w, _ := kgzip.NewWriterLevel(&b, 1)
	w.ModTime = time.Unix(0, 0)
	w.Write(tar)
	w.Close()
	return b.Bytes()
}

func zstded(tar []byte) []byte {
	var b bytes.Buffer
	w, _ := zstd.NewWriter(&b, zstd.WithEncoderConcurrency(1))
	w.Write(tar)
	w.Close()
	return b.Bytes()
}

var builders = []struct {
	name   string
	method byte
	pack   func(tar []byte) []byte
}{
	{"plain", methodPlain, func(tar []byte) []byte { return tar }},
	{"gzip", methodGuided, func(tar []byte) []byte { return gzipped([]int{gzip.DefaultCompression}, tar) }},
	{"gzip of a library", methodLibrary, gzippedByLibrary},
	{"gzip-9", methodPredicted, func(tar []byte) []byte { return gzipped([]int{gzip.BestCompression}, tar) }},
	{"zstd", methodLibrary, zstded},
}

func opener(blob []byte) func() (io.ReadCloser, error) {
	return func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(blob)), nil }
}

// lend returns an Unpacker for a tar that stays open.
func lend(tar File) Unpacker {
	return func(context.Context, bool) (File, error) { return lentFile{tar}, nil }
}

type lentFile struct{ File }

func (lentFile) Close() error { return nil }

func options() Options {
	return Options{Libraries: Libraries(), Workers: 2, Memory: 128 << 20,
		Scratch: func() (File, error) { return new(memory), nil }}
}

func mustMake(t testing.TB, base, blob []byte, o Options) ([]byte, Estimate) {
	t.Helper()
	d, err := Make(t.Context(), lend(&memory{base}), opener(blob), o)
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	delta, err := io.ReadAll(d.Reader())
	if err != nil || int64(len(delta)) != d.Size {
		t.Fatalf("the delta has %d bytes, and says %d: %v", len(delta), d.Size, err)
	}
	return delta, d.Estimate
}

// apply checks what holds for every delta: it writes at most size bytes, and fewer only with an error.
func apply(t testing.TB, base, delta []byte, size int) ([]byte, error) {
	t.Helper()
	var out bytes.Buffer
	err := Apply(t.Context(), &memory{base}, newFileReader(&memory{delta}), int64(size), &out, options())
	if out.Len() > size || err == nil && out.Len() < size {
		t.Fatalf("wrote %d of %d bytes: %v", out.Len(), size, err)
	}
	return out.Bytes(), err
}

func TestMake_RoundTrip(t *testing.T) {
	old := text(1, 300_000)
	for _, b := range builders {
		for name, tar := range map[string][]byte{"edited": edited(old, 20_000), "unrelated": text(2, 5000), "empty": nil} {
			t.Run(b.name+"/"+name, func(t *testing.T) {
				blob := b.pack(tar)
				delta, e := mustMake(t, old, blob, options())
				if got, err := apply(t, old, delta, len(blob)); err != nil || !bytes.Equal(got, blob) {
					t.Fatalf("the blob differs: %v", err)
				}
				if e.Tar != int64(len(tar)) || e.Builder == "" {
					t.Errorf("%+v for a tar of %d bytes", e, len(tar))
				}
				if method := delta[len(magic)]; name == "edited" && (method != b.method || len(delta) > len(blob)/20) {
					t.Errorf("method %d takes %d bytes for %d", method, len(delta), len(blob))
				}
			})
		}
	}
}

func TestMake_LibraryFitsOnlyTheStart(t *testing.T) {
	old := text(1, 4<<20)
	blob := append(gzippedByLibrary(old[:3<<20]), gzipped([]int{gzip.NoCompression}, old[3<<20:])...)
	if _, ok := recompress.Identify(blob[:TargetHeadSize], recompress.Available()); !ok {
		t.Fatal("no library fits the start")
	}
	delta, _ := mustMake(t, old, blob, options())
	if got, err := apply(t, old, delta, len(blob)); err != nil || !bytes.Equal(got, blob) || delta[len(magic)] == methodLibrary {
		t.Fatalf("method %d: %v", delta[len(magic)], err)
	}
}

// guidedBase is the text of guided.blob, which pgzip wrote with klauspost/compress 1.20.3.
var guidedBase = text(1, 200_000)

func TestMake_OtherReleaseOfLibrary(t *testing.T) {
	blob := readFile(t, "guided.blob")
	delta, e := mustMake(t, guidedBase, blob, options())
	if got, err := apply(t, guidedBase, delta, len(blob)); err != nil || !bytes.Equal(got, blob) || e.Recipe > int64(len(blob))/100 {
		t.Errorf("%+v: %v", e, err)
	}
	o := options()
	o.Libraries = 0b111 // as older agents announce
	if delta, _ := mustMake(t, guidedBase, blob, o); delta[len(magic)] != methodPredicted {
		t.Errorf("an older agent gets method %d", delta[len(magic)])
	}
}

func TestMake_Errors(t *testing.T) {
	tar := text(1, 300_000)
	blob, broken := builders[1].pack(tar), errors.New("broken")
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	for name, tt := range map[string]struct {
		ctx   context.Context
		open  func() (io.ReadCloser, error)
		limit int64
		want  error
	}{
		"zstd without its library": {t.Context(), opener(zstded(tar)), 1 << 20, ErrNoRecipe},
		"truncated gzip":           {t.Context(), opener(blob[:len(blob)-9]), 1 << 20, ErrNoRecipe},
		"no space":                 {t.Context(), opener(blob), 100, ErrNoScratch},
		"no blob":                  {t.Context(), func() (io.ReadCloser, error) { return nil, broken }, 1 << 20, broken},
		"canceled":                 {canceled, opener(blob), 1 << 20, context.Canceled},
	} {
		s := &Scratch{Dir: t.TempDir(), Limit: tt.limit}
		_, err := Make(tt.ctx, lend(new(memory)), tt.open, Options{Workers: 2, Memory: 128 << 20, Scratch: s.File})
		if !errors.Is(err, tt.want) || s.used.Load() != 0 {
			t.Errorf("%s: %v, and %d bytes of files are left", name, err, s.used.Load())
		}
	}
}

func TestReadBase(t *testing.T) {
	tar := text(1, 5000)
	scratch := options().Scratch
	for _, b := range builders {
		blob := b.pack(tar)
		for packed, want := range map[bool][]byte{false: tar, true: blob} {
			file, err := ReadBase(t.Context(), bytes.NewReader(blob), digests.Of(blob, ""), packed, scratch)
			if err != nil || !bytes.Equal(file.(*memory).content, want) {
				t.Errorf("%s, packed is %v: the content differs: %v", b.name, packed, err)
			}

			_, err = ReadBase(t.Context(), bytes.NewReader(blob), digests.Of(nil, ""), packed, scratch)
			if err == nil {
				t.Errorf("%s, packed is %v: a wrong digest is accepted", b.name, packed)
			}
		}
	}
}

// small is the base of the golden deltas.
var small = text(1, 3000)

func TestApply_Damage(t *testing.T) {
	for _, b := range builders {
		t.Run(b.name, func(t *testing.T) {
			blob := b.pack(edited(small, 2000))
			delta, e := mustMake(t, small, blob, options())
			for _, base := range [][]byte{nil, small[:1000], text(2, len(small))} {
				if got, err := apply(t, base, delta, len(blob)); err == nil && bytes.Equal(got, blob) {
					t.Errorf("a wrong base of %d bytes gives the blob", len(base))
				}
			}
			for _, size := range []int{0, len(blob) - 1, len(blob) + 1} {
				if _, err := apply(t, small, delta, size); !errors.Is(err, ErrDamaged) {
					t.Errorf("size %d instead of %d: %v", size, len(blob), err)
				}
			}
			for n := range delta {
				if _, err := apply(t, small, delta[:n], len(blob)); err == nil {
					t.Errorf("%d of %d bytes are accepted", n, len(delta))
				}
			}
			// Some bits of a recipe mean nothing, so only the bounds of apply are certain.
			for i := range headerSize + int(e.Recipe) {
				changed := bytes.Clone(delta)
				changed[i] ^= 1 << (i % 8)
				_, _ = apply(t, small, changed, len(blob))
			}
			if e.Recipe > 0 {
				other, o := mustMake(t, small, b.pack(edited(small, 1000)), options())
				mixed := slices.Concat(other[:headerSize+int(o.Recipe)], delta[headerSize+int(e.Recipe):])
				if got, err := apply(t, small, mixed, len(blob)); err == nil && bytes.Equal(got, blob) {
					t.Error("a false recipe gives the blob")
				}
			}
		})
	}
}

// Stored blocks at the start fit a library that did not write the rest.
func TestMake_StoredStart(t *testing.T) {
	noise := make([]byte, 2<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise)
	blob := append(gzipped([]int{gzip.NoCompression}, noise), bytes.Repeat(readFile(t, "gzip.blob"), 50)...)
	if _, e := mustMake(t, nil, blob, options()); e.Recipe > 2000 {
		t.Errorf("%+v", e)
	}
}

func TestApply_Expansion(t *testing.T) {
	const size = 100
	if _, err := Make(t.Context(), lend(&memory{}), opener(zstded(make([]byte, 4<<20))), options()); !errors.Is(err, ErrNoRecipe) {
		t.Errorf("a delta is made that Apply would refuse: %v", err)
	}
	for _, b := range builders {
		delta, _ := mustMake(t, nil, b.pack(append(make([]byte, 4<<20-20_000), text(1, 20_000)...)), options())
		for _, tarSize := range []uint64{size, size * maxGrowth, 4 << 20, 1 << 63, 1<<64 - 1} {
			binary.BigEndian.PutUint64(delta[len(magic)+1:], tarSize)
			if _, err := apply(t, nil, delta, size); err == nil {
				t.Errorf("%s: a tar of 4 MiB is accepted as one of %d bytes", b.name, tarSize)
			}
		}
	}
}

// golden returns a delta from small and its blob. These files must never change.
func golden(t testing.TB, name string) (delta, blob []byte) {
	return readFile(t, name+".delta"), readFile(t, name+".blob")
}

func readFile(t testing.TB, name string) []byte {
	content, err := os.ReadFile(filepath.Join("testdata", name))
	if err != nil {
		t.Fatal(err)
	}
	return content
}

func TestApply_Golden(t *testing.T) {
	for name, base := range map[string][]byte{
		"plain": small, "gzip": small, "zstd": small,
		"war": readFile(t, "war.base"), "program": readFile(t, "program.base"), "guided": guidedBase,
	} {
		delta, blob := golden(t, name)
		if got, err := apply(t, base, delta, len(blob)); err != nil || !bytes.Equal(got, blob) {
			t.Errorf("%s: the blob differs: %v", name, err)
		}
	}
}

func FuzzApply(f *testing.F) {
	packed := readFile(f, "war.base")
	for _, name := range []string{"plain", "gzip", "zstd", "war", "guided"} {
		delta, blob := golden(f, name)
		f.Add(delta, uint16(len(blob)))
	}
	f.Fuzz(func(t *testing.T, delta []byte, size uint16) {
		_, _ = apply(t, small, delta, int(size))
		_, _ = apply(t, packed, delta, int(size))
	})
}

func TestGuess(t *testing.T) {
	old := text(1, 4<<20)
	for _, b := range builders[:4] {
		base, blob := b.pack(old), b.pack(edited(old, 10_000))
		_, made := mustMake(t, old, blob, options())
		guess, err := EstimateFromHeads(t.Context(), base[:min(len(base), BaseHeadSize)], blob[:TargetHeadSize], int64(len(blob)), recompress.Available())
		near := func(a, b int64) bool { return a < 3*b && b < 3*a }
		if err != nil || guess.Builder != made.Builder || !near(guess.Size, made.Size) || !near(int64(guess.Rebuild), int64(made.Rebuild)) {
			t.Errorf("%s: guessed %+v, made %+v: %v", b.name, guess, made, err)
		}
	}
}
