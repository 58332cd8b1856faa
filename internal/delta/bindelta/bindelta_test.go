package bindelta

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"testing"
	"testing/iotest"

	"github.com/klauspost/compress/zstd"
)

var create = flag.Bool("create", false, "write the golden delta of a new version of the format")

func noise(seed uint64, n int) []byte {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8)}).Read(b)
	return b
}

// program imitates a linked program: functions that call each other, and a table of their addresses. Every function
// whose number is a multiple of grown is longer, which moves all that follow. The golden delta depends on this code.
func program(functions, grown int) []byte {
	starts := make([]int, functions+1)
	for i := range functions {
		starts[i+1] = starts[i] + 64 + int(hash32(uint32(i))>>29)*16
		if grown > 0 && i%grown == 0 {
			starts[i+1] += 32
		}
	}
	var b []byte
	for i := range functions {
		b = append(b, noise(uint64(i), starts[i+1]-starts[i])...)
		for k, opcode := range []byte{0xe8, 0x05} {
			p, callee := starts[i]+20+25*k, int(hash32(uint32(2*i+k))>>8)%min(functions, 40)*(functions/40)
			b[p-1] = opcode
			le.PutUint32(b[p:], uint32(starts[callee]-p-4))
		}
	}
	for _, start := range starts {
		b = le.AppendUint64(b, uint64(0x400000+start))
	}
	return b
}

// mutate returns the base after random edits, insertions, deletions and moves.
func mutate(r *rand.Rand, base []byte, changes int) []byte {
	b := slices.Clone(base)
	for range changes {
		i := r.IntN(len(b) + 1)
		j := i + r.IntN(min(len(b)-i, 1<<r.IntN(13))+1)
		switch r.IntN(5) {
		case 0:
			b = slices.Insert(b, i, noise(r.Uint64(), r.IntN(300))...)
		case 1:
			b = slices.Delete(b, i, j)
		case 2:
			b = slices.Insert(b, r.IntN(len(b)+1), slices.Clone(b[i:j])...)
		case 3:
			clear(b[i:j])
		default:
			for step := 1 + r.IntN(40); i < j; i += step {
				b[i]++
			}
		}
	}
	return b
}

func diff(t testing.TB, base []byte, target io.Reader, workers int) []byte {
	t.Helper()
	var delta bytes.Buffer
	if err := Diff(t.Context(), bytes.NewReader(base), int64(len(base)), target, &delta, 48<<20, workers); err != nil {
		t.Fatal(err)
	}
	return delta.Bytes()
}

func patch(base, delta []byte) ([]byte, error) {
	r := Patch(bytes.NewReader(base), int64(len(base)), bytes.NewReader(delta))
	defer r.Close()
	return io.ReadAll(io.LimitReader(r, 16<<20))
}

func roundTrip(t testing.TB, base, target []byte) []byte {
	t.Helper()
	delta := diff(t, base, bytes.NewReader(target), 1)
	if got, err := patch(base, delta); err != nil || !bytes.Equal(got, target) {
		t.Fatalf("got %d bytes that are not the target of %d bytes: %v", len(got), len(target), err)
	}
	return delta
}

