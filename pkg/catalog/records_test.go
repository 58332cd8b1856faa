package catalog_test

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// checkInRollout checks that the index by rollout agrees with the records.
func checkInRollout(t *rapid.T, s *catalog.Snapshot) {
	want := map[string][]*catalogv1.Record{"": nil}
	for _, r := range s.Rollouts() {
		want[r.Id] = nil
	}
	for rec := range s.Records() {
		for _, r := range rec.Releases {
			if r.Rollout != "" && !slices.Contains(want[r.Rollout], rec) {
				want[r.Rollout] = append(want[r.Rollout], rec)
			}
		}
	}
	for id, records := range want {
		if got := slices.Collect(s.InRollout(id)); !slices.Equal(got, records) {
			t.Fatalf("rollout %q has %v, want %v", id, got, records)
		}
	}
}

// BenchmarkInRollout compares the index with a scan.
func BenchmarkInRollout(b *testing.B) {
	for _, n := range []int{10_000, 100_000} {
		m := large(b, n)
		start := &catalogv1.StartRollout{Rollout: &catalogv1.Rollout{
			Id: "r1", Plan: promoting(b).Snapshot().Rollout("r1").Plan,
			Items: []*catalogv1.RolloutItem{{Repository: "team7/app7", Tag: "v7", Target: descriptor("N")}},
		}}
		cmd := &catalogv1.Command{Changes: []*catalogv1.Change{{Kind: &catalogv1.Change_StartRollout{StartRollout: start}}}}
		if err := m.Apply(cmd)[0].Err; err != nil {
			b.Fatal(err)
		}
		s := m.Snapshot()
		b.Run(fmt.Sprint("index/", n), func(b *testing.B) {
			for b.Loop() {
				if len(slices.Collect(s.InRollout("r1"))) != 1 {
					b.Fatal("not found")
				}
			}
		})
		b.Run(fmt.Sprint("scan/", n), func(b *testing.B) {
			for b.Loop() {
				for rec := range s.Records() {
					_ = len(rec.GetReleases())
				}
			}
		})
	}
}
