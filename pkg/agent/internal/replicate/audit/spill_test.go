package audit

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// TestListSorted: one walk lists any number of digests in bounded memory. If the file fails, the list is the same.
func TestListSorted(t *testing.T) {
	all := newScrubbed(4*scrubWindow + 7).digests
	purpose := &transferv1.Purpose{Repository: "c", Tag: "1", Revision: 1 << 60, Root: "root"}
	for _, fault := range []string{"none", "create", "write", "read"} {
		t.Run(fault, func(t *testing.T) {
			dir, walks := t.TempDir(), 0
			walk := func(_ context.Context, w *window) {
				walks++
				// What is known about the second digest is spread over several runs.
				layer := &catalogv1.Descriptor{Digest: "sha256:" + all[1], Size: 1}
				w.addForeign(layer, "b", purpose)
				w.addForeign(layer, "c", purpose)
				for i, d := range slices.Backward(all) {
					if w.add("sha256:"+d, i%2 == 0, int64(i), "a"); len(w.items) > 2*scrubWindow {
						t.Fatalf("%d digests are in memory", len(w.items))
					}
					if fault == "write" && walks == 1 && i == scrubWindow {
						w.spill.file.Close()
					}
				}
				w.add(layer.Digest, false, 1, "b")
				if fault == "read" && walks == 1 {
					if err := w.spill.file.Truncate(w.spill.size - 10); err != nil {
						t.Fatal(err)
					}
				}
			}
			in := dir
			if fault == "create" {
				in = filepath.Join(dir, "missing")
			}
			got := slices.Collect(listSorted(t.Context(), in, slog.New(slog.DiscardHandler), all[0], walk))
			if len(got) != len(all)-1 || (walks == 1) != (fault == "none") {
				t.Fatalf("%d of %d digests in %d walks", len(got), len(all)-1, walks)
			}
			for i, it := range got {
				if it.Digest != all[i+1] || it.Manifest != (i%2 == 1) || it.Size != int64(i+1) || i > 0 && len(it.Repos) != 1 {
					t.Fatalf("item %d is %v", i, it)
				}
			}
			if it := got[0]; !slices.Equal(it.Repos, []string{"b", "c", "a"}) || len(it.Foreign) != 1 ||
				it.Foreign["c"].String() != purpose.String() {
				t.Errorf("the foreign layer is %v", it)
			}
			if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
				t.Errorf("left behind: %v, %v", left, err)
			}
		})
	}
}

// BenchmarkListSorted lists one slice of a pass. An agent reads all its manifests for each walk.
func BenchmarkListSorted(b *testing.B) {
	for _, n := range []int{10_000, 100_000} {
		var all []string
		for i := range n {
			all = append(all, "sha256:"+hexOf(strconv.Itoa(i)))
		}
		for _, dir := range []string{"", "missing"} {
			b.Run(fmt.Sprintf("%d/file=%t", n, dir == ""), func(b *testing.B) {
				dir, walks := filepath.Join(b.TempDir(), dir), 0
				for b.Loop() {
					for range listSorted(b.Context(), dir, slog.New(slog.DiscardHandler), "", func(_ context.Context, w *window) {
						walks++
						for _, d := range all {
							w.add(d, false, 1, "a")
						}
					}) {
					}
				}
				b.ReportMetric(float64(walks)/float64(b.N), "walks/op")
			})
		}
	}
}