func allocated(fn func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	fn()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

func TestRoundTrip(t *testing.T) {
	bases := [][]byte{noise(1, 40_000), program(400, 0), bytes.Repeat([]byte("a line of text\n"), 3000)}
	for seed := range uint64(150) {
		r := rand.New(rand.NewPCG(seed, 0))
		base := bases[seed%3]
		base = base[len(base)-r.IntN(min(len(base), 4<<r.IntN(20))):]
		roundTrip(t, base, mutate(r, base, r.IntN(30)))
	}
}

func TestSizes(t *testing.T) {
	random := noise(1, 2<<20)
	for name, c := range map[string]struct {
		base, target []byte
		most         int
	}{
		"nothing":      {nil, nil, 20},
		"empty target": {random, nil, 20},
		"empty base":   {nil, random, len(random) + 200},
		"equal":        {random, random, 80},
		"moved":        {random, slices.Concat(random[1_500_001:], random[:1_500_001]), 100},
		"edited":       {random, mutate(rand.New(rand.NewPCG(1, 2)), random, 50), 5000},
		"zeros":        {make([]byte, 1000), make([]byte, 3<<20), 1000},
		"relinked":     {program(8000, 0), program(8000, 500), 4000},
	} {
		t.Run(name, func(t *testing.T) {
			if n := len(roundTrip(t, c.base, c.target)); n > c.most {
				t.Errorf("the delta has %d bytes, want at most %d", n, c.most)
			}
		})
	}
}

func TestWorkersAndReadsDoNotMatter(t *testing.T) {
	base := program(40_000, 0)
	target := mutate(rand.New(rand.NewPCG(1, 2)), program(40_000, 300), 100)
	if !bytes.Equal(roundTrip(t, base, target), diff(t, base, iotest.HalfReader(bytes.NewReader(target)), 3)) {
		t.Error("the deltas differ")
	}
}

// sparse is a base that has data at its end. It leaves the rest of a buffer as it is, to be quick.
type sparse struct {
	start int64
	data  []byte
}

func (s sparse) ReadAt(p []byte, offset int64) (int, error) {
	if skip := s.start - offset; skip < int64(len(p)) {
		copy(p[max(skip, 0):], s.data[max(-skip, 0):])
	}
	return len(p), nil
}

func TestHugeBase(t *testing.T) {
	base := sparse{5 << 30, noise(1, 4<<20)}
	size, target := base.start+int64(len(base.data)), mutate(rand.New(rand.NewPCG(1, 2)), base.data[1<<20:], 20)
	var delta bytes.Buffer
	var err error
	used := allocated(func() { err = Diff(t.Context(), base, size, bytes.NewReader(target), &delta, minMemory, 8) })
	if err != nil || used > minMemory || delta.Len() > len(target)/50 {
		t.Fatalf("a delta of %d bytes took %d bytes of memory: %v", delta.Len(), used, err)
	}
	if got, err := io.ReadAll(Patch(base, size, &delta)); err != nil || !bytes.Equal(got, target) {
		t.Errorf("got another target: %v", err)
	}
}

func TestFailures(t *testing.T) {
	base := noise(1, 100_000)
	size, delta := int64(len(base)), roundTrip(t, base, base)
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	_, closed := io.Pipe()
	closed.Close()
	run := func(ctx context.Context, size int64, target io.Reader, w io.Writer) error {
		return Diff(ctx, bytes.NewReader(base), size, target, w, minMemory, 2)
	}
	_, shortBase := io.ReadAll(Patch(bytes.NewReader(base[:5000]), size, bytes.NewReader(delta)))
	for i, c := range []struct{ got, want error }{
		{run(cancelled, size, bytes.NewReader(base), io.Discard), context.Canceled},
		{run(t.Context(), size+1, bytes.NewReader(base), io.Discard), io.ErrUnexpectedEOF},
		{run(t.Context(), size, iotest.ErrReader(io.ErrUnexpectedEOF), io.Discard), io.ErrUnexpectedEOF},
		{run(t.Context(), size, bytes.NewReader(base), closed), io.ErrClosedPipe},
		{shortBase, io.ErrUnexpectedEOF},
	} {
		if !errors.Is(c.got, c.want) {
			t.Errorf("case %d: got %v, want %v", i, c.got, c.want)
		}
	}
}

func goldenPair() (base, target []byte) {
	base, target = program(12_000, 0), program(12_000, 700)
	return base, slices.Concat(target[:900_000], []byte("some new text"), base[300:900], target[900_000:])
}

func TestGolden(t *testing.T) {
	base, target := goldenPair()
	if *create {
		if err := os.WriteFile(fmt.Sprintf("testdata/v%d.delta", version), roundTrip(t, base, target), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	delta, err := os.ReadFile("testdata/v1.delta")
	if err != nil {
		t.Fatal(err)
	}
	if got, err := patch(base, delta); err != nil || !bytes.Equal(got, target) {
		t.Errorf("the frozen format has changed: %v", err)
	}
}

func TestTruncated(t *testing.T) {
	base := program(200, 0)
	delta := roundTrip(t, base, program(200, 50))
	for n := range delta {
		if _, err := patch(base, delta[:n]); err == nil {
			t.Errorf("%d of %d bytes gave no error", n, len(delta))
		}
	}
	if _, err := patch(base, append(delta, 0)); err == nil {
		t.Error("a byte after the end gave no error")
	}
}

func frameOf(size uint64, s sections) []byte {
	b := binary.AppendUvarint(nil, size)
	for _, section := range s {
		b = binary.AppendUvarint(b, uint64(len(section)))
	}
	return append(b, bytes.Join(s[:], nil)...)
}

// stored wraps at most 128 KiB into a zstd frame without compression.
func stored(plain []byte) []byte {
	header := len(plain)<<3 | 1
	return append([]byte{0x28, 0xb5, 0x2f, 0xfd, 0, 7 << 3, byte(header), byte(header >> 8), byte(header >> 16)}, plain...)
}

func deltaOf(frames []byte) []byte {
	return slices.Concat([]byte{version}, stored(frames), stored([]byte{0}))
}

func hostileFrames() map[string][]byte {
	huge := binary.AppendUvarint(nil, 1<<63)
	return map[string][]byte{
		"huge frame":        frameOf(maxFrame+1, sections{}),
		"huge section":      append([]byte{50}, huge...),
		"tiny frames":       bytes.Repeat(frameOf(1, sections{literals: {1}}), 2),
		"few literals":      frameOf(50, sections{literals: {1}}),
		"huge skip":         frameOf(50, sections{huge, {50}, {0}, {0}}),
		"long match":        frameOf(50, sections{{0}, {51}, {0}, {0}}),
		"empty match":       frameOf(50, sections{{0, 0}, {0, 50}, {0, 0}, {0, 0}}),
		"unknown origin":    frameOf(50, sections{{0}, {50}, {16}, {0}}),
		"before the base":   frameOf(50, sections{{0}, {50}, {0}, {1}}),
		"behind the base":   frameOf(50, sections{{0}, {50}, {0}, huge}),
		"edit behind frame": frameOf(50, sections{{0}, {50}, {0}, {0}, {50}, {9}}),
		"edit in literals":  frameOf(50, sections{{1}, {49}, {0}, {0}, {0}, {9}, nil, {1}}),
		"missing value":     frameOf(50, sections{{0}, {50}, {0}, {0}, {1}, {codeNew}}),
		"unused value":      frameOf(50, sections{{0}, {50}, {0}, {0}, values: {1}}),
	}
}

func TestHostile(t *testing.T) {
	base := noise(1, 1000)
	for name, frames := range hostileFrames() {
		if _, err := patch(base, deltaOf(frames)); !errors.Is(err, errCorrupt) {
			t.Errorf("%s: got %v", name, err)
		}
	}
	delta := deltaOf(frameOf(50, sections{{0}, {50}, {0}, {0}}))
	if _, err := patch(base, delta); err != nil {
		t.Fatal(err)
	}
	delta[6] = 14 << 3 // 16 MiB
	if _, err := patch(base, delta); !errors.Is(err, zstd.ErrWindowSizeExceeded) {
		t.Errorf("a large window: got %v", err)
	}
	if _, err := patch(base, []byte{version + 1}); err == nil {
		t.Error("an unknown version gave no error")
	}
}

// endless repeats its data for ever.
type endless struct {
	data []byte
	read int
}

func (e *endless) Read(p []byte) (int, error) {
	n := copy(p, e.data[e.read%len(e.data):])
	e.read += n
	return n, nil
}

func TestEndlessDelta(t *testing.T) {
	base := make([]byte, maxFrame)
	frame := stored(frameOf(maxFrame, sections{{0}, binary.AppendUvarint(nil, maxFrame), {0}, {0}}))
	frame[5] = 13 << 3 // the largest window
	delta := io.MultiReader(bytes.NewReader([]byte{version}), &endless{data: frame})
	var err error
	used := allocated(func() { _, err = io.CopyN(io.Discard, Patch(bytes.NewReader(base), maxFrame, delta), 500<<20) })
	if err != nil || used > 48<<20 {
		t.Errorf("Patch allocated %d bytes: %v", used, err)
	}
}

func FuzzPatch(f *testing.F) {
	base := program(80, 0)
	delta := roundTrip(f, base, program(80, 9))
	decoder, _ := zstd.NewReader(nil)
	defer decoder.Close()
	plain, _ := decoder.DecodeAll(delta[1:], nil)
	f.Add(delta)
	f.Add(plain[:len(plain)-1])
	for _, frames := range hostileFrames() {
		f.Add(frames)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		_, _ = patch(base, data)
		_, _ = patch(base, deltaOf(data))
	})
}

func FuzzRoundTrip(f *testing.F) {
	f.Add(program(80, 0)[9000:], program(80, 9)[9000:])
	f.Fuzz(func(t *testing.T, base, target []byte) { roundTrip(t, base, target) })
}

// BenchmarkDiff has the sizes of an estimate: 2 MiB of target and 6 MiB of base.
func BenchmarkDiff(b *testing.B) {
	base, target := program(50_000, 0), program(50_000, 300)[2<<20:4<<20]
	b.SetBytes(int64(len(target)))
	b.ReportAllocs()
	for b.Loop() {
		diff(b, base, bytes.NewReader(target), 1)
	}
}
