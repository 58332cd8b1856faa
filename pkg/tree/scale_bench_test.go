package tree_test

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/testing/cputime"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// tenfold runs a benchmark at a size and at ten times that.
func tenfold(b *testing.B, size int, f func(b *testing.B, n int)) {
	for _, n := range []int{size, 10 * size} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			for b.Loop() {
				f(b, n)
			}
		})
	}
}

// proposeMany commits changes in large entries.
func (s *site) proposeMany(changes ...*catalogv1.Change) {
	for part := range slices.Chunk(changes, 500) {
		results, err := s.node.Propose(s.f.t.Context(), "test", part...)
		if err != nil || slices.ContainsFunc(results, func(r catalog.Result) bool { return r.Err != nil }) {
			s.f.t.Fatal(err, results)
		}
	}
}

// publishTags publishes n tags in a project, 100 in each repository.
func (s *site) publishTags(project string, n int) {
	var changes []*catalogv1.Change
	for i := range n {
		changes = append(changes, publishChange(fmt.Sprint(project, "/", i/100), fmt.Sprint(i), fmt.Sprint(i), 0))
	}
	s.proposeMany(changes...)
}

// BenchmarkTombstones prunes tombstones for which a city is away too long. The city then asks for all of them through its
// province, and verifies them.
func BenchmarkTombstones(b *testing.B) {
	tenfold(b, 3000, func(b *testing.B, n int) {
		file := &keyFile{}
		file.write(b, 1, 'k')
		hq, gd, sz := signedFabric(b, file)
		hq.f.start("hq-a", "gd-a", "sz-a")
		until(b, "headquarters knows the city", func() bool {
			_, known := hq.node.Catalog().Group("hq/gd/sz")
			return known && hq.node.Catalog().Level() >= catalog.LifecycleLevel
		})
		sz.kill()
		gd.kill()
		hq.publishTags("app", n)
		var deletions []*catalogv1.Change
		delivered := map[catalog.Ref]uint64{}
		for rec := range hq.node.Catalog().Records() {
			delivered[catalog.RefOf(rec)] = rec.Revision
			deletions = append(deletions, &catalogv1.Change{Kind: &catalogv1.Change_Unpublish{Unpublish: &catalogv1.Unpublish{
				Expect: rec.Revision, Repository: rec.Repository, Tag: rec.Tag, Origin: "hq-a"}}})
		}
		hq.proposeMany(deletions...)
		cputime.Report(b, "prune", func() {
			prune := hq.node.PruneAt(time.Now().AddDate(2, 0, 0), 0)
			hq.proposeMany(&catalogv1.Change{Kind: &catalogv1.Change_Prune{Prune: prune}})
		})
		last := hq.publish("app", "new", "image")
		hq.f.start("gd-a", "sz-a")
		until(b, "the city is back", func() bool { return sz.position().GetRevision() == last && sz.check("app", "new") == nil })
		cputime.Report(b, "ask", func() {
			if list, err := sz.node.Tombstones(b.Context(), delivered); len(list) != n {
				b.Fatalf("%d tombstones: %v", len(list), err)
			}
		})
	})
}

// BenchmarkVerifiedAgain counts the signatures that a city verifies after a restart. The recent records are too few
// for its mark to be stored again.
func BenchmarkVerifiedAgain(b *testing.B) {
	tenfold(b, 2000, func(b *testing.B, n int) {
		b.ReportMetric(float64(verifiedAfterRestart(b, n, 500)), "verified")
	})
}

// BenchmarkSaveAndRestore saves a catalog, and restores the file at a new headquarters as an agent does.
func BenchmarkSaveAndRestore(b *testing.B) {
	tenfold(b, 10_000, func(b *testing.B, n int) {
		must := func(_ any, err error) {
			if err != nil {
				b.Fatal(err)
			}
		}
		group := newFabric(b).group("hq", []string{"hq-a"})
		group[0].start()
		founded(b, group[0])
		group[0].publishTags("app", n)
		var file bytes.Buffer
		cputime.Report(b, "save", func() { must(group[0].node.Catalog().Portable().WriteTo(&file)) })
		records := func(yield func(*catalogv1.Record, error) bool) {
			_, _ = catalog.Scan(bytes.NewReader(file.Bytes()), func(rec *catalogv1.Record) error {
				if !yield(rec, nil) {
					return io.EOF
				}
				return nil
			})
		}
		hq := renew(b, group)
		cputime.Report(b, "restore", func() {
			saved, err := catalog.Scan(bytes.NewReader(file.Bytes()), func(*catalogv1.Record) error { return nil })
			must(nil, err)
			must(hq.node.RestoreRecords(b.Context(), "test", saved, records))
		})
		if got := hq.node.Catalog().Len(); got != n {
			b.Fatalf("%d records are restored", got)
		}
	})
}
