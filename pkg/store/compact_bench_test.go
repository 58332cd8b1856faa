package store_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/testing/cputime"
	"github.com/fanout-io/fanout/pkg/store"
)

// BenchmarkShrink stores a state, a manifest and two blobs for each of many tags. It removes nine tenths as an agent
// does, and opens the store again, which compacts it.
func BenchmarkShrink(b *testing.B) {
	for _, n := range []int{20_000, 200_000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			for b.Loop() {
				shrink(b, n)
			}
		})
	}
}

func shrink(b *testing.B, n int) {
	must := func(err error) {
		if err != nil {
			b.Fatal(err)
		}
	}
	cfg := store.Config{Dir: b.TempDir(), NoSync: true}
	s, err := store.Open(cfg)
	must(err)
	var refs, blobs, gone []string
	var manifests []store.Manifest
	used := map[string]bool{}
	for i := range n {
		content := fmt.Appendf(nil, "%0400d", i)
		all := []string{digests.Of(content, "sha256:"), digests.Of(content[1:], "sha256:"), digests.Of(content[2:], "sha256:")}
		refs, blobs = append(refs, fmt.Sprintf("app/%d:%d", i/100, i)), append(blobs, all[1:]...)
		manifests = append(manifests, store.Manifest{Digest: all[0], Content: content})
		if i%10 == 0 {
			used[all[0]], used[all[1]], used[all[2]] = true, true, true
		} else {
			gone = append(gone, refs[i])
		}
		if len(manifests) == 1000 {
			must(s.PutManifests(manifests...))
			must(s.AddBlobs("app", blobs...))
			manifests, blobs = nil, nil
		}
	}
	set := func(refs []string, to store.RefState) {
		must(s.UpdateRefStates(refs, func(string, store.RefState, bool) (store.RefState, bool) { return to, true }))
	}
	digest := digests.Of(nil, "sha256:")
	set(refs, store.RefState{Base: digest, BaseRevision: 1, At: time.Now(), Receipt: &store.Receipt{Digest: digest}})
	reportSize := func(unit string) {
		var size int64
		for _, name := range []string{"meta.db", "cache.db"} {
			info, err := os.Stat(filepath.Join(cfg.Dir, name))
			must(err)
			size += info.Size()
		}
		b.ReportMetric(float64(size)/(1<<20), unit)
	}
	reportSize("MiB-before")

	inUse := func(digest string) bool { return used[digest] }
	cputime.Report(b, "states", func() { set(gone, store.RefState{}) })
	cputime.Report(b, "index", func() {
		for from, more := "", true; more; {
			places, err := s.Places(from, 10_000, inUse)
			must(err)
			var unused []string
			for _, p := range places {
				unused, from = append(unused, p.Digest), p.Digest
			}
			must(s.ForgetAll("app", unused...))
			more = len(places) > 0
		}
	})
	cputime.Report(b, "manifests", func() { must(s.DropManifests(inUse)) })
	must(s.Close())
	cputime.Report(b, "compact", func() { s, err = store.Open(cfg) })
	must(err)
	must(s.Close())
	reportSize("MiB-after")
}
