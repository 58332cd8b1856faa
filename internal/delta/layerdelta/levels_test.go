package layerdelta

import (
	"archive/zip"
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"testing"

	"github.com/fanout-io/fanout/internal/delta/recompress"
	"github.com/fanout-io/fanout/internal/delta/reflate"
)

func zipped(files ...[]byte) []byte {
	var b bytes.Buffer
	w := zip.NewWriter(&b)
	for i, content := range files {
		f, _ := w.Create(fmt.Sprint("file", i))
		f.Write(content)
	}
	w.Close()
	return b.Bytes()
}

// archives returns a file of each kind. In each version, the start of its text is another one.
func archives(version int) map[string][]byte {
	changed, kept := slices.Concat(text(uint64(10+version), 20+version), text(1, 40_000)), text(2, 9000)
	var section bytes.Buffer
	w, _ := zlib.NewWriterLevel(&section, zlib.BestSpeed)
	w.Write(slices.Concat(changed, bytes.Repeat(changed[:9000], 5)))
	w.Close()
	return map[string][]byte{
		"jar":     zipped(kept, changed, nil),
		"war":     zipped(zipped(kept), zipped(changed, kept)),
		"gz":      slices.Concat(kept, gzipped([]int{9}, changed), kept),
		"program": slices.Concat(small, section.Bytes(), small),
	}
}

func levelsOf(delta []byte) int { return int(delta[len(magic)] >> 4) }

func TestMake_OpensStreams(t *testing.T) {
	bases, older := archives(1), options()
	older.Libraries = recompress.Available()
	for name, tar := range archives(2) {
		t.Run(name, func(t *testing.T) {
			blob, want := builders[1].pack(tar), 1
			if name == "war" {
				want = 2
			}
			first, _ := mustMake(t, bases[name], blob, older)
			second, _ := mustMake(t, bases[name], blob, options())
			if levelsOf(first) != 0 || levelsOf(second) != want || len(second) > len(first)/5 {
				t.Errorf("%d levels take %d bytes, and %d take %d", levelsOf(first), len(first), levelsOf(second), len(second))
			}
			if got, err := apply(t, bases[name], second, len(blob)); err != nil || !bytes.Equal(got, blob) {
				t.Fatal("the blob differs:", err)
			}
			for n := 0; n < len(second); n += 7 {
				if _, err := apply(t, bases[name], second[:n], len(blob)); err == nil {
					t.Errorf("%d of %d bytes are accepted", n, len(second))
				}
			}
		})
	}
}

// What can't be opened with a gain stays as it is, and the layer still has a delta.
func TestMake_LeavesStreams(t *testing.T) {
	old, next := archives(1)["gz"], archives(2)["gz"]
	bomb := func(n int) []byte { return gzipped([]int{6}, append(text(uint64(n), 30_000), make([]byte, 20<<20)...)) }
	for name, c := range map[string]struct {
		base, tar []byte
		scratch   int64
	}{
		"equal streams":   {old, slices.Concat(old, text(7, 50_000)), 1 << 30},
		"a cut stream":    {old, next[:len(next)-9100], 1 << 30},
		"too much text":   {bomb(1), append([]byte("tar"), bomb(2)...), 1 << 30},
		"no space":        {old, next, 50_000},
		"only false ones": {old, slices.Concat(bytes.Repeat([]byte("\x78\x01\x00\xff\xff\x00\x00"), 100_000), text(7, 50_000)), 1 << 30},
	} {
		o, s := options(), &Scratch{Dir: t.TempDir(), Limit: c.scratch}
		o.Scratch = s.File
		delta, _ := mustMake(t, c.base, c.tar, o)
		if got, err := apply(t, c.base, delta, len(c.tar)); err != nil || !bytes.Equal(got, c.tar) {
			t.Errorf("%s: the blob differs: %v", name, err)
		}
		if levelsOf(delta) != 0 || s.used.Load() != 0 {
			t.Errorf("%s: %d levels, and %d bytes of files are left", name, levelsOf(delta), s.used.Load())
		}
	}
}

