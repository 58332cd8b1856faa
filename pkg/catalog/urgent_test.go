package catalog

import (
	"errors"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func TestUrgent_Publish(t *testing.T) {
	r := newRetained(t)
	ref := r.push(Ref{"app", "1"}, 1)
	raise := func() *catalogv1.Change {
		return &catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
			Revision: r.position.Revision + 1, Expect: r.record(ref).Revision, Repository: "app", Tag: "1", Group: "hq",
			Target: r.record(ref).Target, Urgent: true}}}
	}
	old := &catalogv1.Command{Time: timestamppb.New(r.now), Level: LifecycleLevel - 1, Changes: []*catalogv1.Change{raise()}}
	if err := r.Apply(old)[0].Err; !errors.Is(err, ErrUnchanged) {
		t.Errorf("below the feature level: %v", err)
	}
	before := r.record(ref)
	r.now = r.now.Add(time.Hour)
	r.must(raise())
	rec := r.record(ref)
	if !Urgent(rec, r.now.Add(71*time.Hour)) || Urgent(rec, r.now.Add(72*time.Hour)) || Urgent(before, r.now) ||
		rec.Origin != "a" || !OrderedAt(rec).Equal(OrderedAt(before)) {
		t.Errorf("%v has become %v", before, rec)
	}
	if err := r.do(raise()); !errors.Is(err, ErrUnchanged) {
		t.Errorf("a repeated publish: %v", err)
	}
	if Urgent(r.record(r.push(ref, 2)), r.now) {
		t.Error("the next push is urgent, too")
	}
}

func TestUrgent_Rollout(t *testing.T) {
	r := newRetained(t)
	ref := r.push(Ref{"app", "1"}, 1)
	start := func(id string, image int, urgent bool) {
		r.must(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{
			Supersede: id != "r1",
			Rollout: &catalogv1.Rollout{Id: id, Urgent: urgent,
				Items: []*catalogv1.RolloutItem{{Repository: "app", Tag: "1", SourceRepository: "app", SourceTag: "2",
					Target: &catalogv1.Descriptor{MediaType: "a/b", Digest: numbered(image), Size: 1}}},
				Plan: &catalogv1.Plan{Timezone: "UTC", Waves: []*catalogv1.Wave{{Name: "all", Groups: []string{"hq"},
					MaxConcurrent: 1, OnFailure: OnFailurePause, OnOffline: OnOfflineSkip}}},
			}}}})
	}
	if start("r1", 2, true); !Urgent(r.record(ref), r.now) || !r.rollout("r1").Urgent {
		t.Errorf("an urgent rollout has made %v", r.record(ref))
	}
	if start("r2", 3, false); Urgent(r.record(ref), r.now) {
		t.Error("the image of the next rollout is urgent, too")
	}
}
