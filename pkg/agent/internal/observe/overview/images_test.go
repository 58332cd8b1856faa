package overview

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/testing/cputime"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// pushedInOrder returns a catalog of n images, one each second.
func pushedInOrder(t testing.TB, n int, repository func(int) string) *catalog.Snapshot {
	m := catalog.New()
	for i := range n + 1 {
		change := &catalogv1.Change{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e"}}}
		if i > 0 {
			change.Kind = &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
				Revision: uint64(i), Repository: repository(i), Tag: fmt.Sprint(i), Target: &catalogv1.Descriptor{
					MediaType: "application/vnd.oci.image.manifest.v1+json", Digest: fmt.Sprintf("sha256:%064x", i), Size: 1}}}
		}
		at := timestamppb.New(time.Unix(1e9+int64(i), 0))
		if err := m.Apply(&catalogv1.Command{Actor: "test", Time: at, Changes: []*catalogv1.Change{change}})[0].Err; err != nil {
			t.Fatal(err)
		}
	}
	return m.Snapshot()
}

func TestSelection(t *testing.T) {
	snap := pushedInOrder(t, 1000, func(i int) string { return []string{"a", "a-b", "a/b", "ab"}[i%4] })
	for pattern, c := range map[string]struct {
		newest        string
		matches, read int // read: at most, for the newest
	}{
		"**":   {"[a:1000 a/b:990 a:980]", 100, 50},
		"a/b":  {"[a/b:990 a/b:970 a/b:950]", 50, 250},
		"none": {"[]", 0, 0},
	} {
		read := 0
		s := selection{t.Context(), snap, pattern, func(rec *catalogv1.Record) bool { read++; return rec.Revision%10 == 0 }}
		var newest []catalog.Ref
		for _, x := range s.newest(3) {
			newest = append(newest, x.ref)
		}
		if fmt.Sprint(newest) != c.newest || read > c.read {
			t.Errorf("%s: the newest are %v, after %d records", pattern, newest, read)
		}
		var names []string
		for rec := range s.byName {
			names = append(names, catalog.RefOf(rec).String())
		}
		if len(names) != c.matches || !slices.IsSorted(names) {
			t.Errorf("%s: %v", pattern, names)
		}
	}
}

// BenchmarkImages selects the images of the web page, those of one repository, and all for a tree of 330 sites.
func BenchmarkImages(b *testing.B) {
	for _, n := range []int{20_000, 200_000} {
		snap := pushedInOrder(b, n, func(i int) string { return fmt.Sprint("app/", i/100) })
		for name, pattern := range map[string]string{"page": "**", "repository": "app/199"} {
			b.Run(fmt.Sprint(name, n), func(b *testing.B) {
				s := selection{context.Background(), snap, pattern, func(*catalogv1.Record) bool { return true }}
				for b.Loop() {
					s.newest(500)
				}
			})
		}
		b.Run(fmt.Sprint("all", n), func(b *testing.B) {
			s := selection{context.Background(), snap, "**", func(*catalogv1.Record) bool { return true }}
			for b.Loop() {
				cputime.Report(b, "list", func() {
					s.newest(maxCounted / 330)
					for range s.byName {
					}
				})
			}
		})
	}
}
