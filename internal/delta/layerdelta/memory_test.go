package layerdelta

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"testing"
	"time"

	"github.com/klauspost/compress/gzip"
)

// BenchmarkMemory makes and applies the most demanding kind of delta with the least memory: a war in which more streams
// differ than a level may have. It fails if the heap exceeds the limit.
func BenchmarkMemory(b *testing.B) {
	defer debug.SetGCPercent(debug.SetGCPercent(100)) // as in production
	o := options()
	o.Workers, o.Scratch = 4, (&Scratch{Dir: b.TempDir(), Limit: 1 << 32}).File
	base, _ := o.Scratch()
	base.Write(manyStreams(1))
	var blob bytes.Buffer
	w, _ := gzip.NewWriterLevel(&blob, 5)
	w.Write(manyStreams(2))
	w.Close()
	name, size := filepath.Join(b.TempDir(), "blob"), int64(blob.Len())
	if err := os.WriteFile(name, blob.Bytes(), 0o600); err != nil {
		b.Fatal(err)
	}
	blob = bytes.Buffer{}
	for b.Loop() {
		delta, _ := o.Scratch()
		for _, step := range []struct {
			name string
			run  func() error
		}{{"make", func() error {
			d, err := Make(b.Context(), lend(base), func() (io.ReadCloser, error) { return os.Open(name) }, o)
			if err == nil {
				b.Logf("%+v with method %d and %d levels", d.Estimate, d.method, len(d.levels)/2)
				_, err = io.Copy(delta, d.Reader())
			}
			return err
		}}, {"apply", func() error { return Apply(b.Context(), base, newFileReader(delta), size, io.Discard, o) }}} {
			peak, err := peakHeap(step.run)
			if b.ReportMetric(float64(peak>>20), "MiB-"+step.name); err != nil || peak > o.Memory {
				b.Errorf("%s takes %d MiB: %v", step.name, peak>>20, err)
			}
		}
	}
}

func manyStreams(version uint64) []byte {
	var jars [][]byte
	for jar := range uint64(30) {
		var classes [][]byte
		for class := range uint64(10_000) {
			classes = append(classes, append(text(jar<<20+class, 400), byte(version)))
		}
		jars = append(jars, zipped(classes...))
	}
	return append(text(1, 2<<20), zipped(jars...)...)
}

// peakHeap returns the most bytes that the heap has, with its garbage, while fn runs.
func peakHeap(fn func() error) (peak int64, err error) {
	runtime.GC()
	done := make(chan error)
	go func() { done <- fn() }()
	for sample := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}}; ; {
		select {
		case err := <-done:
			return peak, err
		case <-time.After(2 * time.Millisecond):
			metrics.Read(sample)
			peak = max(peak, int64(sample[0].Value.Uint64()))
		}
	}
}
