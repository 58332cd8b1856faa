package catalog_test

import (
	"fmt"
	"slices"
	"testing"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// scanRepositories is Snapshot.Repositories by a look at every record.
func scanRepositories(s *catalog.Snapshot, pattern string) (out []string) {
	for rec := range s.Records() {
		if catalog.MatchPatterns([]string{pattern}, nil, rec.Repository) {
			out = append(out, rec.Repository)
		}
	}
	return slices.Compact(out)
}

func TestSnapshot_Repositories(t *testing.T) {
	m := catalog.New()
	m.Apply(foundCommand())
	for _, repo := range []string{"a", "a-b", "a.b", "a/b", "a/b/c", "a/c", "a0", "ab", "ab/c", "b", "b/a"} {
		for _, tag := range []string{"1", "2"} {
			p := &catalogv1.Publish{Revision: m.Snapshot().Position().Revision + 1, Repository: repo, Tag: tag, Target: descriptor("x")}
			cmd := &catalogv1.Command{Changes: []*catalogv1.Change{{Kind: &catalogv1.Change_Publish{Publish: p}}}}
			if err := m.Apply(cmd)[0].Err; err != nil {
				t.Fatal(err)
			}
		}
	}
	s := m.Snapshot()
	for _, pattern := range []string{
		"**", "*", "a", "a/b", "a/**", "a/*", "a*", "a/b/**", "**/c", "*/a", "a?b", "[ab]", "a[^/]b", "{a,b}/**", "a/{**,b}",
		"a{,b}", `a\.b`, "a/", "c", "0", "", "a/[",
	} {
		if got, want := slices.Collect(s.Repositories(pattern)), scanRepositories(s, pattern); !slices.Equal(got, want) {
			t.Errorf("%q: got %v, want %v", pattern, got, want)
		}
		for range s.Repositories(pattern) {
			break
		}
	}
}

// BenchmarkRepositories compares the search by prefix with a scan.
func BenchmarkRepositories(b *testing.B) {
	const pattern = "team7/app7?"
	for _, n := range []int{10_000, 100_000} {
		s := large(b, n).Snapshot()
		b.Run(fmt.Sprint("prefix/", n), func(b *testing.B) {
			for b.Loop() {
				_ = slices.Collect(s.Repositories(pattern))
			}
		})
		b.Run(fmt.Sprint("scan/", n), func(b *testing.B) {
			for b.Loop() {
				scanRepositories(s, pattern)
			}
		})
	}
}
