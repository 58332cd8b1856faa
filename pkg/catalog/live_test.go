package catalog_test

import (
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestPromotedAt_SurvivesEveryChange: whatever happens to a record, it remembers its promotion, also one from before feature
// level 9. A new rollout makes its tags the last promoted ones of their repositories.
func TestPromotedAt_SurvivesEveryChange(t *testing.T) {
	const steps, upgradeAt = 300, 100
	promotions := 0
	for seed := range uint64(10) {
		w, m := newWorkload(seed), headquarters(8)
		for step := range steps {
			cmd := w.next(m.Snapshot())
			if step == upgradeAt {
				cmd.Changes = append(cmd.Changes[:0], setLevel(9))
			}
			before := m.Snapshot()
			results := m.Apply(cmd)
			for rec := range m.Snapshot().Records() {
				was, _ := before.Get(catalog.RefOf(rec))
				if cmd.Level < 9 && rec.GetLifecycle().GetPromotedAt() != nil {
					t.Fatalf("seed %d: %s has a field that older members don't write", seed, catalog.RefOf(rec))
				}
				if cmd.Level == 9 && catalog.PromotedAt(rec).Before(catalog.PromotedAt(was)) {
					t.Fatalf("seed %d: %s has forgotten its promotion after %v", seed, catalog.RefOf(rec), cmd)
				}
			}
			if cmd.Level < 9 || len(results) == 0 || results[0].Err != nil {
				continue
			}
			for _, it := range cmd.Changes[0].GetStartRollout().GetRollout().GetItems() {
				promotions++
				rec, _ := m.Snapshot().Get(catalog.Ref{Repository: it.Repository, Tag: it.Tag})
				if !catalog.PromotedAt(rec).After(lastPromotion(before, it.Repository)) {
					t.Fatalf("seed %d: %s is not the last promoted tag", seed, catalog.RefOf(rec))
				}
			}
		}
	}
	if promotions == 0 {
		t.Error("the workload has promoted nothing")
	}
}

// Replicas have caches of different ages, and must still hold the same deletions.
func TestInUse_CacheAgrees_Long(t *testing.T) {
	answers := map[bool]int{}
	seeds := uint64(10)
	if testing.Short() {
		seeds = 3
	}
	for seed := range seeds {
		w, old, restarted := newWorkload(seed), headquarters(9), headquarters(9)
		for range 300 {
			cmd := w.next(old.Snapshot())
			old.Apply(cmd)
			restarted.Apply(cmd)
			restarted.ForgetCache()
			for rec := range old.Snapshot().Records() {
				asked := []*catalogv1.Record{rec}
				for _, c := range catalog.Content(rec) {
					signature := catalog.SignatureTags(c.Descriptor.GetDigest())[0]
					asked = append(asked, &catalogv1.Record{Repository: rec.Repository, Tag: signature})
				}
				for _, x := range asked {
					got := catalog.IsInUse(old, x)
					if got != catalog.IsInUse(restarted, x) {
						t.Fatalf("seed %d: the cache says %t about %s after %v", seed, got, catalog.RefOf(x), cmd)
					}
					answers[got]++
				}
			}
		}
	}
	if answers[true] == 0 || answers[false] == 0 {
		t.Errorf("the answers were %v", answers)
	}
}

func lastPromotion(snap *catalog.Snapshot, repo string) (last time.Time) {
	for rec := range snap.Repository(repo) {
		if at := catalog.PromotedAt(rec); at.After(last) {
			last = at
		}
	}
	return last
}
