package catalog_test

import (
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A record from before the upgrade stays in its place when it is signed, and a promotion counts as a push.
func TestOrderedAtAfterChanges(t *testing.T) {
	day := func(n int) time.Time { return time.Date(2026, 3, n, 0, 0, 0, 0, time.UTC) }
	c := newClocked(t, catalog.LifecycleLevel-1, day(1))
	get := func(repo string) *catalogv1.Record {
		rec, _ := c.m.Snapshot().Get(catalog.Ref{Repository: repo, Tag: "1"})
		return rec
	}
	c.publish(day(1), "1")
	if l := get("app").GetLifecycle(); l != nil {
		t.Fatalf("below the feature level, the record has %v", l)
	}
	c.level = catalog.LifecycleLevel
	target := get("app").GetTarget()
	c.must(day(2), &catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
		Revision: 2, Expect: 1, Repository: "app", Tag: "1", Group: "hq", Target: target,
		Referrers: []*catalogv1.Descriptor{{MediaType: target.GetMediaType(), Digest: digest("signature"), Size: 1}},
	}}})
	c.must(day(3), &catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{
		Rollout: &catalogv1.Rollout{Id: "r1",
			Items: []*catalogv1.RolloutItem{
				{Repository: "prod", Tag: "1", SourceRepository: "app", SourceTag: "1", Target: target}},
			Plan: &catalogv1.Plan{Timezone: "UTC", Waves: []*catalogv1.Wave{{Name: "all", Groups: []string{"hq"},
				MaxConcurrent: 1, OnFailure: catalog.OnFailurePause, OnOffline: catalog.OnOfflineSkip}}},
		}}}})
	for repo, want := range map[string]time.Time{"app": day(1), "prod": day(3)} {
		if got := get(repo).GetLifecycle().GetOrderedAt().AsTime(); !got.Equal(want) {
			t.Errorf("%s is ordered at %v, want %v", repo, got, want)
		}
	}
}
