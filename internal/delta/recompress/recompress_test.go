package recompress

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
)

const all = ^Set(0)

// firstEncoder is the lowest ID that is not reserved.
const firstEncoder = 2

var pgzip = Encoder{4}

func TestAvailable(t *testing.T) {
	lost := (klauspostFlate | klauspostZstd) &^ Available()
	if lost != 0 {
		t.Fatalf("This build has lost %v. Give the new release of that library a new bit and sum, write the golden files "+
			"again, and update docs/operate/deltas.md. Never change a sum: other sites rely on it.",
			lost)
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func split(e Encoder, blob []byte) (plain, recipe []byte, err error) {
	var p, r bytes.Buffer
	err = Split(context.Background(), e, bytes.NewReader(blob), &p, &r, 3)
	return p.Bytes(), r.Bytes(), err
}

func join(plain, recipe []byte) ([]byte, error) {
	var b bytes.Buffer
	err := Join(context.Background(), bytes.NewReader(plain), bytes.NewReader(recipe), &b, 2)
	return b.Bytes(), err
}

func unpackAll(blob []byte) ([]byte, error) {
	r, _, err := Unpack(bytes.NewReader(blob))
	if err != nil {
		return nil, err
	}
	defer r.Close()
	return io.ReadAll(io.LimitReader(r, 4<<20))
}

func gzipped(text []byte, level int, name string) []byte {
	var b bytes.Buffer
	w := must(gzip.NewWriterLevel(&b, level))
	w.Name = name
	must(w.Write(text))
	must(0, w.Close())
	return b.Bytes()
}

// The blobs in testdata were written by the releases that their names give. Those of other releases need edits.
func TestGolden(t *testing.T) {
	names := must(filepath.Glob("testdata/*.recipe"))
	if len(names) < len(specs)-firstEncoder {
		t.Fatal("too few golden files:", names)
	}
	for _, name := range names {
		t.Run(filepath.Base(name), func(t *testing.T) {
			recipe, blob := must(os.ReadFile(name)), must(os.ReadFile(strings.TrimSuffix(name, ".recipe")))
			want, text := Encoder{recipe[1]}, must(unpackAll(blob))
			if got, err := join(text, recipe); err != nil || !bytes.Equal(got, blob) {
				t.Fatal("Join wrote another blob:", err)
			}
			if got, ok := Identify(blob, all); !ok || got != want {
				t.Errorf("Identify = %v, want %v", got, want)
			}
			if got, _ := Identify(blob, ^want.Needs()); got.Needs() == want.Needs() {
				t.Error("Identify chose a library that is not allowed")
			}
			var plain, again bytes.Buffer
			must(0, Split(t.Context(), want, iotest.OneByteReader(bytes.NewReader(blob)), &plain, &again, 1))
			if _, other, _ := split(want, blob); !bytes.Equal(again.Bytes(), other) {
				t.Error("the recipe depends on the workers or on the sizes of reads")
			}
			if !bytes.Equal(plain.Bytes(), text) || !bytes.Equal(must(join(text, again.Bytes())), blob) {
				t.Error("Split and Join changed the blob")
			}
		})
	}
}

func TestSizes(t *testing.T) {
	text := bytes.Repeat(testVector(5000), 500)
	for id := firstEncoder; id < len(specs); id++ {
		e := Encoder{byte(id)}
		t.Run(e.String(), func(t *testing.T) {
			for _, n := range []int{0, 1, 1024, chunkSize, 2*chunkSize + 1} {
				blob := must(e.predict(text[:n], true))
				if _, ok := Identify(blob, all); !ok && n > 0 {
					t.Errorf("%d bytes: not identified", n)
				}
				plain, recipe, err := split(e, blob)
				if err != nil || !bytes.Equal(plain, text[:n]) || !bytes.Equal(must(join(plain, recipe)), blob) {
					t.Errorf("%d bytes: %v", n, err)
				}
			}
		})
	}
}

func TestOtherBlobs(t *testing.T) {
	text := must(os.ReadFile("recompress_test.go"))
	good := must(pgzip.predict(text, true))
	for name, blob := range map[string][]byte{
		"another encoder": gzipped(text, 8, ""), "plain": text, "empty": nil,
		"truncated": good[:len(good)-1], "garbage at the end": append(slices.Clone(good), text...),
		"endless empty blocks": append([]byte(goHeader), bytes.Repeat([]byte("\x00\x00\x00\xff\xff"), 1<<20)...),
	} {
		if _, _, err := split(pgzip, blob); !errors.Is(err, ErrDiffers) {
			t.Errorf("%s: got %v, want ErrDiffers", name, err)
		}
	}
	if e, ok := Identify(gzipped(text, 8, ""), all); ok {
		t.Error("identified as", e)
	}
	named := slices.Concat([]byte(gzipMagic+"\x08time\x00\xffname\x00"), good[10:])
	if plain, recipe, err := split(pgzip, named); err != nil || !bytes.Equal(must(join(plain, recipe)), named) {
		t.Error("a header with a name:", err)
	}
}

func TestCutHead(t *testing.T) {
	blob := must(pgzip.predict(testVector(500_000), true))
	if e, _ := Identify(blob[:len(blob)/2], all); e != pgzip {
		t.Error("identified as", e)
	}
	for n := range 40 {
		if e, ok := Identify(blob[:n], all); ok {
			t.Errorf("%d bytes identified as %v", n, e)
		}
	}
}

func TestFailedCalls(t *testing.T) {
	text := testVector(3000)
	blob := must(pgzip.predict(text, true))
	_, recipe, _ := split(pgzip, blob)
	broken := io.MultiReader(bytes.NewReader(blob[:100]), iotest.ErrReader(io.ErrClosedPipe))
	if err := Split(t.Context(), pgzip, broken, io.Discard, io.Discard, 1); err != io.ErrClosedPipe {
		t.Error("a failed read:", err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := Split(ctx, pgzip, bytes.NewReader(blob), io.Discard, io.Discard, 1); err != context.Canceled {
		t.Error("a canceled Split:", err)
	}
	if err := Join(ctx, bytes.NewReader(text), bytes.NewReader(recipe), io.Discard, 1); err != context.Canceled {
		t.Error("a canceled Join:", err)
	}
	if _, err := join(text[1:], recipe); err == nil {
		t.Error("Join accepted another text")
	}
	bad := [][]byte{
		append(slices.Clone(recipe), 0), {2, 4}, {1, 0}, {1, 200}, binary.AppendUvarint([]byte{1, 4, 0, 0}, 1<<63),
	}
	for n := range recipe {
		bad = append(bad, recipe[:n])
	}
	for _, r := range bad {
		if _, err := join(text, r); err == nil || errors.Is(err, io.EOF) {
			t.Errorf("recipe %x: %v", r, err)
		}
	}
}

// Any edits of any stream are undone, wherever the streams are cut.
func TestEdits(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	text := testVector(1 << 20)
	for round := range 20 {
		guess := text[:len(text)-random.IntN(1000)]
		var edited patcher
		for q := (bitQueue{buf: guess}); q.len() > 0; {
			edited.copyBits(&q, random.Uint64N(400_000))
			edited.copyBits(&bitQueue{buf: text, pos: random.IntN(1 << 22)}, random.Uint64N(2000))
			q.pos += min(q.len(), random.IntN(2000))
		}
		var d differ
		i, j := random.IntN(len(edited.out)), random.IntN(len(guess))
		err := errors.Join(d.add(edited.out[:i], guess[:j], false), d.add(edited.out[i:], guess[j:], true))
		if err != nil {
			t.Fatal(round, err)
		}
		var out bytes.Buffer
		p := patcher{ctx: t.Context(), recipe: bufio.NewReader(bytes.NewReader(d.recipe)), blob: &out}
		err = errors.Join(p.add(guess[:j/2], false), p.add(guess[j/2:], true))
		if err != nil || !bytes.Equal(out.Bytes(), edited.out) {
			t.Fatal(round, err)
		}
	}
}

func TestUnpack(t *testing.T) {
	text := testVector(3000)
	for _, blob := range [][]byte{gzipped(text, 6, "name"), must(Encoder{6}.predict(text, true))} {
		if got, err := unpackAll(slices.Concat(blob, blob)); err != nil || !bytes.Equal(got, slices.Concat(text, text)) {
			t.Errorf("two members of %x: %v", blob[:2], err)
		}
		for n := 4; n < len(blob); n += 1 + n/30 {
			if _, err := unpackAll(blob[:n]); err == nil || err == io.EOF {
				t.Errorf("%d bytes of %x: %v", n, blob[:2], err)
			}
		}
	}
	for _, blob := range []string{"", "\x1f", "plain text"} {
		r, packed, err := Unpack(strings.NewReader(blob))
		if err != nil || packed || string(must(io.ReadAll(r))) != blob {
			t.Errorf("%q: %v, %v", blob, packed, err)
		}
	}
	// Each frame has one empty block.
	for header, ok := range map[string]bool{"\x00\x80": true, "\x00\x81": false, "\xa0\x00\x00\x00\x08": false} {
		if _, err := unpackAll([]byte(zstdMagic + header + "\x01\x00\x00")); (err == nil) != ok {
			t.Errorf("zstd header %x: %v", header, err)
		}
	}
}

func FuzzSplit(f *testing.F) {
	for id := firstEncoder; id < len(specs); id++ {
		f.Add(must(Encoder{byte(id)}.predict(testVector(1000), true)))
	}
	f.Fuzz(func(t *testing.T, blob []byte) {
		if text, _ := unpackAll(blob); len(text) == 4<<20 {
			return
		}
		if e, ok := Identify(blob, all); ok {
			if plain, recipe, err := split(e, blob); err == nil && !bytes.Equal(must(join(plain, recipe)), blob) {
				t.Error("Split and Join changed the blob")
			}
		}
	})
}

func FuzzJoin(f *testing.F) {
	text := testVector(1000)
	blob := must(pgzip.predict(text, true))
	blob[4]++
	_, recipe, _ := split(pgzip, blob)
	f.Add(recipe)
	f.Fuzz(func(t *testing.T, recipe []byte) {
		if out, _ := join(text, recipe); len(out) > len(recipe)+2*len(text) {
			t.Error("the blob has", len(out), "bytes")
		}
	})
}