// Streams that differ only at their ends have a smaller difference while they are packed.
func TestMake_KeepsTheSmallerVersion(t *testing.T) {
	file := func(end string) []byte {
		b := bytes.NewBufferString("tar")
		w, _ := gzip.NewWriterLevel(b, 2)
		w.Write(text(1, 900_000))
		w.Flush()
		w.Write([]byte(end))
		w.Close()
		return b.Bytes()
	}
	older := options()
	older.Libraries = recompress.Available()
	want, _ := mustMake(t, file("old"), file("new"), older)
	if got, _ := mustMake(t, file("old"), file("new"), options()); !bytes.Equal(got, want) {
		t.Errorf("%d levels take %d bytes, and version 1 takes %d", levelsOf(got), len(got), len(want))
	}
}

func TestMake_OpensFewStreamsOfALargeTar(t *testing.T) {
	rest := make([]byte, 12<<20)
	base, tar := slices.Concat(archives(1)["jar"], rest), slices.Concat(archives(2)["jar"], rest)
	delta, _ := mustMake(t, base, tar, options())
	if got, err := apply(t, base, delta, len(tar)); err != nil || !bytes.Equal(got, tar) || levelsOf(delta) != 1 {
		t.Errorf("%d levels: %v", levelsOf(delta), err)
	}
}

// Space for the base and a delta of version 1 is enough. Wherever the space ends, no file is left.
func TestMake_LittleSpace(t *testing.T) {
	base, tar := slices.Concat(archives(1)["war"], text(5, 50_000)), slices.Concat(archives(2)["war"], text(5, 50_000))
	for limit := 0; limit < 9*len(base); limit += len(base) / 4 {
		o, s := options(), &Scratch{Dir: t.TempDir(), Limit: int64(limit)}
		o.Scratch = s.File
		d, err := Make(t.Context(), func(context.Context, bool) (File, error) {
			f, _ := s.File()
			if _, err := f.Write(base); err != nil {
				return nil, errors.Join(err, f.Close())
			}
			return f, nil
		}, opener(tar), o)
		if err == nil {
			delta, _ := io.ReadAll(d.Reader())
			d.Close()
			if got, err := apply(t, base, delta, len(tar)); err != nil || !bytes.Equal(got, tar) {
				t.Errorf("limit %d: the blob differs: %v", limit, err)
			}
		} else if !errors.Is(err, ErrNoScratch) || limit > len(base)*4/3 {
			t.Errorf("limit %d: %v", limit, err)
		}
		if s.used.Load() != 0 {
			t.Errorf("limit %d: %d bytes of files are left", limit, s.used.Load())
		}
	}
}

// A false list can't make a receiver unpack more than the bound.
func TestApply_BoundsTheBase(t *testing.T) {
	base := gzipped([]int{6}, make([]byte, 40<<20))
	delta, blob := golden(t, "program")
	list := headerSize + 16 + int(binary.BigEndian.Uint64(delta[len(magic)+9:]))
	delta[list], delta[list+1] = 10|0x80, 0 // the stream after the gzip header
	if _, err := apply(t, base, delta, len(blob)); !errors.Is(err, ErrDamaged) {
		t.Error(err)
	}
}

// FuzzStreams checks that what the search finds can be unpacked, and packed again.
func FuzzStreams(f *testing.F) {
	for _, file := range [][]byte{zipped(small[:300], small[:900]), gzipped([]int{1, 9}, small[:500], small[:700]), readFile(f, "war.base")} {
		f.Add(file)
	}
	f.Fuzz(func(t *testing.T, file []byte) {
		_, _ = SketchOf(t.Context(), opener(file))
		old, next := newSide(&memory{file}), newSide(&memory{file})
		old.findStreams(t.Context())
		next.findStreams(t.Context())
		old.verifyAndSketchStreams(t.Context())
		next.verifyAndSketchStreams(t.Context())
		var parts files
		if err := unpackLevel(t.Context(), old, next, &parts, options()); errors.Is(err, reflate.ErrDeclined) {
			return
		} else if err != nil {
			t.Fatal(err)
		}
		var got bytes.Buffer
		err := reflate.Join(t.Context(), newFileReader(old.File), newFileReader(parts[1]), &got, 1)
		if err != nil || !bytes.Equal(got.Bytes(), file) {
			t.Fatal("the file differs:", err)
		}
	})
}
